"""The settings of label format 9: a volume's network interfaces, and dormancy despite `insecure`."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from fencing.label import decode, encode
from fs.address.links.parents import names_on
from fs.model import VolumeSpec
from hactl.errors import HaError
from hactl.protocol.changes import ChangeSettings
from hactl.protocol.volumes import NodeNetworks
from hactl.volume import settings, wiring
from tests.hactl.volume.test_versions_and_options import LABEL, changed

NODES = {
    "n1": NodeNetworks(usable={"eth0": ("192.0.2.11/24",), "eth1": ("192.0.2.111/24",)}),
    "n2": NodeNetworks(usable={"ens3": ("192.0.2.60/32",), "ens4": ("192.0.2.12/24",)}),
}


def place(*named):
    settings.checked_settings(ChangeSettings(volume="v1", interfaces=named), NODES, lease_s=10, grace_s=10)
    return settings.place_address("192.0.2.50/24", {}, NODES, NODES, named)[1]


@pytest.mark.parametrize("setting", [{"interfaces": ("eth1",)}, {"keep_dormancy": True}], ids=str)
def test_the_label_keeps_the_settings(setting):
    label = changed(**setting)
    assert decode(encode(label)) == label != LABEL
    assert encode(changed(label, interfaces=(), keep_dormancy=False)) == encode(LABEL)


def test_an_entry_for_a_node_replaces_the_general_ones():
    assert [names_on(node, ("eth1", "n2=ens4", "eth2")) for node in NODES] == [("eth1", "eth2"), ("ens4",)]


def test_an_ambiguous_choice_is_reported_until_an_interface_is_named():
    [warning] = place()
    assert "on n1, the interfaces eth0 and eth1" in warning
    assert place("n1=eth1") == place("eth1", "n2=ens4") == []


@pytest.mark.parametrize(
    ("named", "reason"),
    [
        ("eth1", "add --interface n2=ens4"),
        ("n9=eth1", "no node 'n9'"),
        ("=eth1", "no node ''"),
        ("n1=", "not the name of an interface"),
        ("eth1:0", "not the name of an interface"),
    ],
)
def test_an_interface_that_a_node_cannot_use_is_refused(named, reason):
    with pytest.raises(HaError, match=reason):
        place(named)


def test_both_settings_reach_the_service(monkeypatch):
    label = changed(replace(LABEL, address="192.0.2.50/24"), interfaces=("eth1",), keep_dormancy=True)
    monkeypatch.setattr(wiring, "VolumeService", lambda spec: spec)
    monkeypatch.setattr(wiring.VolumeStorage, "_layout", lambda self, label: (Mock(), None))
    _, changes = wiring._make_storage(Mock(), Mock(label=label), known=lambda: label, machine=Mock())
    spec = changes.executor._made()
    assert (spec.parents, spec.keep_dormancy) == (("eth1",), True)


@pytest.mark.parametrize(
    ("options", "keep", "allowed", "note"),
    [
        ("ro", False, True, ""),
        ("insecure", False, False, "can delay a failover"),
        ("insecure", True, True, "can lose a lock"),
        ("insecure,no_dormancy", True, False, "has no effect"),
    ],
)
def test_dormancy_is_kept_with_insecure_on_request_and_each_choice_has_its_cost(options, keep, allowed, note):
    clients = (f"192.0.2.0/24,{options}",)
    spec = VolumeSpec(name="v1", device="", fstype="ext4", address_cidr="", clients=clients, keep_dormancy=keep)
    assert spec.allows_dormancy == allowed and not replace(spec, versions=("3", "4.2")).allows_dormancy
    notes = list(settings.dormancy_notes(clients, (), keep))
    assert [note in each for each in notes] == [True] * bool(note)
