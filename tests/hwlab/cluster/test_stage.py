"""A lab as a stage: what the drills' own clients get."""

from hwlab.cluster.stage import LabStage
from hwlab.machines.open import open_lab


def test_the_transport_of_a_drill_is_its_topologys() -> None:
    assert [LabStage(open_lab("unit-stage", name)).transport for name in ("default", "nvme")] == ["iscsi", "nvme"]


def test_the_clients_of_a_drill_are_on_the_client_network() -> None:
    share = LabStage(open_lab("unit-stage", "clientnet")).share
    assert (share.client_link, share.contender_address) == ("clients", "10.77.4.22/24")


def test_every_client_of_a_drill_has_an_address_that_is_nobody_else_s() -> None:
    lab = open_lab("unit-stage", "default")
    share = LabStage(lab).share
    own = [share.contender_address, share.reader_address, share.arp_watch_address]
    hosts = [address for host in lab.topology.hosts.values() for address in host.addresses.values()]
    taken = [*hosts, share.source.partition(":")[0]]
    addresses = [address.partition("/")[0] for address in own]
    assert len(set(addresses) | set(taken)) == len(addresses) + len(taken)
    assert {address.partition("/")[2] for address in own} == {"24"}


def test_behind_a_router_the_floating_ip_is_still_watched_on_its_own_network() -> None:
    share = LabStage(open_lab("unit-stage", "router")).share
    assert (share.client_link, share.contender_address, share.gateway) == ("far", "10.77.5.22/24", "10.77.5.1")
    assert (share.arp_watch_link, share.arp_watch_address) == ("lan", "10.77.1.16/24")


def test_an_ipv6_floating_ip_is_mounted_in_brackets() -> None:
    share = LabStage(open_lab("unit-stage", "ipv6")).share
    assert (share.source, share.served, share.contender_address) == ("[fd77:1::50]:/", "fd77:1::50", "fd77:1::22/64")


def test_on_local_disks_the_node_with_the_mirror_witness_is_observed():
    lab = open_lab("unit-stage", "local")
    stage = LabStage(lab)
    assert (stage.target, stage.share.luns) == ("n3", ())
    assert [lab.hosts[name].partner.get("san") for name in stage.nodes.values()] == ["10.77.2.12", "10.77.2.11", None]
