"""Each fault of a host is found, named with its nodes, and comes with what to do."""

from dataclasses import replace
from typing import Any

import pytest

from fs.nfs.v3.wire._sandbox import USER
from hactl.doctor import _host
from hactl.doctor.rules import DiskFacts, HostFacts, Weight, findings
from hactl.protocol.codec import decode
from hactl.protocol.status import NfsStatus, VolumeStatus
from tests.hactl.cli.examples import STATE

DISK = DiskFacts(device="/dev/sda", wwid="naa.6001", size_bytes=1 << 30, contents="volume v1", is_volume=True)
HEALTHY = HostFacts(
    version="1.0",
    kernel="6.1",
    missing_modules=(),
    missing_programs=(),
    networks=("192.0.2.11/24",),
    clock="tsc",
    state_mb=5000,
    iscsi_stall_s=6,
    disks=(DISK,),
)
VOLUME = decode(VolumeStatus, {**STATE["volumes"][0], "address": "192.0.2.60/24,192.0.2.50/24", "nodes": []})


def hosts(**of_n1: Any) -> dict[str, HostFacts]:
    """Three nodes, of which n1 has something else."""
    each = {name: replace(HEALTHY, names={"iSCSI initiator name": (f"iqn.{name}",)}) for name in ("n1", "n2", "n3")}
    return each | {"n1": replace(each["n1"], **of_n1)}


def test_nothing_is_found_on_healthy_hosts() -> None:
    assert findings(hosts(), {}, [VOLUME]) == []


@pytest.mark.parametrize(
    ("check", "weight", "nodes", "fault"),
    [
        ("module", Weight.ERROR, ("n1",), {"missing_modules": ("nfsd",)}),
        ("module", Weight.WARNING, ("n1",), {"missing_modules": ("tcp_diag",)}),
        ("nsm-hostnames", Weight.NOTE, ("n1",), {"nsm_use_hostnames": True}),
        ("program", Weight.ERROR, ("n1",), {"missing_programs": ("modprobe",)}),
        ("heartbeats", Weight.ERROR, ("n1", "n3"), {"silent_links": (("n3", "192.0.2.13"),)}),
        ("twins", Weight.ERROR, ("n1", "n2"), {"names": {"iSCSI initiator name": ("iqn.n2",)}}),
        ("multipath-queue", Weight.ERROR, ("n1",), {"queueing": ("mpatha",)}),
        ("state-directory", Weight.ERROR, ("n1",), {"state_problem": "No space left on device"}),
        ("state-directory", Weight.WARNING, ("n1",), {"state_mb": 3}),
        ("guest-watchdog", Weight.WARNING, ("n1",), {"watchdog_in_guest": True}),
        ("guest-timing", Weight.NOTE, ("n1",), {"physical_timing_in_guest": True}),
        ("gate", Weight.WARNING, ("n1",), {"gate_refusal": "Operation not permitted"}),
        ("clock", Weight.WARNING, ("n1",), {"clock": "hpet"}),
        ("versions", Weight.WARNING, ("n1", "n2", "n3"), {"version": "0.9"}),
        ("nfs-server", Weight.WARNING, ("n1",), {"nfs_threads": 8}),
        ("iscsi-timeouts", Weight.WARNING, ("n1",), {"iscsi_stall_s": 130}),
        ("nvme-policy", Weight.WARNING, ("n1",), {"nvme_policies": ("numa",)}),
        ("address", Weight.ERROR, ("n1",), {"networks": ("198.51.100.1/24",)}),
        ("disk-not-seen", Weight.WARNING, ("n1",), {"disks": ()}),
        ("disk-size", Weight.WARNING, ("n1", "n2", "n3"), {"disks": (replace(DISK, size_bytes=2 << 30),)}),
    ],
)
def test_a_fault_is_found_where_it_is(
    check: str, weight: Weight, nodes: tuple[str, ...], fault: dict[str, Any]
) -> None:
    [found] = findings(hosts(**fault), {}, [VOLUME])
    assert (found.check, found.weight, found.nodes) == (check, weight, nodes)
    assert found.says and found.to_do


def test_data_of_somebody_else_on_a_shared_disk_are_mentioned_and_no_fault() -> None:
    foreign = replace(DISK, contents="ext4 'photos'", is_volume=False)
    [found] = findings({name: replace(host, disks=(foreign,)) for name, host in hosts().items()}, {}, [VOLUME])
    assert found.weight is Weight.NOTE and "photos" in found.says


