"""Further NFS clients get addresses and names that nobody else in the lab has."""

import pytest

from hwlab.cluster.extra_clients import plan
from hwlab.cluster.stage import LabStage
from hwlab.errors import LabError
from hwlab.machines.open import open_lab


@pytest.mark.parametrize("topology", ["default", "site"])
def test_each_client_has_a_free_address_on_the_client_network(topology: str) -> None:
    lab = open_lab("unit-stage", topology)
    share = LabStage(lab).share
    clients = plan(share, 30)
    taken = {address for host in lab.topology.hosts.values() for address in host.addresses.values()}
    taken |= {share.source.partition(":")[0], share.contender_address.partition("/")[0]}
    assert len({str(client.address.ip) for client in clients} - taken) == 30
    assert len({client.mount_point for client in clients}) == 30
    assert {client.address.network for client in clients} == {lab.topology.networks[lab.topology.client_network]}


def test_more_clients_than_the_network_has_addresses_are_refused() -> None:
    share = LabStage(open_lab("unit-stage", "default")).share
    assert str(plan(share, 155)[-1].address) == "10.77.1.254/24"
    with pytest.raises(LabError, match="no room"):
        plan(share, 156)
