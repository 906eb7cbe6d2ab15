"""A session that works is kept. Its disk is rescanned after a reconnection, or if the kernel has lost its size."""

from types import SimpleNamespace

import pytest

from hactl.background import Background, JobOwner
from hactl.config.local_disks import WWID_PREFIX
from hactl.local_disks import _initiator, plan, service
from hactl.volume.storage import _iscsid

WWID = WWID_PREFIX + "a" * 20


@pytest.fixture
def rescans(tmp_path, monkeypatch):
    """Returns a function that shows hactld the session in this state, and counts the resulting rescans."""
    unused = dict.fromkeys(("config", "key", "directives", "backing", "changed", "rescan"))
    disks = service.LocalDisks(**unused, jobs=JobOwner(Background(), is_open=False))
    login = SimpleNamespace(wwid=WWID, address="192.0.2.1", credentials=SimpleNamespace(secret="secret"))
    monkeypatch.setattr(_initiator, "SESSIONS", tmp_path)

    def look(state="LOGGED_IN", size="2097152", port=40000):
        files = {"targetname": plan.target_of(WWID), "state": state, "password": "secret", "password_in": "other"}
        files |= {"device/connection7:0/iscsi_connection/connection7:0/local_port": port}
        files |= {"device/target1:0:0/1:0:0:0/block/sdb/size": size} if size else {}
        for name, text in files.items():
            (path := tmp_path / "session7" / name).parent.mkdir(parents=True, exist_ok=True)
            path.write_text(f"{text}\n")
        commands = []
        monkeypatch.setattr(_initiator, "run_tool", commands.append)
        disks._connect(login, _initiator.sessions()[WWID])
        assert all(command == ["iscsiadm", "--mode", "session", "--sid", "7", "--rescan"] for command in commands)
        return len(commands)

    return look


@pytest.mark.parametrize(("state", "size", "count"), [("LOGGED_IN", "0", 1), ("LOGGED_IN", None, 1), ("FREE", "0", 0)])
def test_a_disk_without_capacity_is_rescanned_when_its_session_works(rescans, state, size, count):
    assert [rescans(state, size), rescans(state, size)] == [count, count]


def test_each_connection_is_rescanned_once(rescans):
    assert [rescans(port=port) for port in (40000, 40000, 40001, 40001)] == [1, 0, 1, 0]


@pytest.mark.parametrize("is_listed", [True, False])
def test_all_processes_are_searched_for_iscsid_only_outside_its_unit(tmp_path, monkeypatch, is_listed):
    searched = []
    monkeypatch.setattr(_iscsid, "ISCSID_PROCESSES", tmp_path / "cgroup.procs")
    monkeypatch.setattr(_iscsid.os, "listdir", lambda path: searched.append(path) or ["7", "831"])
    monkeypatch.setattr(_iscsid, "_iscsids_among", lambda pids: [831] * ("831" in pids))
    _iscsid.ISCSID_PROCESSES.write_text("831\n" if is_listed else "5\n")
    assert (_iscsid._iscsid_pids(), searched) == ([831], [] if is_listed else ["/proc"])
