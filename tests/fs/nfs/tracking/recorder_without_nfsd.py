"""The recorder on a host without nfsd. Ordinary files beside the pipe file system stand in for the kernel's cache."""

import sys
from pathlib import Path

from fs.nfs import _recorder
from fs.nfs.tracking import _kernel

if __name__ == "__main__":
    cache = Path(sys.argv[1]).parent
    (cache / "channel").touch()
    _kernel._CACHE = str(cache)
    _recorder.main()
