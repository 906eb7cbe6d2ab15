"""Targets and sessions through a change of the cluster key, and after another tool has recreated a target."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from hactl.errors import HaError
from hactl.volume.storage.local_disks import _host_targets, plan, service
from hactl.volume.storage.local_disks._initiator import IscsiSession

from .test_plan import DISKS, KEY, A, B, W, on

NEW_KEY = bytes(range(32))


@pytest.fixture
def kernel(monkeypatch):
    """Node n1 has sessions of the old key to all disks. Nothing has their devices open, as with a mirror witness."""
    kernel = Mock()
    kernel.device_of.return_value = None
    kernel.exported.return_value, kernel.recorded.return_value, kernel.notes.return_value = {A: 1, W: 1}, set(), {}
    kernel.sessions.return_value = {
        wwid: Mock(IscsiSession, secret=login.credentials.secret, target_secret=login.credentials.target_secret)
        for wwid, login in plan.logins(DISKS, on("n1"), KEY, list).items()
    }
    monkeypatch.setattr(service, "_target", kernel)
    monkeypatch.setattr(service, "_initiator", kernel)
    monkeypatch.setattr(service, "in_use", lambda device: False)
    return kernel


def node(kernel, name, held=()):
    unused = dict.fromkeys(("directives", "background", "changed", "rescan"))
    given = {"config": lambda: on(name), "key": lambda: NEW_KEY, "backing": lambda: kernel, "held": lambda: held}
    return service.LocalDisks(**given, **unused)


def look(disks):
    assert not disks._reconcile({disk.wwid: disk for disk in DISKS}, (), disks.config(), ("n1", "n2", "n3"))


def test_sessions_keep_their_secrets_until_their_volume_has_left(kernel):
    primary = node(kernel, "n1", held := [SimpleNamespace(wwids=(A, B, W))])
    look(primary)
    look(primary)
    assert primary.kept_secrets.keys() == {A, B, W} and not kernel.log_out.called
    assert kernel.export.call_args.args[0].admitted[0] == plan.credentials(on("n1"), KEY, A, "n1")
    held.clear()
    look(primary)
    assert not primary.kept_secrets and not kernel.log_out.called
    look(primary)
    assert kernel.log_out.call_count == kernel.log_in.call_count == 3


def test_a_broken_session_may_reconnect_with_its_old_secret(kernel):
    backup, kernel.sessions()[W].working = node(kernel, "n1"), False
    look(backup)
    assert backup.kept_secrets.keys() == {W}


def test_a_target_admits_an_old_secret_only_while_its_node_reports_it(kernel):
    primary, third = node(kernel, "n1", [SimpleNamespace(wwids=(A, B, W))]), node(kernel, "n3")
    look(primary)
    for reported, key in ((primary.kept_secrets, KEY), ({}, NEW_KEY)):
        third.on_kept_secrets("n1", reported)
        look(third)
        wanted = plan.credentials(on("n3"), key, W, "n1"), plan.credentials(on("n3"), NEW_KEY, W, "n2")
        assert kernel.export.call_args.args[0].admitted == wanted


def test_a_target_that_was_recreated_between_two_looks_is_verified_again(kernel):
    third = node(kernel, "n3")
    for number, checks in ((1, 1), (1, 1), (2, 2)):
        kernel.exported.return_value = {W: number}
        look(third)
        assert kernel.remove_impostor.call_count == kernel.export.call_count == checks


def test_only_the_hosts_own_targets_are_restored_from_a_saved_configuration():
    own = {"targets": [{"wwn": "iqn.2026-01.org.example:own"}], "storage_objects": [{"name": "hactl-backup"}]}
    ours = {"targets": [{"wwn": plan.target_of(A)}], "storage_objects": [{"name": plan.store_of(A)}]}
    assert _host_targets.without_hactl({kind: own[kind] + ours[kind] for kind in own}) == own


@pytest.mark.parametrize(
    ("legs", "kept"), [("complete complete", []), ("copying complete", [B]), ("stale complete", [B, W])]
)
def test_the_connection_to_a_disk_that_the_volume_needs_is_not_reset(legs, kept):
    label = SimpleNamespace(stack="mirror", wwids=(A, B, W), joining=(), annex=SimpleNamespace(pair=()))
    label.states = *legs.split(), "witness"
    assert [disk.wwid for disk in DISKS if not plan.addresses_to_drop([disk], [label])] == kept


def test_a_disk_that_left_its_bus_is_exported_again_once_its_label_is_found(kernel):
    third = node(kernel, "n3")
    look(third)
    kernel.device_of.return_value, kernel.locate.side_effect = "", [HaError("no device carries its label"), "/dev/sdx"]
    with pytest.raises(AssertionError, match="no device carries"):
        look(third)
    assert kernel.distrust_name.called and kernel.remove_impostor.call_count == 1
    look(third)
    assert kernel.remove_impostor.call_count == kernel.export.call_count == 2
