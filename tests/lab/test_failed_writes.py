"""All nodes lose the storage until their I/O fails. With a single writer, nothing else makes ext4 notice that."""

import pytest

from hwlab.cluster.setup import status, wait_until, wait_until_serving
from hwlab.machines.topology import HostRole
from tests.lab.labs import WritingClient, assert_all_there, served_lab, server

pytestmark = [pytest.mark.lab, pytest.mark.long]

FAILED_WRITE = "op 0x1:(WRITE)"


@pytest.fixture(params=["default", "xfs"])
def lab(request):
    with served_lab("failedwrites", request.param) as made:
        yield made


def lose_the_storage(lab):
    nodes, primary, link = lab.with_role(HostRole.NODE), server(lab), lab.hosts["san1"].links["san"]
    epoch, failed = status(nodes)["volumes"][0]["epoch"], primary.console().count(FAILED_WRITE)
    link.cut()
    wait_until(lambda: primary.console().count(FAILED_WRITE) > failed, "a write to fail")
    link.heal()
    wait_until(lambda: status(nodes)["volumes"][0]["epoch"] > epoch, "a new mount", every_s=1)
    wait_until_serving(lab.topology.volume, nodes)


def test_the_volume_is_mounted_again_before_a_client_gets_an_error(lab):
    client = lab.hosts["c1"]
    for _ in range(3):
        writer = WritingClient(client)
        lose_the_storage(lab)
        assert_all_there(client, writer.end()["acknowledged"])
    assert set(server(lab).sh("cat /sys/fs/ext4/*/errors_count").split()) == {"0"}
