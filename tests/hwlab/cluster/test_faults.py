"""The registry of faults: every kind hits the control that it names, and can be undone."""

from __future__ import annotations

from dataclasses import replace

import pytest

from hwlab.cluster.faults import FAULTS, inject
from hwlab.errors import LabError
from hwlab.machines.topology import HostRole
from tests.hwlab.fake_host import fake_host

TWO_PATHS = ("lan", "san", "sanb")


@pytest.mark.parametrize(
    ("kind", "effects"),
    [
        ("kill", ["power.off"]),
        ("power-on", ["power.on"]),
        ("pause", ["power.pause"]),
        ("resume", ["power.resume"]),
        ("cut", ["lan.cut"]),
        ("cut-storage", ["san.cut", "sanb.cut"]),
        ("heal-storage", ["san.heal", "sanb.heal"]),
        ("cut-path", ["sanb.cut"]),
        ("stop-daemon", ["run.systemctl stop hactld.service"]),
        ("start-daemon", ["run.systemctl start hactl-nodewatch.service hactld.service"]),
        ("hang-daemon", ["run.systemctl kill --signal=STOP hactld.service hactl-nodewatch.service"]),
        ("thaw-daemon", ["run.systemctl kill --signal=CONT hactl-nodewatch.service hactld.service"]),
        ("stop-node", ["run.systemctl stop hactl-nodewatch.service hactld.service"]),
        ("kill-controller", ["run.systemctl kill --kill-who=main --signal=KILL hactld.service"]),
        ("reboot", ["run.systemctl --no-block reboot", "run.forget"]),
    ],
)
def test_a_fault_does_what_its_name_says(kind: str, effects: list[str]) -> None:
    calls: list[str] = []
    inject(kind, fake_host(calls, networks=TWO_PATHS))
    assert calls == effects


@pytest.mark.parametrize(
    ("kind", "part"),
    [
        ("cut-in", "filter add dev lan0 ingress pref 1 matchall action drop"),
        ("cut-out", "tc qdisc replace dev lan0 root netem loss 100%"),
        ("cut-from-nodes", "filter add dev lan0 ingress pref 2 protocol ip flower src_ip 10.77.1.12 action drop"),
        ("cut-from-nodes", "filter add dev lan0 egress pref 2 protocol ip flower dst_ip 10.77.1.12 action drop"),
        ("cut-from-nodes", "pref 3 protocol arp flower arp_sip 0.0.0.0 action drop"),
        ("lossy", "tc qdisc replace dev lan0 root netem loss 20%"),
        ("lossy", "action ok random netrand drop 5"),
        ("heal", "tc qdisc del dev lan0 root"),
        ("heal", "tc qdisc del dev lan0 clsact"),
        ("busy", "systemd-run --quiet --collect --unit=hwlab-busy"),
        ("idle", "systemctl stop hwlab-busy"),
        ("clock-fast", "python3 - 10500"),
        ("clock-slow", "python3 - 9500"),
        ("clock-true", "python3 - 10000"),
    ],
)
def test_a_fault_of_the_host_itself_is_a_script_for_its_interface(kind: str, part: str) -> None:
    calls: list[str] = []
    inject(kind, replace(fake_host(calls), interfaces={"lan": "lan0"}, peers=("10.77.1.12", "10.77.1.50")))
    assert part in calls[-1]


@pytest.mark.parametrize(
    ("kind", "effects"),
    [
        ("cut", ["lan.cut", "clients.cut"]),
        ("cut-out", ["dev lan root netem", "dev clients root netem"]),
        ("heal", ["lan.heal", "clients.heal", "del dev lan root", "del dev clients root"]),
        ("cut-from-nodes", ["dev lan ingress"]),
        ("clients-down", ["ip link set clients down"]),
        ("clients-unplug", ["ip link set clients-port down"]),
        ("slow-storage", ["dev san root netem delay"]),
    ],
)
def test_a_fault_hits_the_right_networks_where_clients_have_their_own(kind: str, effects: list[str]) -> None:
    calls: list[str] = []
    inject(kind, replace(fake_host(calls, networks=("lan", "san", "clients")), peers=("10.77.1.12",)))
    assert all(effect in call for effect, call in zip(effects, calls, strict=True))


@pytest.mark.parametrize(("kind", "networks"), [("cut-replication", ["san"]), ("cut-partner", ["lan", "san"])])
def test_a_cut_between_the_servers_drops_only_the_other_server(kind, networks):
    calls = []
    partner = {"lan": "10.77.1.12", "san": "10.77.2.12"}
    inject(kind, replace(fake_host(calls), partner=partner, peers=("10.77.1.12", "10.77.1.13")))
    for network, call in zip(networks, calls, strict=True):
        assert f"dev {network} ingress pref 2 protocol ip flower src_ip {partner[network]} " in call
        assert "10.77.1.13" not in call


def test_a_path_is_renewed_by_the_session_on_its_own_network() -> None:
    calls: list[str] = []
    inject("renew-path", fake_host(calls, networks=TWO_PATHS))
    assert len(calls) == 1 and '*" dev sanb "*' in calls[0] and "--logout" in calls[0] and "--login" in calls[0]


@pytest.mark.parametrize(
    ("kind", "networks", "problem"),
    [
        ("cut-path", ("lan", "san"), "one path"),
        ("renew-path", ("lan", "san"), "one path"),
        ("cut-from-nodes", ("lan", "san"), "no other nodes"),
        ("cut-partner", ("lan", "san"), "no leg"),
        ("cut-storage", ("lan",), "n1 is not on network 'san'"),
        ("hang-foreign-lun", ("lan", "san"), "no target"),
        ("clients-down", ("lan", "san"), "n1 is not on network 'clients'"),
        ("explode", ("lan", "san"), "kill"),
    ],
)
def test_a_fault_that_the_host_cannot_have_is_an_error(kind: str, networks: tuple[str, ...], problem: str) -> None:
    calls: list[str] = []
    with pytest.raises(LabError, match=problem):
        inject(kind, fake_host(calls, networks=networks))
    assert calls == []


def test_every_fault_is_described_and_its_undo_exists() -> None:
    assert all(fault.description for fault in FAULTS.values())
    assert {fault.undo for fault in FAULTS.values() if fault.undo} <= set(FAULTS)


def test_storage_that_hangs_keeps_its_commands_from_before_the_cut() -> None:
    calls: list[str] = []
    inject("hang-storage", fake_host(calls, networks=TWO_PATHS))
    assert "recovery_tmo" in calls[0]
    assert calls[1:] == ["san.cut", "sanb.cut"]


def test_a_foreign_lun_is_made_on_the_target_and_seen_on_nodes() -> None:
    calls: list[str] = []
    target = fake_host(calls, role=HostRole.TARGET)
    for kind, host in (("foreign-lun", target), ("foreign-lun", fake_host(calls)), ("hang-foreign-lun", target)):
        inject(kind, host)
    assert "dmsetup create foreign" in calls[0] and "dmsetup resume" in calls[0]
    assert "--login" in calls[1]
    assert "dmsetup suspend" in calls[2]
