"""The snapshots of a served volume with the snapshot layer. One thread calls the methods, unless they say otherwise."""

from __future__ import annotations

import errno
import math
import struct
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path

from fs.errors import NotPossible, Tolerated
from fs.kernel import _device
from fs.model import VolumeSpec
from fs.mount._mount import SRV
from fs.mount._quotas import STEP_S
from fs.mount.durability._journal import Journal
from fs.mount.snapshots import PoolUsage, Snapshot, made_unix_s
from fs.mount.thin._mounts import MountedSnapshots
from fs.mount.thin.changes import DAY_S
from fs.mount.thin.protection import TAG, Reason, may_be_surplus, may_expire
from fs.mount.thin.schedule import SnapshotSchedule
from fs.mount.thin.space._guard import GUARDS, SpaceGuard
from fs.mount.thin.space.advice import REPAIR, Advice
from fs.mount.thin.space.rules import METADATA_REFUSE, METADATA_RESUME, frees, reserve_blocks
from fs.stack import Stack

_FITRIM, _TRIM_BYTES = 0xC0185879, 1 << 30
_FORECAST_DAYS_MAX, _CLIENTS_MAX = 999, 16


class ThinSnapshots(MountedSnapshots):
    """`synced` commits the file system, which leaves a freeze little to write, and returns its journal."""

    def __init__(self, spec: VolumeSpec, stack: Stack, run: Path, synced: Callable[[], Journal]) -> None:
        super().__init__(spec, stack, run)
        self._synced = synced
        self._most_free = 0
        """The most free blocks that the pool has had since the last trim."""
        self._least_unused = 0
        """The fewest bytes that the file system has had unused since then."""
        self._trim_began_s = 0.0
        self._schedule = SnapshotSchedule({})
        self._is_exhausted = self._must_expire = False

    @property
    def _guard(self) -> SpaceGuard:
        return GUARDS[self._pool.devices.storage]

    def follow(self, protect_days: int, schedule: SnapshotSchedule) -> bool:
        """Is called regularly after the grace period. Returns whether all writes are refused."""
        self._guard.reclaiming, self._pool.protect_days, self._schedule = False, protect_days, schedule
        if self._writes_fail():
            self._pool.note(lambda notes: replace(notes, changes=notes.changes.after_refusal(int(time.time()))))
        self._pool.update_protections()
        return self._guard.refusing

    def _writes_fail(self) -> bool:
        """It ends only when there is clearly room again, so that the status is steady."""
        guard, layout = self._guard, self._guard.space.layout
        least_bytes = reserve_blocks(layout) * layout.block_bytes // (2 if self._is_exhausted else 8)
        is_full = guard.is_short and guard.allowance.available < least_bytes
        self._is_exhausted = guard.is_squeezed or is_full
        return self._is_exhausted

    def needs_guard(self, *, is_shown: bool) -> bool:
        """See `Space.needs_guard`. The protection of a snapshot that is being read does not count, because it can end
        just before hactld falls silent. Does no I/O, so any thread may call it."""
        if (guard := GUARDS.get(self._stack.device)) is None:
            return False
        is_removable = any({Reason.READ, Reason.IN_USE}.issuperset(each) for each in guard.pool.protections.values())
        return guard.space.needs_guard(is_exposed=is_shown and is_removable)

    def watch_reads(self) -> None:
        """Must be called when the snapshots have been mounted and shown."""
        self._pool.watch_reads()

    def is_measured(self, since_s: float) -> bool:
        """Returns whether `listed` knows what each snapshot would have freed at that monotonic time."""
        return self._guard.has_counted_since(since_s)

    def listed(self) -> tuple[Snapshot, ...]:
        """All snapshots share the space that the file system does not use."""
        pool, usage, space = self._pool, self.usage(), self._guard.space
        used, size = (usage.used_bytes, usage.used_bytes + usage.free_bytes) if usage else (0, 0)
        reasons, catalog = pool.update_protections(), pool.catalog

        def frees_bytes(device: int) -> int | None:
            if space.sharing is None or device not in space.sharing.devices:
                return None
            return frees(space.sharing.data, [device], catalog.devices.values()) * catalog.layout.block_bytes

        return tuple(
            replace(
                pool.notes.describe(snapshot, reasons.get(snapshot.name, ())),
                size_bytes=size,
                used_percent=100 * used / max(size, 1),
                frees_bytes=frees_bytes(snapshot.device),
            )
            for snapshot in catalog.snapshots
        )

    def usage(self) -> PoolUsage | None:
        if not self.has_pool or (space := self._guard.look()) is None:
            return None
        allowance, advice = self._guard.allowance, self._advice()
        ahead = advice.forecast
        return PoolUsage(
            count=len(space.listed),
            used_bytes=space.held * space.layout.block_bytes if space.listed else 0,
            free_bytes=space.free * space.layout.block_bytes,
            evicted_unix_s=self._pool.catalog.evicted_unix_s or None,
            protected=len(space.listed) - len(space.unprotected),
            metadata_percent=space.state.metadata_percent,
            refuses_writes=self._guard.refusing,
            read_only_clients=tuple(sorted(self._guard.stopped))[:_CLIENTS_MAX],
            is_exhausted=advice.is_exhausted,
            problem=advice.problem(),
            warning=advice.warning(),
            history_warning=advice.history_warning(),
            step=advice.step(),
            history_days=_whole_days(ahead.history) if ahead else None,
            full_in_days=_whole_days(ahead.until_full) if ahead and ahead.until_full < _FORECAST_DAYS_MAX else None,
            files_bytes=allowance.size - allowance.unused if allowance.withheld else None,
        )

    def _advice(self) -> Advice:
        guard, allowance = self._guard, self._guard.allowance
        reasons = {reason for each in guard.pool.protections.values() for reason in each}
        is_routine = reasons <= {Reason.RECENT}  # Such protections end within a day.
        return Advice(
            volume=self._spec.name,
            catalog=guard.pool.catalog,
            notes=guard.pool.notes,
            space=guard.space,
            protections=guard.pool.protections,
            protect_days=guard.pool.protect_days,
            schedule_days=self._schedule.reach_s / DAY_S,
            unix_s=int(time.time()),
            refusing=guard.refusing,
            stopped=guard.stopped,
            is_exhausted=self._writes_fail(),
            is_short=guard.is_short and (not is_routine or allowance.available < allowance.size // 20),
        )

    def watch(self) -> tuple[int, str]:
        try:
            names = self._pool.catalog.devices
        except NotPossible as error:
            return 0, str(error)
        stuck = self._guard.error and f"a snapshot cannot be deleted ({self._guard.error}); {REPAIR}"
        damaged = f"the metadata of its snapshot pool is damaged; make a backup now, and {REPAIR}"
        damaged *= self._pool.notes.damaged
        troubles = (damaged, stuck, *(why for name, why in self._unmountable.items() if name in names))
        return made_unix_s([*names][-1]) if names else 0, next(filter(None, troubles), "")

    def make(self, name: str, keep: int, *, spare: bool = False) -> tuple[str, tuple[str, ...]]:
        """`keep` counts only the snapshots that a command has made."""
        new = self._make(made_unix_s(name), scheduled=False)
        older = [snapshot.name for snapshot in self._pool.catalog.snapshots if not snapshot.scheduled][: -max(keep, 1)]
        return new, self._pool.remove_if(older, partial(may_be_surplus, spare=spare))

    @property
    def _rests(self) -> bool:
        """A new snapshot would make even the journal need new blocks, and replace one from before the damage."""
        guard = self._guard
        return guard.is_squeezed or guard.space.state.metadata_percent >= METADATA_RESUME

    def is_due(self, unix_s: int) -> bool:
        return not self._rests and self._schedule.is_due(self._pool.catalog.scheduled_unix_s, unix_s)

    def make_scheduled(self, unix_s: int) -> None:
        self._make(unix_s, scheduled=True)
        self._must_expire = True

    def expire(self, unix_s: int) -> None:
        """Waits for the count that follows a new snapshot, because that may find a burst after one of the others."""
        if (self._must_expire or self._rests) and self._guard.is_measured:
            scheduled = (snapshot.name for snapshot in self._pool.catalog.snapshots if snapshot.scheduled)
            if expired := self._schedule.expired(scheduled, unix_s if self._rests else 0):
                self._pool.remove_if(expired, may_expire)
            self._must_expire = False

    def _make(self, unix_s: int, *, scheduled: bool) -> str:
        if self._guard.space.state.metadata_percent >= METADATA_REFUSE:
            raise NotPossible(self._spec.name, "the metadata of its snapshots is almost full", "remove some first")
        journal, space = self._synced(), self._guard.space
        has_room = space.state.free_blocks > 2 * reserve_blocks(space.layout) and not self._guard.is_tight
        zeroes = self._pool.devices.zeroes_new_blocks()
        with journal.left_out(zeroes=zeroes, has_room=has_room), self._true_modes():
            return self._pool.make(unix_s, scheduled=scheduled)

    def hold(self, name: str, tag: str, *, held: bool) -> None:
        if name not in self._pool.catalog.devices:
            raise self._unknown(name)
        if not TAG.fullmatch(tag):
            raise NotPossible(self._spec.name, f"{tag!r:.40} is not a tag", "use lowercase letters, digits and hyphens")
        self._pool.hold(name, tag, held=held)

    def _delete(self, names: tuple[str, ...]) -> None:
        """An administrator who names a snapshot overrules everything but a hold and a reader on the primary."""
        gone = self._pool.remove_if(names, lambda reasons: not {Reason.HELD, Reason.IN_USE} & set(reasons))
        for name in self._pool.catalog.devices.keys() & set(names) - set(gone):
            if tags := self._pool.notes.holds.get(self._pool.catalog.devices[name]):
                release = f"run `hactl volume snapshot release {self._spec.name} {name} --tag {tags[0]}` first"
                raise NotPossible(self._spec.name, f"snapshot {name} is held", f"{release}. Nothing was changed")
            raise NotPossible(self._spec.name, f"a backup is reading snapshot {name}", "wait until it has ended")

    def needs_trim(self) -> bool:
        """The blocks of deleted files must return to the pool before snapshots have to make room, or writes fail."""
        space, allowance = self._guard.space, self._guard.allowance
        self._most_free = max(self._most_free, space.state.free_blocks)
        self._least_unused = min(self._least_unused, allowance.unused)
        deleted_blocks = (allowance.unused - self._least_unused) // space.layout.block_bytes
        was_emptied = bool(allowance.withheld) and deleted_blocks > reserve_blocks(space.layout) // 4
        has_halved = space.state.free_blocks < self._most_free // 2
        return bool(space.listed) and (self._guard.wants_trim or was_emptied or has_halved)

    def trim(self, start: int) -> int | None:
        """Returns where to continue, or None at the end."""
        if not start:
            self._trim_began_s, self._least_unused = time.monotonic(), self._guard.allowance.unused
            self._synced().empty()  # The blocks of a deleted file are not free before the journal has been committed.
        layout, until_s = self._pool.catalog.layout, time.monotonic() + STEP_S
        for offset in range(start, layout.volume_blocks * layout.block_bytes, _TRIM_BYTES):
            if offset > start and time.monotonic() > until_s:
                return offset
            with Tolerated(errno.EINVAL):  # The file system ends earlier.
                _device.ioctl(
                    SRV / self._spec.name, _FITRIM, struct.pack("=3Q", offset, _TRIM_BYTES, layout.block_bytes)
                )
        self._most_free, self._guard.trimmed_s = 0, self._trim_began_s
        return None

    def refuse_growth(self, kept_percent: int | None = None) -> None:
        if kept_percent:
            raise NotPossible(self._spec.name, "its snapshots use its free space", "leave out --snapshot-space")


def _whole_days(days: float) -> int:
    return max(0, math.floor(min(days, _FORECAST_DAYS_MAX)))
