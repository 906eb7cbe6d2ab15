"""A volume of 1 GiB for weeks: the shipped pool, guard, schedule and advice on a model of dm-thin and its clients."""

import random
from collections import Counter
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import MagicMock, Mock

from fs.mount.thin import _pool, _snapshots
from fs.mount.thin.catalog import PoolState
from fs.mount.thin.layout import length
from fs.mount.thin.protection import ADAPTIVE
from fs.mount.thin.schedule import DEFAULT, SnapshotSchedule
from fs.mount.thin.space import _allowance, _guard
from fs.mount.thin.space.rules import Sharing
from tests.fs.mount.thin.test_pool_faults import LAYOUT, Disk

MIB, MIB_BLOCKS, HOUR, DAY, NEW_YEAR = 1 << 20, 16, 3600, 86400, 1798761600
SIZE_MIB, POOL_MIB = LAYOUT.volume_blocks // MIB_BLOCKS, length(LAYOUT.data) // MIB_BLOCKS
ROOT_MIB = SIZE_MIB // 20


class FineDisk(Disk):
    """A thin device maps the number of each file, which has 1 MiB, to the number of its contents."""

    def __init__(self, monkeypatch):
        super().__init__(monkeypatch, random.Random(0))
        self.thin, self.users, self.live, self.has_waiting = {0: {}}, Counter(), 0, False

    def send(self, message):
        verb, device, *origin = message.split()
        if verb == "delete":
            self.users -= Counter(self.thin.pop(int(device), {}).values())
        elif int(device) not in self.thin:
            self.thin[int(device)] = dict(self.thin[int(origin[0])]) if origin else {}
            self.users.update(self.thin[int(device)].values())

    def put(self, device, file, contents):
        if (old := self.thin[device].pop(file, None)) is not None:
            self.users[old] -= 1
            if not self.users[old]:
                del self.users[old]
        if contents is not None:
            self.thin[device][file], self.users[contents] = contents, 1
        assert len(self.users) <= POOL_MIB

    def fill(self, layout, device, blocks, cancelled):
        for file in range(len(self.thin[device]), blocks.stop // MIB_BLOCKS):
            self.put(device, file, next(self.numbers))

    def path(self, part):
        return part

    def check(self):
        pass

    def state(self, commit=False):
        free = (POOL_MIB - len(self.users)) * MIB_BLOCKS
        used = POOL_MIB * MIB_BLOCKS - free
        return PoolState(works=True, is_full=self.has_waiting and not free, used_blocks=used, free_blocks=free)

    def volume_blocks(self, layout):
        return len(self.thin[self.live]) * MIB_BLOCKS

    def count(self, catalog):
        owners, live = {}, set(self.thin[catalog.live].values())
        for device in (listed := tuple(catalog.devices.values())):
            for contents in set(self.thin[device].values()) - live:
                owners.setdefault(contents, []).append(device)
        groups = Counter(map(frozenset, owners.values()))
        return Sharing(devices=listed, data={group: n * MIB_BLOCKS for group, n in groups.items()}, metadata={})


class Volume:
    def __init__(self, monkeypatch, percent, *, days=ADAPTIVE, schedule=DEFAULT):
        self.disk, self.days, self.schedule = FineDisk(monkeypatch), days, SnapshotSchedule.parse(schedule)
        self.now, self.written, self.failed_writes = float(NEW_YEAR), Counter(), Counter()
        clock = SimpleNamespace(time=lambda: self.now, monotonic=lambda: self.now)
        for module in (_pool, _guard, _snapshots):
            monkeypatch.setattr(module, "time", clock)
        monkeypatch.setattr(_allowance, "limit", self._limit)
        monkeypatch.setattr(_allowance, "unwritten_bytes", lambda _: 0)
        self._monkeypatch = monkeypatch
        for file in range(SIZE_MIB * percent // 100):
            self.disk.put(0, file, next(self.disk.numbers))
        self.fail_over()
        self.tend()

    @property
    def files(self):
        return self.disk.thin[self.disk.live]

    def _limit(self, path, device, fstype, withheld):
        unused = (SIZE_MIB - len(self.files)) * MIB
        kept = min(unused, withheld(unused))
        self._files_max = SIZE_MIB - ROOT_MIB - kept // MIB
        return _allowance.Allowance(
            SIZE_MIB * MIB, unused, kept, max(0, unused - kept - ROOT_MIB * MIB), ROOT_MIB * MIB
        )

    def fail_over(self):
        """Only what is on the disk survives. The grace period lasts until `tend`."""
        self.pool = _pool.ThinPool.find(self.disk)
        self.pool.protect_days, self.written, self.refused = self.days, Counter(), (False, frozenset())
        self.pool.activate()
        self.pool.update_protections()
        served = _guard.Served(
            Path("/srv/v1"),
            refuse_writes=lambda *refused: setattr(self, "refused", refused),
            written=lambda: dict(self.written),
            limit_requests=lambda size: setattr(self, "_in_flight_mib", size // MIB if size else 256),
        )
        self.guard = _guard.SpaceGuard(self.pool, served)
        self._monkeypatch.setitem(_pool.ACTIVE, "disk", self.pool)
        self._monkeypatch.setitem(_guard.GUARDS, "disk", self.guard)
        spec = SimpleNamespace(name="v1")
        self.snapshots = _snapshots.ThinSnapshots(spec, Mock(device="disk"), Path("/nonexistent"), MagicMock())
        self.snapshots._true_modes = nullcontext
        self.guard.limit_now()

    def poll(self, times=1):
        for _ in range(times):
            self.now += _guard.POLL_S
            self.guard.trimmed_s = self.now  # The model's deletions reach the pool at once.
            self.guard.keep_room()
            self.guard._limit_writers()
            assert not self.pool.failed, "the volume would fail over"

    def tend(self):
        self.snapshots.follow(self.days, self.schedule)
        if self.snapshots.is_due(int(self.now)):
            self.snapshots.make_scheduled(int(self.now))
        self.now += 5
        self.poll(4)
        self.snapshots.expire(int(self.now))

    def next_hour(self):
        self.snapshots.follow(self.days, self.schedule)
        self.now = (self.now // HOUR + 1) * HOUR
        self.tend()

    def write(self, files, client="c1", speed=8):
        """Returns whether all writes succeeded. The guard gets a turn after `speed` MiB, and when writes wait.

        nfsd has accepted further requests by then, which are carried out even if the client is stopped."""
        accepted = 0
        for number, file in enumerate(files, start=1):
            if not (self.refused[0] or client in self.refused[1]):
                accepted = self._in_flight_mib
            if not accepted or (file not in self.files and len(self.files) >= self._files_max):
                self.failed_writes[client] += 1
                self.poll(2)
                return False
            accepted -= 1
            while len(self.disk.users) == POOL_MIB and self.disk.users[self.files.get(file)] != 1:
                self.disk.has_waiting = True
                self.poll()
            self.disk.has_waiting = False
            self.disk.put(self.disk.live, file, next(self.disk.numbers))
            self.written[client] += MIB
            self.poll(number % speed == 0)
        self.poll()
        return True

    def delete(self, files):
        for file in list(files):
            self.disk.put(self.disk.live, file, None)
        self.poll()

    def newest(self):
        """Returns the name and the files of the newest snapshot."""
        name, device = list(self.pool.catalog.devices.items())[-1]
        return name, dict(self.disk.thin[device])

    def has(self, name, files):
        return name in self.pool.catalog.devices and self.disk.thin[self.pool.catalog.devices[name]] == files