def test_a_disk_of_one_host_alone_is_its_own_business() -> None:
    own = replace(DISK, wwid="naa.5", contents="ext4", is_volume=False)
    assert findings(hosts(disks=(DISK, own)), {}, [VOLUME]) == []


def test_a_node_that_may_not_serve_a_volume_needs_no_way_to_its_address() -> None:
    elsewhere = hosts(networks=("198.51.100.1/24",))
    assert findings(elsewhere, {}, [replace(VOLUME, nodes=("n2", "n3"))]) == []


def test_a_node_that_gives_no_facts_is_the_first_finding() -> None:
    found = findings(hosts(clock="hpet"), {"n4": "it is not heard"}, [VOLUME])
    assert [each.check for each in found] == ["answers", "clock"]


@pytest.mark.parametrize(
    ("changes", "noted"),
    [
        ({"storage_pause_s": 0}, True),
        ({"storage_pause_s": 12}, True),
        ({"storage_pause_s": 57}, False),
        ({"storage_pause_s": 0, "risk": "persistence"}, False),
        ({"storage_pause_s": 0, "mirror": {"naa.1": "complete"}}, False),
    ],
)
def test_timeouts_that_are_too_short_for_a_pause_of_the_storage_are_noted(changes: dict, noted: bool) -> None:
    found = findings(hosts(), {}, [replace(VOLUME, **changes)])
    assert [(each.check, each.weight) for each in found] == [("storage-pause", Weight.NOTE)] * noted


def test_monitoring_by_host_name_is_an_error_with_nfs3():
    [found] = findings(hosts(nsm_use_hostnames=True), {}, [replace(VOLUME, nfs_versions=("3", "4.2"))])
    assert (found.check, found.weight) == ("nsm-hostnames", Weight.ERROR)


def test_cloned_clients_are_named():
    nfs = NfsStatus(known=1, back=1, awaited=(), states=0, states_before=0, grace_left_s=0, cloned=("c1 (a, b)",))
    [found] = findings(hosts(), {}, [replace(VOLUME, nfs=nfs)])
    assert (found.check, found.weight) == ("cloned-client", Weight.WARNING) and "c1 (a, b)" in found.says


def test_what_local_disks_need_is_an_error_only_where_they_are_used():
    lacking = {"target_lacks": ("python3-rtslib-fb",), "initiator_lacks": ("open-iscsi",)}

    def found(nodes, volumes):
        return [(each.weight, each.says.partition("without ")[2]) for each in findings(nodes, {}, volumes)]

    assert found(hosts(**lacking), [VOLUME]) == []
    without_san = {name: replace(host, disks=()) for name, host in hosts(**lacking).items()}
    assert found(without_san, []) == [(Weight.NOTE, "python3-rtslib-fb, open-iscsi")]
    as_witness = replace(VOLUME, hosts={"w": "n1"}, devices={"n2": "/dev/sda", "n3": "/dev/sda"})
    assert found(without_san, [as_witness]) == [(Weight.ERROR, "python3-rtslib-fb")]


def test_the_names_of_cloned_hosts_and_disks_are_only_notes_without_a_san():
    system_disk, names = replace(DISK, contents="", is_volume=False), {"iSCSI initiator name": ("iqn.template",)}
    clone, without_disks = replace(HEALTHY, names=names, disks=(system_disk,)), replace(HEALTHY, names=names, disks=())
    found = findings({"n1": clone, "n2": clone, "n3": without_disks}, {}, [replace(VOLUME, hosts={"naa.1": "n1"})])
    assert {finding.check: finding.weight for finding in found} == {"twins": Weight.NOTE, "disk-not-seen": Weight.NOTE}
    assert [finding.weight for finding in findings({"n1": without_disks, "n2": without_disks}, {}, [])] == [Weight.NOTE]


def test_an_account_with_the_id_of_the_nfs3_parsers_matters_only_with_nfs3(monkeypatch):
    assert _host.PARSER_ID == USER
    monkeypatch.setattr(_host, "PARSER_ID", 0)
    taken = hosts(parser_account=_host._parser_account())
    [finding] = findings(taken, {}, [replace(VOLUME, nfs_versions=("3",))])
    assert "'root' has the ID" in finding.says and findings(taken, {}, [VOLUME]) == []
