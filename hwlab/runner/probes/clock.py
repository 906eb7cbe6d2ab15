"""Answers each line on stdin with the clocks of its host.

A drill starts it twice on every host, so it imports only built-in modules.
"""

import sys
import time


def main() -> None:
    with open("/proc/sys/kernel/random/boot_id") as file:
        print(f'{{"t": "started", "boot": "{file.read().strip()}"}}', flush=True)
    for _ in sys.stdin:
        print(f'{{"t": "clocks", "mono_ns": {time.monotonic_ns()}, "wall_ns": {time.time_ns()}}}', flush=True)


if __name__ == "__main__":
    main()
