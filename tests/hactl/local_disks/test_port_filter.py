"""The filter of the disks' port, on this machine's kernel and in namespaces of its own."""

import json
import subprocess
import sys

import pytest

SOURCES = ("127.0.0.2", "127.0.0.200", "2001:db8::2", "2001:db8::8000:2")
PREPARE = "ip link set lo up && mount -t bpf none /sys/fs/bpf"
PREPARE += "".join(f" && ip address add {address} dev lo nodad" for address in SOURCES[2:])
SCRIPT = """
import json, socket, sys
from ipaddress import ip_address
from hactl.local_disks._port_filter import PORT, admit_all, admit_only

def connect(source, port):
    try:
        return socket.create_connection(("::1" if ":" in source else "127.0.0.1", port), 30, (source, 0))
    except ConnectionRefusedError:
        return None

def admitted(port=PORT):
    return [source for source in sys.argv[1:] if connect(source, port)]

disks, other = (socket.create_server(("", at), family=socket.AF_INET6, dualstack_ipv6=True) for at in (PORT, PORT + 1))
earlier, accepted, seen = connect(sys.argv[2], PORT), disks.accept()[0], []
for addresses in (sys.argv[2::2], sys.argv[1::2]):
    admit_only(map(ip_address, addresses))
    seen.append(admitted())
earlier.send(b"x")
assert accepted.recv(1) == b"x"
seen.append(admitted(PORT + 1))
admit_all()
print(json.dumps(seen))
"""


def isolated(*argv):
    command = ["unshare", "--net", "--mount", "sh", "-c", f'{PREPARE} && exec "$@"', "sh", *argv]
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)


def test_only_new_connections_from_other_addresses_to_that_port_are_refused():
    if (trial := isolated(sys.executable, "-c", "from nodewatch.lease._filter import Deadline; Deadline()")).returncode:
        pytest.skip(f"this machine lacks namespaces, IPv6 or BPF: {trial.stderr[-200:]}")
    done = isolated(sys.executable, "-c", SCRIPT, *SOURCES)
    assert not done.returncode, done.stderr
    assert json.loads(done.stdout) == [list(SOURCES[1::2]), list(SOURCES[::2]), list(SOURCES)]
