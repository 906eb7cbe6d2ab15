"""Runs in new mount, network and UTS namespaces, with its own /etc and a name server on the loopback interface.

Each line of the input changes that host and names subjects, and each line of the output has their results. The lookups
start from a thread in further namespaces, as they may in hactld. Hesiod is the C library's user database in DNS.
"""

import ipaddress
import json
import socket
import struct
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from fs.names._resolver import look_up_all
from fs.shared import _libc

A, PTR, TXT, AAAA = 1, 12, 16, 28
CODES = {"up": 0, "servfail": 2, "refusing": 5}
NO_SUCH_NAME = 3
state = {"server": "up", "records": {}}


def record(name):
    """Returns the type and the data."""
    text = state["records"].get(name)
    if text is None:
        return None, b""
    if name.endswith(".arpa"):
        return PTR, b"".join(bytes([len(label)]) + label.encode() for label in [*text.split("."), ""])
    if name.endswith(".ns.test"):
        return TXT, bytes([len(text)]) + text.encode()
    return AAAA if ":" in text else A, ipaddress.ip_address(text).packed


def serve(server):
    while True:
        query, asker = server.recvfrom(512)
        end, labels = 12, []
        while query[end]:
            labels.append(query[end + 1 : end + 1 + query[end]].decode())
            end += 1 + query[end]
        if state["server"] in CODES:
            kind, data = record(".".join(labels))
            code = CODES[state["server"]] or (0 if kind else NO_SUCH_NAME)
            found = not code and kind == int.from_bytes(query[end + 1 : end + 3])
            answer = struct.pack("!3HIH", 0xC00C, kind, 1, 0, len(data)) + data if found else b""
            header = query[:2] + struct.pack("!5H", 0x8580 | code, 1, found, 0, 0)
            server.sendto(header + query[12 : end + 5] + answer, asker)


def enter_volume():
    _libc.unshare(_libc.CLONE_NEWNET | _libc.CLONE_NEWUTS)
    socket.sethostname("hactl-v1")


subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
socket.sethostname("n1")
_libc.mount("none", "/etc", "tmpfs")
if Path("/run/nscd").exists():
    _libc.mount("none", "/run/nscd", "tmpfs")
Path("/etc/resolv.conf").write_text("nameserver 127.0.0.1\noptions timeout:1 attempts:1\n")
listener = socket.socket(type=socket.SOCK_DGRAM)
listener.bind(("127.0.0.1", 53))
threading.Thread(target=serve, args=(listener,), daemon=True).start()
with ThreadPoolExecutor(1, initializer=enter_volume) as worker:
    for line in sys.stdin:
        order = json.loads(line)
        for name, text in order["files"].items():
            Path("/etc", name).write_text(text)
        state |= order["state"]
        if state["server"] == "closed":  # The kernel refuses all queries from now on.
            listener.connect(("127.0.0.1", 9))
        print(json.dumps(worker.submit(look_up_all, order["subjects"], 50).result()), flush=True)
