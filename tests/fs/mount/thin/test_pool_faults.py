"""The shipped pool and evictor on a model of dm-thin. Any write can fail or be the last one, with or without effect."""

import errno
import itertools
import json
import random
import time
from collections import Counter
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import pytest

from fs.errors import FsError
from fs.mount.thin import _devices, _pool
from fs.mount.thin._snapshots import ThinSnapshots
from fs.mount.thin.catalog import BALLAST, REMOVE, RESTORE, Catalog, PoolState, marker
from fs.mount.thin.layout import PoolLayout, length
from fs.mount.thin.protection import NOTES_OFFSET
from fs.mount.thin.space import _guard
from fs.mount.thin.space.rules import Sharing, frees

LAYOUT = PoolLayout.new(1 << 30)
PARTS, PART_BLOCKS = 100, 128
"""The file system has so many parts, and a client overwrites one at a time."""
HEAD = marker(LAYOUT).ljust(4096, b"\0")


class PowerLoss(BaseException):
    pass


class Stored:
    def __init__(self, disk, content=None):
        self.disk, self.content = disk, content

    def fits(self, content):
        return True

    def read(self):
        if self.content is None:
            raise OSError(errno.ENODATA, "no copy is intact")
        return self.content

    def write(self, content):
        with self.disk.fallible():
            self.content = content


class Disk:
    """It is the records, the pool's devices and its metadata at once. A thin device is a tuple of block numbers."""

    volume, storage = "v1", "disk"
    load_metadata = load_pool = load_volume = drop_snapshots = settle_superblock = Mock(return_value=False)
    replace_volume = release = zeroes_new_blocks = Mock()
    was_cancelled = False

    def __init__(self, monkeypatch, draw, risk=0.0):
        self.draw, self.risk, self.numbers, self.undeletable = draw, risk, itertools.count(PARTS), set()
        self.thin, self.during_freeze, self.head = {0: tuple(range(PARTS))}, lambda: None, HEAD
        self.catalog, self.notes = Stored(self, Catalog(layout=LAYOUT, fstype="xfs").encode()), Stored(self)
        monkeypatch.setattr(_pool, "read_direct", lambda *_: self.head)
        monkeypatch.setattr(_pool, "write_direct", lambda _, __, head: setattr(self, "head", head))
        monkeypatch.setattr(_pool, "_record_at", lambda _, at, __: self.notes if at == NOTES_OFFSET else self.catalog)
        monkeypatch.setattr(_pool, "MetadataReader", lambda _: self)
        monkeypatch.setattr(_guard.SpaceGuard, "_read", lambda _, read: read())

    @contextmanager
    def fallible(self):
        self.maybe_fail()
        yield
        self.maybe_fail()

    def maybe_fail(self):
        if self.draw.random() < self.risk:
            raise self.draw.choice((PowerLoss(), OSError(errno.EIO, "fenced")))

    def send(self, message):
        verb, device, *origin = message.split()
        with self.fallible():
            if verb == "create_snap":
                assert int(device) not in self.thin
                self.thin[int(device)] = self.thin[int(origin[0])]
            elif verb == "create_thin":
                self.thin.setdefault(int(device), ())
            elif int(device) in self.undeletable:
                raise OSError(errno.EILSEQ, "a checksum is wrong")
            elif self.thin.pop(int(device), None) is None:
                raise OSError(errno.ENODATA, "no such device")

    def fill(self, layout, device, blocks, cancelled):
        with self.fallible():
            self.thin[device] = (-1,)

    @contextmanager
    def frozen(self):
        yield
        self.during_freeze()

    def state(self, commit=False):
        used = len(set().union(*self.thin.values())) * PART_BLOCKS
        free = length(LAYOUT.data) - used
        return PoolState(works=True, is_full=free < PART_BLOCKS, used_blocks=used, free_blocks=free)

    def volume_blocks(self, layout):
        return PARTS * PART_BLOCKS

    def count(self, catalog):
        listed, groups = tuple(catalog.devices.values()), Counter()
        for block in set().union(*(self.thin[device] for device in listed)) - set(self.thin[catalog.live]):
            groups[frozenset(device for device in listed if block in self.thin[device])] += PART_BLOCKS
        return Sharing(devices=listed, data=groups, metadata={})

    def take(self, orders=(), days=0):
        while True:
            with suppress(PowerLoss, OSError):
                pool = _pool.ThinPool.find(self)
                pool.protect_days = days
                pool.activate(orders)
                pool.carry_out(orders)
                pool.update_protections()
                guard = _guard.SpaceGuard(pool)
                guard.reclaiming, guard._count_again_s, self.during_freeze = False, float("inf"), guard.keep_room
                return pool, guard

    def overwrite(self, guard, parts):
        """Returns whether all writes were accepted. The evictor gets its turns after each."""
        for part in parts:
            for _ in range(8):  # Dropping the ballast, counting and removing each take a turn.
                guard.keep_room()
            if guard.pool.failed:
                raise OSError(errno.EIO, "the pool has failed")
            if guard.refusing or self.state().is_full:
                return False
            blocks = self.thin[live := guard.pool.catalog.live]
            self.thin[live] = (*blocks[:part], next(self.numbers), *blocks[part + 1 :])
        return True


