"""Runs on the client: a DNS server on `ADDRESS` that knows the hosts given as `NAME=ADDRESS`, in both directions."""

import ipaddress
import socket
import struct
import sys

A, PTR, NO_SUCH_NAME = 1, 12, 3
own, *pairs = sys.argv[1:]
records = {}
for name, text in (pair.split("=") for pair in pairs):
    address = ipaddress.ip_address(text)
    records[name] = A, address.packed
    labels = (bytes([len(label)]) + label.encode() for label in [*name.split("."), ""])
    records[address.reverse_pointer] = PTR, b"".join(labels)

server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
server.bind((own, 53))
while True:
    query, asker = server.recvfrom(512)
    end, asked = 12, []
    while query[end]:
        asked.append(query[end + 1 : end + 1 + query[end]].decode())
        end += 1 + query[end]
    kind, data = records.get(".".join(asked), (None, b""))
    found = kind == int.from_bytes(query[end + 1 : end + 3])
    header = query[:2] + struct.pack("!5H", 0x8580 | (0 if kind else NO_SUCH_NAME), 1, found, 0, 0)
    answer = struct.pack("!3HIH", 0xC00C, kind, 1, 0, len(data)) + data if found else b""
    server.sendto(header + query[12 : end + 5] + answer, asker)
