"""Prints the counters of a server's block devices, network interfaces and threads. Standard library only."""

import contextlib
import json
from pathlib import Path


def block_devices() -> "dict[str, int]":
    """A device of device-mapper has its name there, and an iSCSI disk has the address of its target."""
    found = {}
    for device in Path("/sys/block").iterdir():
        name = device.name
        for path in device.glob("dm/name"):
            name = path.read_text().strip()
        for path in (device / "device").resolve().glob("../../connection*/iscsi_connection/*/persistent_address"):
            name = f"{name}@{path.read_text().strip()}"
            found[f"commands {name}"] = int((device / "device/iorequest_cnt").read_text(), 16)
        words = list(map(int, (device / "stat").read_text().split()))
        found |= {f"writes {name}": words[4], f"KiB {name}": words[6] // 2, f"flushes {name}": words[15]}
    return found


def packets() -> "dict[str, int]":
    lines = Path("/proc/net/dev").read_text().replace(":", " ").splitlines()[2:]
    return {f"packets {words[0]}": int(words[10]) for words in map(str.split, lines)}


def switches() -> "dict[str, int]":
    """A worker of the kernel is named after its latest work, so that part of the name is left out."""
    found = {}
    for thread in Path("/proc").glob("[0-9]*/task/*"):
        with contextlib.suppress(OSError):  # It has ended.
            status = dict(line.split(":", 1) for line in (thread / "status").read_text().splitlines())
            name = status["Name"].strip().partition("-")[0].partition("+")[0]
            count = int(status["voluntary_ctxt_switches"]) + int(status["nonvoluntary_ctxt_switches"])
            found[f"switches {name} {thread.name}"] = count
    return found


if __name__ == "__main__":
    print(json.dumps(block_devices() | packets() | switches()))
