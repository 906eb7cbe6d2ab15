"""Answers each line on stdin with the clocks of its host."""

import sys
import time

from hwlab.scripts.events import report


def main() -> None:
    with open("/proc/sys/kernel/random/boot_id") as file:
        report("started", boot=file.read().strip())
    for _ in sys.stdin:
        report("clocks", mono_ns=time.monotonic_ns(), wall_ns=time.time_ns())


if __name__ == "__main__":
    main()
