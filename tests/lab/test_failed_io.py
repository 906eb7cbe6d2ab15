"""All nodes lose the storage until their I/O fails. There is only one request, so no other reveals the failure."""

import re
import subprocess
from contextlib import contextmanager

import pytest

from hwlab.cluster.setup import status, wait_until, wait_until_serving
from hwlab.machines.topology import HostRole
from tests.lab.labs import WritingClient, assert_all_there, served_lab, server

pytestmark = [pytest.mark.lab, pytest.mark.long]

DATA_SECTOR = 8192
"""The labels lie before it, and hactld reads them itself."""
# The lock keeps the client from becoming dormant, in which case its request would wait for the record instead.
READER = """
import fcntl, os
file = os.open("/mnt/v1/cold", os.O_RDWR | os.O_CREAT | os.O_DIRECT)
fcntl.lockf(file, fcntl.LOCK_EX)
os.write(file, b"x" * 4096)
input("written\\n")
assert os.pread(file, 4096, 0) == b"x" * 4096
"""


@pytest.fixture(scope="module", params=["default", "xfs"])
def lab(request):
    with served_lab("failedio", request.param) as made:
        yield made


@contextmanager
def outage_until_failed(lab, operation, without_hactld=()):
    """On the nodes `without_hactld`, hactld dies after the failure and starts again when the storage is back."""
    primary, link = server(lab), lab.hosts["san1"].links["san"]
    known = len(primary.console())
    disk = "/dev/disk/by-uuid/" + primary.sh("findmnt -no UUID /srv/v1").strip()

    def failed():
        sectors = re.findall(rf"error, dev \w+, sector (\d+) op \w+:\({operation}\)", primary.console()[known:])
        return any(int(sector) >= DATA_SECTOR for sector in sectors)

    link.cut()
    try:
        yield
        wait_until(failed, f"a {operation} to fail")
        for node in without_hactld:
            node.sh("systemctl kill --kill-whom=main -s STOP hactld")
    finally:
        link.heal()
    for node in without_hactld:
        node.sh('until dd if="$1" of=/dev/null iflag=direct count=1 bs=4k; do sleep 0.1; done', disk)
        node.sh("systemctl kill --kill-whom=main -s KILL hactld")


def test_the_reply_to_a_failed_read_never_reaches_the_client(lab):
    reader = lab.hosts["c1"].command.start(["python3", "-uc", READER], stdin=subprocess.PIPE, stderr=subprocess.PIPE)
    assert reader.stdout.readline() == b"written\n"
    server(lab).sh("fsfreeze -f /srv/v1 && fsfreeze -u /srv/v1 && sync")  # This leaves nothing to write.
    server(lab).sh("dd if=/srv/v1/export/cold iflag=nocache count=0")
    with outage_until_failed(lab, "READ"):
        reader.stdin.write(b"\n")
        reader.stdin.flush()
    _, errors = reader.communicate(timeout=120)
    assert reader.returncode == 0, errors


@pytest.mark.parametrize("restarted", [False, True])
def test_after_a_failed_write_the_volume_is_mounted_again_before_a_client_gets_an_error(lab, restarted):
    client, nodes = lab.hosts["c1"], lab.with_role(HostRole.NODE)
    wait_until_serving(lab.topology.volume, nodes)
    writer, epoch = WritingClient(client), status(nodes)["volumes"][0]["epoch"]
    with outage_until_failed(lab, "WRITE", nodes if restarted else ()):
        pass
    assert_all_there(client, writer.end()["acknowledged"])
    assert status(nodes)["volumes"][0]["epoch"] > epoch
    assert set(server(lab).sh("cat /sys/fs/ext4/*/errors_count").split()) == {"0"}