@pytest.mark.parametrize("seed", range(100))
def test_no_protected_snapshot_is_lost_each_keeps_its_contents_and_no_space_leaks(seed, monkeypatch):
    disk = Disk(monkeypatch, draw := random.Random(seed), risk=0.02)
    days = draw.choice((0, 0, 7))
    (pool, guard), orders, known, held = disk.take(days=days), (), {}, set()
    for now in range(2**32, 2**32 + 60):
        name = draw.choice([*known] or [""])
        actions = ("make", "make", "write", "write", "hold", "release", "ballast", "delete", RESTORE, REMOVE)
        action = draw.choice(actions) if name else "make"
        held -= {name} if action in ("delete", "release", REMOVE) else set()
        promised, before = {*known} if days else {*held}, disk.thin[pool.catalog.live]
        promised -= {name} if action in ("delete", REMOVE) else set()
        try:
            if action == "make":
                pool.make(now, scheduled=False)
            elif action == "write":
                accepted = disk.overwrite(guard, draw.sample(range(PARTS), draw.choice((1, 9, 60))))
                assert accepted or guard.space.protects or guard.error
                assert accepted or not frees(disk.count(pool.catalog).data, guard.space.unprotected, guard.space.listed)
            elif action in ("hold", "release"):
                pool.hold(name, "admin", held=action == "hold")
                held |= {name} if action == "hold" else set()
            elif action == "ballast":
                pool.grow_filler(0, PART_BLOCKS)
            elif action == "delete":
                pool.remove([name])
            else:
                pool, guard = disk.take(orders := pool.catalog.with_order(orders, action, name), days)
        except OSError:
            with suppress(PowerLoss, OSError):  # The evictor runs before the failure is noticed.
                guard.keep_room()
            if pool.failed or disk.catalog.content != pool.catalog.encode():
                pool, guard = disk.take(orders, days)
        except PowerLoss:
            pool, guard = disk.take(orders, days)
        listed = {name: disk.thin[device] for name, device in pool.catalog.devices.items()}
        assert listed == {name: known.get(name, before) for name in listed} and promised <= listed.keys()
        assert action == "write" or disk.thin[pool.catalog.live] == (known[name] if action == RESTORE else before)
        known = listed
    disk.risk = 0
    pool.drop_filler(0)
    assert disk.thin.keys() == {pool.catalog.live, *pool.catalog.devices.values()}


@pytest.fixture
def disk(monkeypatch):
    return Disk(monkeypatch, random.Random(0))


def test_snapshots_that_free_almost_nothing_stay_when_the_newest_has_the_space(disk):
    pool, guard = disk.take()
    older = [pool.make(now, scheduled=True) for now in range(36)]
    disk.thin = dict.fromkeys(disk.thin, ()) | {0: disk.thin[0]}
    pool.make(99, scheduled=True)
    assert disk.overwrite(guard, range(PARTS)) and list(pool.catalog.devices) == older


def test_snapshots_that_share_their_old_blocks_go_together(disk):
    pool, guard = disk.take()
    for now in range(3):
        pool.make(now, scheduled=True)
    assert disk.overwrite(guard, range(PARTS)) and not pool.catalog.snapshots and pool.catalog.evicted_unix_s


def test_writes_are_refused_before_the_pool_is_full_and_resume_after_a_release(disk):
    pool, guard = disk.take()
    pool.hold(name := pool.make(1, scheduled=False), "admin", held=True)
    assert not disk.overwrite(guard, range(PARTS)) and guard.refusing and not disk.state().is_full
    pool.hold(name, "admin", held=False)
    assert disk.overwrite(guard, range(PARTS))


def test_a_snapshot_that_cannot_be_deleted_is_reported_and_does_not_hold_writes_for_ever(disk):
    pool, guard = disk.take()
    disk.undeletable = {pool.catalog.devices[name] for name in [pool.make(1, scheduled=False)]}
    assert not disk.overwrite(guard, range(PARTS))
    assert guard.refusing and "checksum" in guard.error


