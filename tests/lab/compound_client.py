"""Runs on a lab client. Looks a whole path up in one NFSv4.0 request, as libnfs does, and prints nfsd's status."""

import socket
import struct
import sys
import time

PUTROOTFH, LOOKUP, GETFH, DELAY = 24, 15, 10, 10008


def words(*numbers):
    return struct.pack(f">{len(numbers)}I", *numbers)


def status(connection, names):
    lookups = b"".join(words(LOOKUP, len(name)) + name + bytes(-len(name) % 4) for name in names)
    header = words(1, 0, 2, 100003, 4, 1) + words(1, 20, 0, 0, 2001, 2001, 0) + words(0, 0)
    call = header + words(0, 0, len(names) + 2, PUTROOTFH) + lookups + words(GETFH)
    connection.sendall(words(1 << 31 | len(call)) + call)
    [length] = struct.unpack(">I", connection.recv(4, socket.MSG_WAITALL))
    return struct.unpack_from(">I", connection.recv(length & ~(1 << 31), socket.MSG_WAITALL), 24)[0]


with socket.socket() as connection:
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    connection.bind(("", 600))
    connection.connect(("10.77.1.50", 2049))
    while (result := status(connection, sys.argv[1].encode().strip(b"/").split(b"/"))) == DELAY:
        time.sleep(0.1)
print(result)
