"""Targets and sessions through a change of the cluster key, and after another tool has recreated a target."""

import asyncio
from concurrent.futures import Future
from dataclasses import replace
from ipaddress import ip_interface
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from hactl.background import Background, JobOwner
from hactl.errors import HaError
from hactl.local_disks import _host_targets, plan, service
from hactl.local_disks._initiator import IscsiSession
from hactl.volume.local import LocalVolume

from .test_plan import DISKS, KEY, A, B, W, on

NEW_KEY = bytes(range(32))
N1, N2 = (plan.initiator_of(on("n1"), name) for name in ("n1", "n2"))


def intact(address="192.0.2.3", **changes):
    state = plan.TargetState(number=1, mappings={N1: 1, N2: 2}, portals=frozenset({plan.LOOPBACK, address}))
    return replace(state, **changes)


@pytest.fixture
def kernel(monkeypatch):
    """Node n1 has sessions of the old key to all disks. Nothing has their devices open, as with a mirror witness."""
    kernel = Mock()
    kernel.device_of.return_value = None
    kernel.exported.return_value = {A: intact("192.0.2.1"), W: intact("192.0.2.3")}
    kernel.recorded.return_value, kernel.notes.return_value, kernel.remove_impostor.return_value = set(), {}, False
    kernel.sessions.return_value = {
        wwid: Mock(
            IscsiSession,
            address=login.address,
            secret=login.credentials.secret,
            target_secret=login.credentials.target_secret,
        )
        for wwid, login in plan.logins(DISKS, on("n1"), KEY, list).items()
    }
    monkeypatch.setattr(service, "_target", kernel)
    monkeypatch.setattr(service, "_initiator", kernel)
    monkeypatch.setattr(service, "in_use", lambda device: False)
    return kernel


def node(kernel, name, held=()):
    unused = dict.fromkeys(("directives", "changed", "rescan"))
    given = {"config": lambda: on(name), "key": lambda: NEW_KEY, "backing": lambda: kernel, "held": lambda: held}
    return service.LocalDisks(**given, **unused, jobs=JobOwner(Background(), is_open=False))


def look(disks, shared=DISKS):
    assert not disks._reconcile({disk.wwid: disk for disk in shared}, (), disks.config(), ("n1", "n2", "n3"))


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
        third.on_report("n1", SimpleNamespace(addresses=(), kept_secrets=reported, volumes={}))
        look(third)
        wanted = plan.credentials(on("n3"), key, W, "n1"), plan.credentials(on("n3"), NEW_KEY, W, "n2")
        assert kernel.export.call_args.args[0].admitted == wanted


def test_a_target_that_was_recreated_between_two_looks_is_verified_again(kernel):
    third = node(kernel, "n3")
    for number, checks in ((1, 1), (1, 1), (2, 2)):
        kernel.exported.return_value = {W: intact(number=number)}
        look(third)
        assert kernel.remove_impostor.call_count == kernel.export.call_count == checks


@pytest.mark.parametrize(
    ("left", "rebuilt", "defect"),
    [
        ({}, True, "the target was missing"),
        ({W: plan.TargetState()}, True, "or disabled"),
        ({W: intact(mappings={})}, True, f"mapped LUN of {N2} was missing"),
        ({W: intact(mappings={N1: 3, N2: 0})}, True, f"{N2} was unlinked or read-only"),
        ({W: intact(mappings={N1: 1})}, False, f"mapped LUN of {N2} was missing"),
        ({W: intact(portals={plan.LOOPBACK})}, False, "the portal on 192.0.2.3 was missing"),
    ],
)
def test_a_partly_deleted_target_is_repaired_and_the_log_says_how(kernel, caplog, left, rebuilt, defect):
    caplog.set_level("INFO")
    kernel.exported.return_value = {W: intact()}
    look(third := node(kernel, "n3"))
    assert not caplog.messages
    kernel.exported.return_value, kernel.saved_registrants.return_value = left, {N1}
    look(third)
    changes = [name for name, *_ in kernel.method_calls if name in ("export", "remove_remains")]
    assert changes == ["export", *["remove_remains"] * rebuilt, "export"]
    [message] = caplog.messages
    assert W in message and defect in message and ("new backstore" if rebuilt else "added the missing") in message


def test_the_removal_of_a_target_with_the_wrong_device_is_logged(kernel, caplog):
    caplog.set_level("INFO")
    kernel.remove_impostor.return_value = True
    look(node(kernel, "n3"))
    assert "new backstore, because the backstore did not have the disk's device open" in caplog.text


def test_an_acl_that_another_tool_recreated_gets_its_secrets_again(kernel):
    look(third := node(kernel, "n3"))
    kernel.exported()[W] = intact(mappings={N1: 1, N2: 3})
    look(third)
    look(third)
    assert kernel.export.call_count == 2


