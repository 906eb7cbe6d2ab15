"""Runs on a lab client. Looks a whole path up in one NFSv4.0 request, as libnfs does, and prints nfsd's status."""

import socket
import struct
import sys
import time

PUTROOTFH, LOOKUP, GETFH, SETCLIENTID, CONFIRM, DELAY = 24, 15, 10, 35, 36, 10008


def words(*numbers):
    return struct.pack(f">{len(numbers)}I", *numbers)


def text(data):
    return words(len(data)) + data + bytes(-len(data) % 4)


def compound(connection, *operations):
    """Returns the reply from its status on."""
    header = words(1, 0, 2, 100003, 4, 1) + words(1, 20, 0, 0, 2001, 2001, 0) + words(0, 0)
    call = header + words(0, 0, len(operations)) + b"".join(operations)
    connection.sendall(words(1 << 31 | len(call)) + call)
    [length] = struct.unpack(">I", connection.recv(4, socket.MSG_WAITALL))
    return connection.recv(length & ~(1 << 31), socket.MSG_WAITALL)[24:]


def register(connection):
    """libnfs does that first, which shows the server that it is no Linux kernel."""
    callback = words(0) + text(b"tcp") + text(b"0.0.0.0.0.0") + words(0)
    reply = compound(connection, words(SETCLIENTID) + bytes(8) + text(b"Libnfs") + callback)
    assert compound(connection, words(CONFIRM) + reply[20:36])[:4] == words(0)


def status(connection, names):
    lookups = (words(LOOKUP) + text(name) for name in names)
    return struct.unpack_from(">I", compound(connection, words(PUTROOTFH), *lookups, words(GETFH)))[0]


with socket.socket() as connection:
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    connection.bind(("", 600))
    connection.connect(("10.77.1.50", 2049))
    register(connection)
    while (result := status(connection, sys.argv[1].encode().strip(b"/").split(b"/"))) == DELAY:
        time.sleep(0.1)
print(result)
