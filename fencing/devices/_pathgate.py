"""Run by udev for every new SCSI disk, before multipathd or anybody else uses it: registers one path first.

    python3 -m fencing.devices._pathgate sdb

Exit 0: the path may be used. It is registered with the key that this node owns the disk with, or this node has nothing
of the disk in use: then it writes nothing, and an acquisition registers every path that it finds. Any other exit:
neither is sure; the udev rule deletes the path again, and hactld scans for it later (fencing/devices/multipath.py, rule
2).
"""

from __future__ import annotations

import sys
from collections.abc import Sequence

from fencing.devices._device_mapper import SYS_BLOCK
from fencing.devices._disk import uses_of
from fencing.devices._scsi_paths import BlockPath, noted_key, retire
from fencing.devices.multipath import join
from fencing.errors import DeviceBusy, FencingError
from fencing.model import show_key


def admit(name: str) -> None:
    """Returns if the path may be used. FencingError, OSError or ValueError if not: then it is out of use."""
    wwid = " ".join((SYS_BLOCK / name / "device/wwid").read_text().split())
    path = BlockPath(name, wwid, carries_io=True)
    try:
        key = noted_key(wwid)
        if key is not None and not join(path, key):
            used = uses_of(wwid, but=name)
            if used:
                what = f"{show_key(key)} lost the disk, which is still in use here: {used}"
                raise DeviceBusy(what, device=path.device)
    except (FencingError, OSError, ValueError):
        retire(name, wwid)
        raise
    finally:
        path.close()


def main(arguments: Sequence[str]) -> int:
    [name] = arguments
    try:
        admit(name)
    except FileNotFoundError:
        return 0  # gone again, or a disk without a name, which nobody uses
    except (FencingError, OSError, ValueError) as error:
        print(f"hactl: path {name} is withheld from multipathd: {error}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
