"""Exports that demand encryption, on local disks. n1 and n2 have the clients on eth0."""

from contextlib import nullcontext
from dataclasses import replace

import pytest

from hactl.errors import CommandFailed
from hactl.local_disks.commands import privacy
from hactl.local_disks.privacy import demands_privacy
from hactl.local_disks.requests import DiskRow, GetDisks
from hactl.protocol.changes import ChangeSettings
from hactl.protocol.status import VolumeStatus
from hactl.protocol.volumes import NodeNetworks

PRIVATE = ("192.0.2.0/24,sec=krb5p",)
CLIENTS, ALIAS, CABLE, TUNNEL, ROUTED = "192.0.2.{}", "10.1.0.{}", "10.2.0.{}", "10.3.0.{}", "10.4.{}.1"
NOBODY = dict.fromkeys(("server", "key", "next", "owner"))
FACTS = {"state": "serving", "epoch": 1, "wanted": "started", "risk": "", "devices": {}, "phases": {}, "problems": ()}
OPEN = VolumeStatus(name="v1", address="192.0.2.50/24", clients=("192.0.2.0/24",), **NOBODY, **FACTS)
CLOSED = replace(OPEN, clients=PRIVATE)


def legs(form):
    return {f"n{number}": form.format(number) for number in (1, 2)}


def networks(number):
    clients, alias, cable, tunnel, routed = (
        f"{form.format(number)}/24" for form in (CLIENTS, ALIAS, CABLE, TUNNEL, ROUTED)
    )
    usable = {"eth0": (clients, alias), "eth1": (cable,), "eth2": (routed,)}
    return NodeNetworks(addresses=(clients, alias, cable, tunnel, routed), usable=usable)


@pytest.fixture
def shared_at(monkeypatch):
    def share(form, **others):
        common = {"network": None, "volume": "v1", "problems": ()}
        rows = [DiskRow(wwid=node, node=node, kind="leg", address=at, **common) for node, at in legs(form).items()]
        rows.append(DiskRow(wwid="w", node="n3", kind="witness", address=CLIENTS.format(3), **common))
        nodes = {f"n{number}": networks(number) for number in (1, 2, 3, 4)} | others
        monkeypatch.setattr(privacy, "call", lambda request: rows if isinstance(request, GetDisks) else nodes)

    return share


def refused(reason):
    return pytest.raises(CommandFailed, match=reason) if reason else nullcontext()


@pytest.mark.parametrize("option", ["sec=krb5p", "xprtsec=tls", "xprtsec=mtls"])
def test_one_rule_that_demands_encryption_is_enough(option):
    assert demands_privacy(("192.0.2.0/24", f"198.51.100.0/24,{option}"), ())


@pytest.mark.parametrize("option", ["ro", "sec=krb5i", "sec=krb5p,sec=sys", "xprtsec=none:tls"])
def test_a_rule_that_allows_clear_text_demands_nothing(option):
    assert not demands_privacy((f"192.0.2.0/24,{option}",), ())


@pytest.mark.parametrize(
    ("form", "reason"),
    [(CLIENTS, "for the clients"), (ALIAS, "for the clients"), (ROUTED, "router"), (CABLE, ""), (TUNNEL, "")],
)
def test_no_change_exposes_a_volume_and_the_doctor_finds_one_that_is_exposed(shared_at, form, reason):
    shared_at(form)
    with refused(reason):
        privacy.require_private_new(CLOSED, legs(form))
    with refused(reason):
        privacy.require_private_settings(OPEN, ChangeSettings(volume="v1", clients=PRIVATE))
    found = [finding.says for finding in privacy.privacy_findings([OPEN, CLOSED])]
    assert len(found) == bool(reason) and all(reason in says for says in found)
    shared_at(TUNNEL)
    with refused(reason):
        privacy.require_private_legs(CLOSED, legs(form))
    privacy.require_private_legs(OPEN, legs(form))


def test_the_floating_ip_cannot_move_into_the_storage_network(shared_at):
    shared_at(CABLE)
    with refused("for the clients"):
        privacy.require_private_settings(CLOSED, ChangeSettings(volume="v1", address="10.2.0.50/24,192.0.2.50/24"))


def test_a_silent_node_prevents_a_new_demand_but_no_repair(shared_at):
    shared_at(CABLE, n2=NodeNetworks(answered=False))
    with refused("n2 does not report"):
        privacy.require_private_settings(OPEN, ChangeSettings(volume="v1", clients=PRIVATE))
    privacy.require_private_legs(CLOSED, {"n4": CABLE.format(4)}, without="n2")


def test_a_volume_that_is_exposed_already_can_be_changed_and_repaired(shared_at):
    shared_at(CLIENTS)
    privacy.require_private_settings(CLOSED, ChangeSettings(volume="v1", clients=(*PRIVATE, "198.51.100.0/24")))
    privacy.require_private_legs(CLOSED, {"n4": CLIENTS.format(4)}, without="n2")
