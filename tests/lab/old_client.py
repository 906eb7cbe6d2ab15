"""Runs on a client for test_stale_handles.py."""

from __future__ import annotations

import errno
import json
import os
import socket
import struct
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial

LOOKUP, PUTROOTFH, SETCLIENTID = 15, 24, 35


def append(file: int) -> None:
    os.write(file, b"more\n")
    os.fsync(file)


def outcome(action: Callable[[], object]) -> str:
    try:
        action()
    except OSError as error:
        return errno.errorcode.get(error.errno or 0, str(error.errno))
    return ""


def hold(*mounts: str) -> None:
    """Opens a file on each mount. After a line of input, it prints the error of each use of the files and mounts."""
    actions: dict[str, Callable[[], object]] = {}
    for mount in mounts:
        name = f"{mount}/{os.path.basename(mount)}-{os.getpid()}"
        append(file := os.open(name, os.O_WRONLY | os.O_CREAT))
        actions[f"write {mount}"] = partial(append, file)
        actions[f"list {mount}"] = partial(os.listdir, mount)
        actions[f"create {mount}"] = partial(os.open, f"{name}.new", os.O_WRONLY | os.O_CREAT)
    print("open", flush=True)
    sys.stdin.readline()
    print(json.dumps({what: outcome(action) for what, action in actions.items()}))


def numbers(*values: int) -> bytes:
    return struct.pack(f">{len(values)}I", *values)


def opaque(data: bytes) -> bytes:
    return numbers(len(data)) + data + bytes(-len(data) % 4)


def look_up(address: str, name: str) -> None:
    """Begins a mount as macOS does, and prints the status of the lookup."""
    with socket.socket() as connection:
        for port in range(700, 1000):
            with suppress(OSError):
                connection.bind(("", port))
                break
        connection.connect((address, 2049))
        replies = connection.makefile("rb")

        def compound(*operations: bytes) -> int:
            head = numbers(1, 0, 2, 100003, 4, 1, 1) + opaque(numbers(0, 0, 0, 0, 0)) + numbers(0, 0)
            call = head + numbers(0, 0, len(operations)) + b"".join(operations)
            connection.sendall(numbers(1 << 31 | len(call)) + call)
            return int.from_bytes(replies.read(int.from_bytes(replies.read(4)[1:]))[24:28])

        callback = numbers(0) + opaque(b"tcp") + opaque(b"0.0.0.0.0.0") + numbers(0)
        assert compound(numbers(SETCLIENTID, 0, 0) + opaque(b"another system") + callback) == 0
        print(compound(numbers(PUTROOTFH), numbers(LOOKUP) + opaque(name.encode())))


if __name__ == "__main__":
    {"hold": hold, "look-up": look_up}[sys.argv[1]](*sys.argv[2:])
