"""The import of the client records that release e040837 kept on the file system, where clients can change them."""

from __future__ import annotations

import contextlib
import os
import shutil
import sqlite3
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

import pytest

from fs._service import VolumeService
from fs.adoption import _legacy_records
from fs.kernel.record import Room
from fs.model import VolumeSpec
from fs.mount import _mount
from fs.nfs import _nfsd, _server
from fs.nfs.tracking.recorded import NOBODY, Recorded
from fs.peers import Seen, TcpPeer

ROOM_BYTES = 1920 << 10
TABLE = '"rec-0000000000000003"'
PEERS = '{"version": 1, "peers": [["10.77.1.21", 840]]}'
ONLY_A = Recorded(done={b"a": b""})


@pytest.fixture
def service(spec: VolumeSpec, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> VolumeService:
    monkeypatch.setattr(_mount, "SRV", tmp_path / "srv")
    monkeypatch.setattr(_nfsd, "RUN", tmp_path / "run")
    monkeypatch.setattr(_server, "RUN", tmp_path / "run")
    (tmp_path / "sda1").write_bytes(bytes(ROOM_BYTES))
    return VolumeService(replace(spec, name="v1", room=Room((str(tmp_path / "sda1"),), 0, ROOM_BYTES)))


@pytest.fixture
def database(tmp_path: Path) -> Path:
    path = tmp_path / "srv/v1/.ha/nfsdcld/main.sqlite"
    path.parent.mkdir(parents=True)
    (path.parents[1] / "peers.json").write_text(PEERS)
    return path


def execute(database: Path, script: str) -> None:
    with contextlib.closing(sqlite3.connect(database)) as connection:
        connection.executescript(script)


def fill(database: Path, clients: Mapping[int, Sequence[bytes]], recovery: int = 0) -> None:
    """Writes the tables of nfsdcld 2.6 (utils/nfsdcld/sqlite.c), with 3 as the current epoch."""
    with contextlib.closing(sqlite3.connect(database)) as connection, connection:
        connection.execute("CREATE TABLE grace (current INTEGER, recovery INTEGER)")
        connection.execute("INSERT INTO grace VALUES (3, ?)", (recovery,))
        for epoch, names in clients.items():
            connection.execute(f'CREATE TABLE "rec-{epoch:016x}" (id BLOB PRIMARY KEY, princhash BLOB)')
            connection.executemany(f'INSERT INTO "rec-{epoch:016x}" (id) VALUES (?)', [(name,) for name in names])


def test_clients_and_peers_are_imported_and_the_source_is_unchanged(service: VolumeService, database: Path) -> None:
    fill(database, {3: [b"a", b"\xff" * 1024]})
    execute(database, f"UPDATE {TABLE} SET princhash = zeroblob(32) WHERE id = x'61'")
    source = database.read_bytes()
    for _ in range(2):
        assert service.import_legacy_records() == "moved off the file system"
        assert service.nfs.tracker.read() == Recorded(done={b"a": bytes(32), b"\xff" * 1024: b""})
        assert service.address._peers == service.address.peer_file.load().peers == {TcpPeer("10.77.1.21", 840)}
    assert (os.listdir(database.parent), database.read_bytes()) == ([database.name], source)


def test_clients_that_had_not_reclaimed_yet_may_still_do_so(service: VolumeService, database: Path) -> None:
    fill(database, {2: [b"a", b"b"], 3: [b"a"]}, recovery=2)
    service.import_legacy_records()
    assert service.nfs.tracker.read() == Recorded(done={b"a": b"", b"b": b""})


def test_a_client_that_is_only_in_the_write_ahead_log_is_imported(service: VolumeService, database: Path) -> None:
    fill(database, {3: []})
    with contextlib.closing(sqlite3.connect(database)) as nfsdcld:
        nfsdcld.executescript(f"PRAGMA journal_mode = WAL; INSERT INTO {TABLE} (id) VALUES (x'61')")
        assert Path(f"{database}-wal").stat().st_size
        service.import_legacy_records()
    assert service.nfs.tracker.read() == ONLY_A


def test_an_interrupted_transaction_is_rolled_back(service: VolumeService, database: Path) -> None:
    fill(database, {3: [b"%0500d" % number for number in range(200)]})
    committed = database.read_bytes()
    with contextlib.closing(sqlite3.connect(database)) as nfsdcld:
        nfsdcld.executescript(f"PRAGMA cache_size = 1; BEGIN; DELETE FROM {TABLE} WHERE id > x'00'")
        assert database.read_bytes() != committed
        service.import_legacy_records()
    recorded = service.nfs.tracker.read()
    assert recorded is not None and len(recorded.done) == 200


def test_a_new_volume_gets_an_empty_record_without_a_warning(
    service: VolumeService, caplog: pytest.LogCaptureFixture
) -> None:
    assert service.import_legacy_records() == "nothing to import"
    assert (service.nfs.tracker.read(), caplog.text) == (NOBODY, "")


def test_a_database_that_nfsdcld_never_used_has_no_clients(service: VolumeService, database: Path) -> None:
    database.touch()
    assert service.import_legacy_records() == "moved off the file system"
    assert service.nfs.tracker.read() == NOBODY


def test_an_import_after_the_removal_keeps_the_record(service: VolumeService, database: Path) -> None:
    """A crash can leave one copy of the label, or one LUN of a set, that does not know of the import."""
    fill(database, {3: [b"a"]})
    service.import_legacy_records()
    service.legacy_records.remove_source()
    assert service.import_legacy_records() == "nothing to import"
    assert service.nfs.tracker.read() == ONLY_A


def test_a_disk_that_does_not_answer_fails_the_import(service: VolumeService, database: Path, tmp_path: Path) -> None:
    fill(database, {3: [b"a"]})
    (tmp_path / "sda1").unlink()
    with pytest.raises(FileNotFoundError):
        service.import_legacy_records()


def test_clients_that_do_not_fit_are_counted(service: VolumeService, database: Path) -> None:
    fill(database, {3: [b"%01000d" % number for number in range(1000)]})
    note = service.import_legacy_records()
    recorded = service.nfs.tracker.read()
    assert recorded is not None and len(recorded.done) > 300
    assert f"{1000 - len(recorded.done)} of 1000 clients do not fit" in note
    service.nfs.tracker.write(Recorded(done=recorded.done, before=recorded.done))  # All of them can reclaim.


def link(path: Path) -> None:
    path.symlink_to(path.rename(path.with_name("elsewhere")))


def fifo(path: Path) -> None:
    path.unlink()
    os.mkfifo(path)


def directory(path: Path) -> None:
    path.unlink()
    path.mkdir()


Damage = Callable[[Path], object]
FILE_DAMAGE: dict[str, Damage] = {
    "link": link,
    "fifo": fifo,
    "directory": directory,
    "garbage": lambda path: path.write_bytes(b"not a database " * 100),
    "ten gigabytes": lambda path: os.truncate(path, 10 << 30),
}
ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT max(i) AS current, 0 AS recovery FROM n"
DATABASE_DAMAGE: dict[str, Damage] = {
    **FILE_DAMAGE,
    "linked parent": lambda path: link(path.parent),
    "super-journal": lambda path: Path(f"{path}-journal").write_bytes(b"..." + bytes.fromhex("d9d505f920a163d7")),
    "endless view": lambda path: execute(path, f"DROP TABLE grace; CREATE VIEW grace AS {ENDLESS}"),
    "no epoch": lambda path: execute(path, "DELETE FROM grace"),
    "text as epoch": lambda path: execute(path, "UPDATE grace SET current = 'x'"),
    "number as name": lambda path: execute(path, f"UPDATE {TABLE} SET id = 1000000000000"),
    "long name": lambda path: execute(path, f"UPDATE {TABLE} SET id = zeroblob(1025)"),
    "huge name": lambda path: execute(path, f"UPDATE {TABLE} SET id = zeroblob(100000)"),
    "long hash": lambda path: execute(path, f"UPDATE {TABLE} SET princhash = zeroblob(33)"),
}


@pytest.mark.parametrize("damage", DATABASE_DAMAGE)
def test_an_unusable_database_is_reported_and_nobody_may_reclaim(
    service: VolumeService, database: Path, caplog: pytest.LogCaptureFixture, damage: str
) -> None:
    service.nfs.tracker.write(Recorded(done={b"stale": b""}))
    fill(database, {3: [b"a"]})
    DATABASE_DAMAGE[damage](database)
    assert service.import_legacy_records().startswith("NOT ALL IMPORTED: clients cannot reclaim their locks")
    assert service.nfs.tracker.read() == NOBODY
    assert "cannot reclaim their locks" in caplog.text


@pytest.mark.parametrize("damage", FILE_DAMAGE)
def test_an_unusable_list_of_peers_costs_no_lock(service: VolumeService, database: Path, damage: str) -> None:
    fill(database, {3: [b"a"]})
    FILE_DAMAGE[damage](database.parents[1] / "peers.json")
    assert service.import_legacy_records() == "moved off the file system"
    assert (service.nfs.tracker.read(), service.address.peer_file.load()) == (ONLY_A, Seen())


def test_the_removal_follows_no_link_and_is_bounded(database: Path, tmp_path: Path) -> None:
    legacy, outside = database.parents[1], tmp_path / "etc"
    outside.mkdir()
    (outside / "cluster.key").touch()
    database.touch()
    (legacy / "link").symlink_to(outside)
    _legacy_records.remove(legacy.parent)
    assert not legacy.exists()

    legacy.mkdir()
    for number in range(100):
        (legacy / str(number)).touch()
    _legacy_records.remove(legacy.parent)
    assert len(os.listdir(legacy)) > 50

    shutil.rmtree(legacy)
    legacy.symlink_to(outside)
    _legacy_records.remove(legacy.parent)
    assert os.listdir(outside) == ["cluster.key"]