def test_leaked_blocks_end_with_a_report_and_refused_writes(disk, monkeypatch):
    monkeypatch.setattr(_guard, "_FULL_UNEXPLAINED_S", 0)
    pool, guard = disk.take()
    disk.thin["leaked"] = tuple(range(-26, 0))
    guard.keep_room()
    assert pool.failed
    pool, guard = disk.take()
    disk.thin["leaked"] = tuple(range(-25, 0))
    assert not disk.overwrite(guard, [0]) and guard.refusing and pool.notes.damaged


def test_the_writes_that_wait_for_a_failed_pool_fail_only_after_the_clients_were_cut_off(disk, monkeypatch):
    monkeypatch.setattr(_guard, "_GIVE_UP_S", 0)
    pool, guard = disk.take()
    guard.served = _guard.Served(Path("/srv/v1"), cut_off=Mock(side_effect=[OSError("the gate is open"), None]))
    disk.thin["leaked"], disk.fail_writes, pool.failed = tuple(range(-26, 0)), Mock(), True
    with pytest.raises(OSError, match="the gate is open"):
        guard.keep_room()
    assert not disk.fail_writes.called
    guard.keep_room()
    assert disk.fail_writes.called


def test_only_a_lasting_protection_lets_clients_use_snapshots_without_hactld(disk, monkeypatch):
    pool, guard = disk.take()
    monkeypatch.setitem(_guard.GUARDS, "disk", guard)
    needs_guard = partial(ThinSnapshots.needs_guard, Mock(_stack=Mock(device="disk")))
    name = pool.make(1, scheduled=False)
    guard.look()
    assert needs_guard(is_shown=True) and not needs_guard(is_shown=False)
    pool.note(lambda notes: notes.reading([pool.catalog.devices[name]], int(time.time())))
    assert pool.update_protections()[name] and needs_guard(is_shown=True)
    pool.hold(name, "admin", held=True)
    assert not needs_guard(is_shown=True)


def test_a_move_does_not_wait_until_a_filler_is_written(disk, monkeypatch, tmp_path):
    pool, guard = disk.take()
    (thin := tmp_path / "thin").touch()
    devices, write = _devices.PoolDevices("v1", "uuid", "storage"), _devices.os.pwrite
    monkeypatch.setattr(devices, "_load", lambda *_: thin)
    monkeypatch.setattr(disk, "fill", devices.fill)
    monkeypatch.setattr(_devices, "_dm", Mock(status=lambda name: None))
    monkeypatch.setattr(pool, "stop", Mock())  # The real stop first waits for the job.
    monkeypatch.setattr(_devices.os, "pwrite", lambda *arguments: (write(*arguments), guard.stop()))
    with pytest.raises(OSError, match="being stopped"):
        pool.grow_filler(0, PART_BLOCKS)
    assert thin.stat().st_size == 4096 and pool.fillers[0] == 0


def test_the_next_primary_of_a_full_pool_deletes_the_ballast_while_the_journal_is_replayed(disk):
    pool, _ = disk.take()
    pool.hold(pool.make(1, scheduled=False), "admin", held=True)
    pool.grow_filler(0, PART_BLOCKS)
    disk.take()[1].keep_room()
    assert BALLAST in disk.thin
    disk.thin[0] = tuple(range(length(LAYOUT.data) // PART_BLOCKS - 1))
    pool, guard = disk.take()
    guard.keep_room()
    assert BALLAST not in disk.thin and not pool.failed


def test_a_lost_marker_is_restored_from_the_notes_and_otherwise_nothing_gets_the_storage(disk):
    disk.head = bytes(4096)
    with pytest.raises(FsError, match="neither a snapshot pool nor a file system"):
        _pool.ThinPool.find(disk)
    disk.head = HEAD
    disk.take()
    disk.head = bytes(4096)
    disk.take()
    assert disk.head == HEAD


def test_the_next_primary_knows_which_snapshots_were_entered_unless_an_older_release_has_served(monkeypatch):
    def entered():
        pool, _ = disk.take()
        return [pool.notes.may_be_entered(device) for device in pool.catalog.devices.values()]

    disk = Disk(monkeypatch, random.Random(0))
    pool, _ = disk.take()
    first, _ = (pool.catalog.devices[name] for name in [pool.make(2**32 + n, scheduled=False) for n in range(2)])
    pool.note(lambda notes: notes.entering(first))
    assert entered() == [True, False]
    known = {name: value for name, value in json.loads(disk.notes.content).items() if "entered" not in name}
    disk.notes.content = json.dumps(known).encode()
    disk.take()[0].make(2**32 + 2, scheduled=False)
    assert entered() == [True, True, False]
