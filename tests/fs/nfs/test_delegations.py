"""The recall of delegations. A local lease stands in for one, since the kernel breaks both in the same way.

Real clients, and XFS, are in tests/lab/test_lock_owner.py.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import signal
from dataclasses import replace
from types import SimpleNamespace

import pytest

from fs.model import Mounted
from fs.mount._mount import MountPoint
from fs.nfs import _delegations, _inodes
from fs.nfs._delegations import Delegations
from fs.nfs.clients import parse_client

INFO = 'name: "Linux NFSv4.2 c1"\naddress: "10.77.1.21:700"\nstatus: confirmed\n'


def client(*inodes):
    lines = (f'- 0x01: {{ type: deleg, access: w, superblock: "08:02:{each}", filename: "a/b" }}\n' for each in inodes)
    return parse_client("3", INFO, "".join(lines))


@pytest.fixture
def mount(spec, tmp_path, monkeypatch):
    point = MountPoint(spec, tmp_path)
    point.path = tmp_path
    monkeypatch.setattr(point, "mounted", lambda: Mounted.OURS)
    with contextlib.suppress(PermissionError), point.open_root() as top:
        if (found := _inodes.open_inode(top, "ext4", tmp_path.stat().st_ino)) is not None:
            os.close(found)
            return point
    pytest.skip("opening by inode number needs root, and a temporary directory on ext4")


@pytest.fixture
def lease(tmp_path):
    """Returns a function that makes a file with a lease."""
    with contextlib.ExitStack() as stack:
        stack.callback(signal.signal, signal.SIGIO, signal.signal(signal.SIGIO, signal.SIG_IGN))

        def take(name, kind=fcntl.F_WRLCK):
            (tmp_path / name).write_text("data")
            file = stack.enter_context(open(tmp_path / name))
            fcntl.fcntl(file, fcntl.F_SETLEASE, kind)
            return file, os.fstat(file.fileno()).st_ino

        yield take


@pytest.fixture
def clock(monkeypatch):
    """Each sleep runs the next of `events`."""
    clock = SimpleNamespace(now_s=0.0, events=[], monotonic=lambda: clock.now_s)

    def sleep(seconds):
        clock.now_s += seconds
        if clock.events:
            clock.events.pop(0)()

    clock.sleep = sleep
    monkeypatch.setattr(_delegations, "time", clock)
    return clock


def test_only_delegations_with_a_file_are_read_from_the_states():
    states = (
        '- 0x01: { type: open, access: rw, deny: --, superblock: "08:02:11", filename: "a", owner: "x" }\n'
        '- 0x02: { type: deleg, access: r, superblock: "103:02:12", filename: "b" }\n'
        "- 0x03: { type: deleg, access: w, admin-revoked }\n"
        '- 0x04: { type: lock, superblock: "08:02:13", filename: "c", owner: "x" }\n'
        '- 0x05: { type: deleg, access: wa, superblock: "fd:00:8589934592", filename: "d" }\n'
    )
    assert parse_client("3", INFO, states).delegated == {12, 1 << 33}


@pytest.mark.parametrize("kind", [fcntl.F_RDLCK, fcntl.F_WRLCK])
def test_a_recall_breaks_the_lease_and_is_a_risk_until_the_holder_gives_it_up(mount, lease, tmp_path, kind):
    file, inode = lease("file", kind)
    before, delegations = os.stat(tmp_path / "file"), Delegations(mount)
    for _ in range(2):
        assert delegations.recall([client(inode)]) == {inode}
    assert fcntl.fcntl(file, fcntl.F_GETLEASE) == fcntl.F_UNLCK, "the holder was asked to give it up"
    assert "1 file delegated to c1 (10.77.1.21)" in delegations.risk
    file.close()
    assert (delegations.recall([client(inode)]), delegations.risk) == (set(), "")
    after = os.stat(tmp_path / "file")
    assert (after.st_size, after.st_mtime_ns, after.st_ctime_ns) == (4, before.st_mtime_ns, before.st_ctime_ns)


def test_directories_and_entries_forged_by_file_names_are_no_risk(mount, tmp_path):
    os.mkfifo(tmp_path / "fifo")
    forged = client(tmp_path.stat().st_ino, (tmp_path / "fifo").stat().st_ino, 0, (1 << 32) - 1, 10**19 - 1)
    assert Delegations(mount).recall([forged]) == set()


def test_a_delegation_that_cannot_be_checked_remains_a_risk(mount, monkeypatch):
    def fail(*_):
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr(_delegations, "open_inode", fail)
    assert Delegations(mount).recall([client(12)]) == {12}
    monkeypatch.setattr(mount, "mounted", lambda: Mounted.NO)
    assert Delegations(mount).recall([client(12)]) == {12}


def test_a_move_without_delegations_does_not_wait(mount, clock):
    assert (Delegations(mount).recall_and_wait(lambda: [client()], 5), clock.now_s) == ("", 0)


def test_a_move_also_waits_for_a_delegation_that_was_granted_during_the_wait(mount, lease, clock):
    (first, one), (second, two) = lease("first"), lease("second")
    lists = iter([[client(one)], [client(two)], []])
    clock.events = [first.close, lambda: None, second.close]
    assert Delegations(mount).recall_and_wait(lambda: next(lists), 5) == "recalled for 1 file"
    assert second.closed and clock.now_s < 1


def test_a_move_waits_a_limited_time_and_names_the_clients_that_kept_delegations(mount, lease, clock):
    clients = [replace(client(lease(f"file{each}")[1]), name=f"c{each}".encode()) for each in range(5)]
    note = Delegations(mount).recall_and_wait(lambda: clients, 5)
    assert note.startswith("NOT ALL RETURNED, so locks may be lost: 5 files delegated to c0 (10.77.1.21), c1")
    assert note.endswith(" and 2 more") and clock.now_s == pytest.approx(5, abs=0.1)
