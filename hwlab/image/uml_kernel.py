"""The User-Mode Linux kernels that a lab's hosts run, fetched once and cached by version.

The default is that of Debian testing: since Linux 6.16 a guest's system calls are caught by seccomp instead of ptrace,
which takes a third of the time. A kernel may need a newer C library than this machine has, and gets its own suite's.
"""

from __future__ import annotations

import shutil
from pathlib import Path

from hwlab.errors import LabError
from hwlab.image.archive import Archive, cache_locked, run, work_directory
from hwlab.image.debian_kernel import choose
from hwlab.machines.topology import UML_KERNELS
from hwlab.paths import LogFunction, cache_dir

SUITE = "testing"
MINIMUM = "6.16"


def uml_kernels_dir() -> Path:
    """One directory per version as `uname -r` prints it, with the program `linux` and `modules/VERSION`."""
    return cache_dir() / "uml-kernels"


def ensure_uml_kernel(log: LogFunction, wanted: str = "") -> Path:
    """The newest in the cache, or else the archive's. LabError if that cannot be fetched.

    `wanted` is one of `UML_KERNELS`, or empty for the default.
    """
    root = uml_kernels_dir()

    def cached() -> str | None:
        return choose([path.name for path in root.glob("[0-9]*")], wanted, MINIMUM)

    with cache_locked(root, log):
        if cached() is None:
            _fetch(root, UML_KERNELS[wanted] if wanted else SUITE, log)
        version = cached()
    if version is None:
        raise LabError(f"Debian's archive has no User-Mode Linux {wanted or f'{MINIMUM} or newer'}")
    return root / version


def _fetch(root: Path, suite: str, log: LogFunction) -> None:
    log(f"kernel: fetching User-Mode Linux of Debian's {suite}")
    with work_directory(root) as work:
        tree = Archive(suite, Path(work)).unpacked(["user-mode-linux", "libc6"])
        [modules] = (tree / "usr/lib/uml/modules").iterdir()
        made = Path(work) / "made"
        (made / "lib").mkdir(parents=True)
        for name in ("ld-linux-x86-64.so.2", "libc.so.6"):
            [library] = list(tree.glob(f"**/x86_64-linux-gnu/{name}"))
            shutil.copy(library, made / "lib" / name)
        shutil.copy(tree / "usr/bin/linux.uml", made / "linux")
        libraries = root / modules.name / "lib"
        interpreter = str(libraries / "ld-linux-x86-64.so.2")
        run(["patchelf", "--set-interpreter", interpreter, "--set-rpath", str(libraries), str(made / "linux")])
        shutil.move(modules.parent, made / "modules")
        (made / "lib/modules").symlink_to("../modules")  # depmod looks there.
        run(["depmod", "--basedir", str(made), modules.name])
        made.rename(root / modules.name)
