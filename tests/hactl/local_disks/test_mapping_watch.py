"""The reaction to a deleted mapping, and the state of a target, with real inotify on a copy of LIO's directories."""

import errno
import queue
from unittest.mock import Mock

import pytest

from hactl.local_disks import _mapping_watch, _target, plan

from .test_plan import W

UNRESERVED, RESERVED = "No SPC-3 Reservation holder\n", "SPC-3 Reservation: iSCSI Initiator: first\n"


@pytest.fixture
def group(tmp_path, monkeypatch):
    monkeypatch.setattr(_target, "TARGETS", tmp_path)
    group, store = tmp_path / plan.target_of(W) / "tpgt_1", tmp_path / "store"
    for directory in (store / "pr", group / "lun/lun_0", group / "np/[2001:db8::3]:9749"):
        directory.mkdir(parents=True)
    (store / "pr/res_holder").write_text(UNRESERVED)
    (group / "enable").write_text("1\n")
    (group / "lun/lun_0/link").symlink_to(store)
    for initiator in ("first", "second"):
        (mapping := group / "acls" / initiator / "lun_0").mkdir(parents=True)
        (mapping / "link").symlink_to(group / "lun/lun_0")
        (mapping / "write_protect").write_text("0\n")
    return group


@pytest.fixture
def handled(monkeypatch):
    """Receives each mapping whose deletion the thread has handled."""
    handled, protect = queue.Queue(), _mapping_watch.protect_if_unreserved

    def report(mapping):
        try:
            protect(mapping)
        finally:
            handled.put(mapping.parent.name)

    monkeypatch.setattr(_mapping_watch, "protect_if_unreserved", report)
    return handled


def watching(group):
    watch = _mapping_watch.MappingWatch()
    for mapping in group.glob("acls/*/lun_0"):
        watch.add(mapping)
    return watch


def usable():
    return {initiator for initiator, number in _target.exported()[W].mappings.items() if number}


@pytest.mark.parametrize(("holder", "enable", "flag"), [(UNRESERVED, 1, 1), (RESERVED, 1, 0), (UNRESERVED, 0, 0)])
def test_the_others_lose_write_access_if_a_deletion_leaves_an_open_disk(group, handled, holder, enable, flag):
    watching(group)
    (group / "lun/lun_0/link/pr/res_holder").write_text(holder)
    (group / "enable").write_text(f"{enable}\n")
    (group / "acls/first/lun_0/link").unlink()
    assert handled.get(timeout=30) == "first"
    assert (group / "acls/second/lun_0/write_protect").read_text() == f"{flag}\n"


def test_a_deletion_by_hactld_itself_is_ignored(group, handled):
    watching(group).forget(group / "acls/first")
    for initiator in ("first", "second"):
        (group / "acls" / initiator / "lun_0/link").unlink()
    assert handled.get(timeout=30) == "second"


def test_the_thread_survives_an_error(group, handled, caplog):
    watching(group)
    (group / "enable").write_bytes(b"\xff")
    for initiator in ("first", "second"):
        (group / "acls" / initiator / "lun_0/link").unlink()
        assert handled.get(timeout=30) == initiator
    assert "cannot protect the disk" in caplog.text


def test_a_host_without_inotify_instances_gets_a_warning(group, monkeypatch, caplog):
    monkeypatch.setattr(_mapping_watch, "inotify_init", Mock(side_effect=OSError(errno.EMFILE, "Too many open files")))
    watching(group)
    assert "cannot watch" in caplog.text


def test_a_mapping_is_usable_only_if_it_is_writable_and_leads_to_the_backstore(group):
    assert usable() == {"first", "second"} and _target.exported()[W].portals == {"[2001:db8::3]"}
    (group / "acls/first/lun_0/write_protect").write_text("1\n")
    assert usable() == {"second"}
    (group / "lun/lun_0/link").unlink()
    assert usable() == set()