@pytest.mark.parametrize("restarted", [False, True])
@pytest.mark.parametrize(("holder", "rebuilt"), [("n1", True), ("n2", False)])
def test_a_missing_acl_interrupts_the_others_only_if_it_had_a_registration(kernel, holder, rebuilt, restarted):
    look(third := node(kernel, "n3"))
    kernel.exported()[W] = intact(mappings={N2: 2})
    kernel.saved_registrants.return_value = {plan.initiator_of(on("n1"), holder)}
    look(node(kernel, "n3") if restarted else third)
    assert kernel.export.call_count == 2 and kernel.remove_remains.called == rebuilt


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
    server = node(kernel, "n1")
    look(server)
    kernel.device_of.return_value, kernel.locate.side_effect = "", [HaError("no device carries its label"), "/dev/sdx"]
    with pytest.raises(AssertionError, match="no device carries"):
        look(server)
    assert kernel.distrust_name.called and kernel.remove_impostor.call_count == 1
    look(server)
    assert kernel.remove_impostor.call_count == kernel.export.call_count == 2


def test_a_primary_without_a_leg_keeps_its_sessions_until_the_volume_has_left(kernel):
    shared = [replace(disk, node="n2") if disk.wwid == A else disk for disk in DISKS]
    primary, third = node(kernel, "n1", held := [SimpleNamespace(wwids=(A, B, W))]), node(kernel, "n3")
    look(primary, shared)
    assert not kernel.log_out.called
    held.clear()
    look(primary, shared)
    assert kernel.log_out.call_count == 3
    for holding, admitted in ((True, 2), (False, 1)):
        third.on_report("n1", SimpleNamespace(addresses=(), kept_secrets={}, volumes={"v1": Mock(holding=holding)}))
        look(third, shared)
        assert len(kernel.export.call_args.args[0].admitted) == admitted


@pytest.mark.parametrize(
    ("holds", "working", "replaced"), [(False, True, True), (True, True, False), (True, False, True)]
)
def test_a_session_follows_its_disk_unless_a_volume_still_works_through_it(kernel, holds, working, replaced):
    kernel.sessions()[B].address, kernel.sessions()[B].working = "203.0.113.2", working
    look(node(kernel, "n1", [SimpleNamespace(wwids=(A, B, W))] * holds))
    assert [call.args[0].wwid for call in kernel.log_in.call_args_list] == [B] * replaced


@pytest.mark.parametrize(
    ("network", "leg", "own", "expected"),
    [
        ("", True, "192.0.2.1", "heartbeats"),
        ("192.0.2.0/24", True, "192.0.2.1", "192.0.2.1"),
        ("", True, "192.0.2.9", "heartbeats"),
        ("192.0.2.0/24", True, "192.0.2.9", "192.0.2.9"),
        ("192.0.2.0/24", True, "203.0.113.1", "192.0.2.1"),
        ("198.51.100.0/24", False, "203.0.113.1", "heartbeats"),
    ],
)
def test_a_disk_follows_the_address_of_its_host_but_stays_in_its_network(network, leg, own, expected):
    disk = replace(DISKS[0], address="192.0.2.1", network=network, leg=leg)
    assert plan.present_address(disk, "heartbeats", [ip_interface(f"{own}/24")]) == expected


@pytest.mark.parametrize("change", ["connections", "exported", "generation", "key"])
def test_settled_disks_are_examined_again_only_after_a_change(kernel, monkeypatch, change):
    monkeypatch.setattr(service, "device_generation", kernel.generation)
    monkeypatch.setattr(service.LocalDisks, "_reconcile", reconcile := Mock(return_value={}))
    disks = node(kernel, "n1")
    disks.key, disks.rescan = kernel.key, Mock()

    def looks(count):
        for _ in range(count):
            asyncio.run(disks._look({disk.wwid: disk for disk in DISKS}, ()))
        return reconcile.call_count

    assert looks(5) == 2
    getattr(kernel, change).return_value = {}
    assert looks(1) == looks(5) == 3 and looks(service.THOROUGH_EVERY) == 4


def test_a_complete_leg_is_awaited_only_while_its_host_is_new_and_alive(kernel, monkeypatch):
    monkeypatch.setattr(service.LocalDisks, "known", lambda _: {disk.wwid: disk for disk in DISKS})
    monkeypatch.setattr(plan, "dead_nodes", lambda view, before: frozenset())
    disks = replace(node(kernel, "n2"), changed=Mock())

    def waits(host="alive", leg="complete", seen=(B, W)):
        disks.on_view(SimpleNamespace(nodes={"n1": SimpleNamespace(state=host)}))
        label = SimpleNamespace(wwids=(A, B, W), states=(leg, "complete", "witness"))
        context = SimpleNamespace(devices=seen, is_arriving=disks.is_arriving)
        return bool(LocalVolume._awaited_leg(SimpleNamespace(label=label, node=context)))

    assert [waits(), waits(leg="stale"), waits(seen=(A, B, W)), waits(host="overdue")] == [True, False, False, False]
    monkeypatch.setattr(service, "ARRIVAL_S", 0)
    assert not waits()


def test_a_rescan_that_outlasts_its_wait_does_not_keep_the_disks_unsettled(kernel, monkeypatch):
    monkeypatch.setattr(service, "device_generation", kernel.generation)
    monkeypatch.setattr(service.LocalDisks, "_reconcile", reconcile := Mock(return_value={}))
    disks = node(kernel, "n1")
    disks.rescan, disks._rescans[A] = Mock(), Future()
    for ends, expected in ((False, 5), (True, 6)):
        if ends:
            disks._rescans[A].set_result(None)
        for _ in range(5):
            asyncio.run(disks._look({disk.wwid: disk for disk in DISKS}, ()))
        assert reconcile.call_count == expected
