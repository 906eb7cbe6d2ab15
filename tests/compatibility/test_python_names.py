"""A program that imports the documented names from the packages still works."""

import inspect
import re
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

import fencing
import fs
import nodewatch
from fencing import (
    Garbled,
    Good,
    Lost,
    LostRace,
    NoEffect,
    PortError,
    Released,
    Timing,
    acquire,
    adopt,
    check_device,
    fence,
    release,
    update_label,
    verify,
)
from fencing._format import relabel_volume
from fencing.testing.fake import FakeLogicalUnit, seed_label
from fencing.testing.faulty import Fault
from fs import FsError, OutcomeUnknown, VolumeSpec
from fs.errors import NotConfirmed
from nodewatch import ClusterConfig, ConfigError, TimingRow, parse_config
from tests.fencing.conftest import Node, at_once, counting_clock, label_for

TOP = Path(__file__).parents[2]
PACKAGES = (fencing, fs, nodewatch)


@pytest.fixture
def nodes():
    units = (FakeLogicalUnit(name="naa.0"), FakeLogicalUnit(name="naa.1"))
    for unit in units:
        seed_label(unit, label_for("naa.0", "naa.1"))
    return Node(1, units), Node(2, units)


def take(node):
    return acquire(
        node.luns(), node.identity, floor=node.floor, intent=node.record, clock=counting_clock(), settle=at_once
    )


def test_importing_the_packages_loads_none_of_their_modules():
    names = ", ".join(package.__name__ for package in PACKAGES)
    program = f"import sys, {names}; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", program], cwd=TOP, capture_output=True, text=True, check=True).stdout
    assert [name for name in loaded.split() if name.startswith(("fencing.", "nodewatch.", "fs."))] == []


@pytest.mark.parametrize("package", PACKAGES, ids=lambda package: package.__name__)
def test_no_module_hides_an_exported_name(package):
    assert {path.stem for path in Path(package.__file__).parent.iterdir()} & {*package.__all__} == set()
    assert not hasattr(package, "unknown")


@pytest.mark.parametrize("package", PACKAGES, ids=lambda package: package.__name__)
def test_the_manual_lists_the_exported_names(package):
    manual = (TOP / "docs/reference/compatibility.md").read_text()
    rows = re.findall(rf"^\| `{package.__name__}` \|(.*)", manual, re.MULTILINE)
    assert sorted(re.findall(r"`(\w+)`", "".join(rows))) == sorted(package.__all__)


def test_a_volume_is_acquired_changed_and_taken_over(nodes):
    first = take(nodes[0])
    assert isinstance(verify(first), Good)
    assert {type(step) for step in first.timings} == {Timing}
    update_label(first, lambda label: replace(label, wanted="started"))
    assert adopt(nodes[0].luns(), nodes[0].identity, first.key).label.wanted == "started"
    second = take(nodes[1])
    assert (second.epoch, second.label.owner, verify(first).rival) == (2, "n2", second.key.value)
    with pytest.raises(LostRace):
        update_label(first, lambda label: label)


def test_fence_takes_a_clock_and_leaves_the_labels(nodes):
    node = nodes[0]
    handle = fence(node.luns(), node.identity, floor=6, intent=node.record, clock=counting_clock())
    assert (node.intents, handle.label, verify(handle)) == ([7], None, Good())
    assert [lun.labels.read().label.epoch for lun in node.luns()] == [0, 0]


@pytest.mark.parametrize("faults", [[], [Fault.LOST], [Fault.UNANSWERED]])
def test_release_leaves_no_key_and_no_owner(nodes, faults):
    pending = []
    handle = nodes[0].acquire(lambda operation, _: pending.pop() if pending and operation == "register" else Fault.NONE)
    pending += faults
    assert (release(handle), pending) == (Released(), [])
    assert [(lun.port.read().keys, lun.labels.read().label.owner) for lun in nodes[0].luns()] == [((), "")] * 2
    assert isinstance(verify(handle), Lost)
    assert take(nodes[1]).epoch == 2


def test_a_release_that_a_device_did_not_carry_out_is_an_error(nodes, monkeypatch):
    handle = take(nodes[0])
    monkeypatch.setattr(handle.luns[1].port, "register", lambda old, new: None)
    with pytest.raises(NoEffect):
        release(handle)
    assert isinstance(verify(handle), Good)


def test_releasing_a_lost_handle_changes_nothing(nodes):
    lost, owner = take(nodes[0]), take(nodes[1])
    assert isinstance(release(lost), Lost)
    assert (verify(owner), owner.luns[0].labels.read().label.owner) == (Good(), "n2")


def test_a_device_is_checked(nodes):
    results = check_device(nodes[0].luns()[0].port, nodes[0].identity.key(1))
    assert {result.ok for result in results} == {True}


def test_the_documented_names_of_errors_catch_them():
    assert issubclass(Garbled, PortError) and OutcomeUnknown is NotConfirmed
    assert issubclass(OutcomeUnknown, FsError)


def test_a_volume_is_described():
    spec = VolumeSpec(name="v", device="/dev/sda2", fstype="ext4", address_cidr="10.0.0.5/24", clients=("10.0.0.0/24",))
    assert (str(spec.interface.ip), spec.lease_s) == ("10.0.0.5", 10)


def test_a_configuration_of_the_first_release_is_parsed():
    config = parse_config((TOP / "tests/compatibility/stored/e040837/hactl.toml").read_text())
    assert isinstance(config, ClusterConfig)
    assert [node.name for node in config.nodes] == ["n1", "n2"]
    assert {type(row) for row in config.timing.table()} == {TimingRow}
    with pytest.raises(ConfigError):
        parse_config("[cluster]")


def test_the_documented_way_to_replace_a_lost_label_exists():
    """No command calls this function. tests/lab/test_fencing.py runs it on a real disk."""
    assert list(inspect.signature(relabel_volume).parameters) == ["device", "new", "identity", "floor", "intent"]
