"""Has the kernel ask the device behind one of this node's legs for its size. LIO then passes the new size on.

A guest does not notice that its hypervisor has enlarged a SCSI disk. This is a process of its own, because a rescan
waits for the disk's I/O.
"""

from __future__ import annotations

import sys

from fencing.devices._partitions import ask_for_size
from hactl.local_disks._target import device_of

if __name__ == "__main__":
    try:
        ask_for_size(device_of(sys.argv[1]) or sys.exit("it has no device for that leg"))
    except OSError as error:
        sys.exit(str(error))
    print("{}")
