"""Carries out the rules of `rules.py` for one active pool.

A write to a full pool waits, and so does every thread that uses the file system. The *evictor* therefore is a periodic
job that never does, and no lock that it needs is held while the file system is used. A second job limits the file
system. A thread exists only while the metadata is being read.
"""

from __future__ import annotations

import logging
import math
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from fs.kernel.threads._periodic import JOBS
from fs.mount.snapshots import made_unix_s
from fs.mount.thin._pool import ThinPool
from fs.mount.thin.catalog import Catalog, PoolState
from fs.mount.thin.changes import HOUR_S, Counted
from fs.mount.thin.protection import ADAPTIVE
from fs.mount.thin.space import _allowance
from fs.mount.thin.space._allowance import Allowance
from fs.mount.thin.space._metadata import ReaderFailed
from fs.mount.thin.space.blame import Blame
from fs.mount.thin.space.rules import Sharing, Space, lost_after, reserve_blocks

_log = logging.getLogger(__name__)

POLL_S, _HURRIED_POLL_S = 0.25, 0.025
_BLAME_EVERY_S, _OVERWRITTEN_S = 2.0, 60.0
_TIGHT_S = 600.0
"""A pool counts as tight for that long after its cache made it so, because writing through empties the cache."""
_PAGE_BYTES = 4096
GUARDS: dict[str, SpaceGuard] = {}
"""The guards of the active pools, by their storage."""
_CHECK_EVERY_S, _PROTECTIONS_S = 86400, 2.0
_COUNT_EVERY_S, _COUNT_SHARE = 5.0, 10
"""Counts are repeated no sooner than this, and take at most a tenth of the time."""
_FULL_S, _FULL_UNEXPLAINED_S = 1.0, 30.0
"""A pool is given up after it has been full for this long. Without protected snapshots, that means leaked blocks."""
_GIVE_UP_S = 3.0
"""A failed pool keeps its waiting writes for this long. The volume has usually begun to leave by then."""


@dataclass(frozen=True, slots=True)
class Served:
    """The volume that is, or will be, mounted on a pool."""

    path: Path
    refuse_writes: Callable[[bool, frozenset[str]], None] = lambda everyone, clients: None
    """Returns when nfsd accepts no further write of everyone, or of the clients with these addresses."""
    written: Callable[[], Mapping[str, int]] = dict
    """Returns the bytes that each client has written."""
    limit_requests: Callable[[int | None], None] = lambda size_bytes: None
    """Limits how much nfsd accepts at a time."""
    write_through: Callable[[bool], None] = lambda wanted: None
    """Makes each write wait for the disk, or ends that."""
    cut_off: Callable[[], None] = lambda: None
    """Returns when no reply can reach a client any more, or raises OSError."""


class SpaceGuard:
    def __init__(self, pool: ThinPool, served: Served | None = None) -> None:
        self.pool, self.served = pool, served
        self.space = Space(layout=pool.catalog.layout, state=PoolState(), held=0)
        self.allowance = Allowance()
        self.refusing = False
        self.stopped = frozenset[str]()
        """The clients that can only read, because they use up the space."""
        self.is_squeezed = False
        """No snapshot may go, and clients that overwrite much are stopped."""
        self.is_tight = self.is_overfull = False
        self.reclaiming = True
        """The volume's grace period may still be running."""
        self.trimmed_s = -math.inf
        """When the last complete trim began."""
        self.error = ""
        """Why the last attempt to remove a snapshot has failed."""
        self._severity, self._low_s = 0, -math.inf
        """A trim and a count must begin after this moment, at which the shortage last got worse."""
        self._full_s = self._failed_s = math.inf
        """Since when the pool has been so."""
        self._sharing: Sharing | None = None
        self._counted_s = self._count_again_s = -math.inf
        self._uncountable = self._suspect = False
        self._reading: threading.Thread | None = None
        self._failing: set[str] = set()
        self._protections_s, self._free_blocks = -math.inf, 0
        self._blame, self._blamed, self._blaming = Blame(), self.space, threading.Lock()
        self._blamed_s = self._overwritten_s = -math.inf
        self._hurried_until_s = self._tight_until_s = -math.inf
        self._applied: tuple[Served, bool] | None = None

    def start(self) -> None:
        """Must be called BEFORE the file system is written, because even its journal replay needs new blocks."""
        self.pool.start()
        self._suspect = self.pool.notes.damaged
        GUARDS[self.pool.devices.storage] = self
        for name, step in (("evict", self.keep_room), ("limit", self._limit_writers)):
            JOBS.start(f"{name}-{self.pool.devices.volume}", partial(self._attempt, name, step), POLL_S)

    def stop(self) -> None:
        self.pool.ending.set()
        for name in ("limit", "evict"):  # The first may need the second in order to end.
            JOBS.stop(f"{name}-{self.pool.devices.volume}")
        GUARDS.pop(self.pool.devices.storage, None)
        self.pool.stop()

    def _attempt(self, name: str, step: Callable[[], None]) -> float:
        try:
            step()
            self._failing.discard(name)
        except OSError as error:
            if name not in self._failing and not self.pool.ending.is_set():
                _log.error("volume=%s cannot manage the space of its snapshots: %s", self.pool.devices.volume, error)
            self._failing.add(name)
        return _HURRIED_POLL_S if name == "evict" and time.monotonic() < self._hurried_until_s else POLL_S

    @property
    def wants_trim(self) -> bool:
        return bool(self._severity) and self.trimmed_s < self._low_s

    def look(self, *, commit: bool = False) -> Space | None:
        """Returns None while a device is being reloaded. Any thread may call it."""
        pool, catalog = self.pool, self.pool.catalog
        if (state := pool.devices.state(commit=commit)) is None:
            return None
        if not state.works:
            pool.failed = True
        own = pool.devices.volume_blocks(catalog.layout)  # It is unknown during a freeze, which may need space.
        ballast, *cushions = fillers = pool.fillers
        self.space = Space(
            layout=catalog.layout,
            state=state,
            held=self.space.held if own is None else max(0, state.used_blocks - own - sum(fillers)),
            own=self.space.own if own is None else own,
            ballast=ballast,
            cushions=tuple(cushions),
            live=catalog.live,
            listed=tuple(catalog.devices.values()),
            unprotected=tuple(device for name, device in catalog.devices.items() if pool.protections.get(name) == ()),
            sharing=self._sharing,
            root_blocks=self.allowance.for_root // catalog.layout.block_bytes,
        )
        return self.space

    def keep_room(self) -> None:
        """One step of the evictor."""
        pool, now_s = self.pool, time.monotonic()
        if pool.failed:
            self._failed_s = min(self._failed_s, now_s)
            if now_s - self._failed_s >= _GIVE_UP_S and (pool.devices.state() or PoolState()).is_full:
                if self.served:  # A step that waits for the pool, as after a restart of hactld, leaves the gate open.
                    self.served.cut_off()
                pool.release_waiting_writes()
            return
        self._delete(pool.delete_unlisted)
        space = self.look()
        if space and space.is_low:  # A commit alone may free enough blocks.
            if now_s - self._protections_s > _PROTECTIONS_S:
                self._protections_s = now_s
                pool.update_protections()
            space = self.look(commit=True)
        if space is None or pool.failed:
            return
        self._assign_blame()
        severity = space.is_low + space.is_urgent + space.state.is_full
        if severity > self._severity:
            self._low_s = now_s
        self._severity, self._full_s = severity, min(self._full_s, now_s) if space.state.is_full else math.inf
        if any(pool.fillers) and not space.protects:
            self._drop_last_filler()
        elif space.is_low:
            self._relieve(space, now_s)
        else:
            self._refuse(False)
            self._read_if_due(space)

    def _assign_blame(self) -> None:
        """Both jobs call it after they have looked. A deletion also makes snapshots hold more, but needs no blocks."""
        with self._blaming:
            space, before, now_s = self.space, self._blamed, time.monotonic()
            used = max(0, min(space.held - before.held, before.free - space.free))
            is_jitter = 0 < before.held - space.held < space.reserve // 16  # The kernel has no atomic reading.
            self._blamed = replace(space, held=before.held) if is_jitter else space
            if self.served and (self.is_tight or space.is_low) and (used or now_s - self._blamed_s >= _BLAME_EVERY_S):
                self._blame, self._blamed_s = self._blame.after(self.served.written(), used, space.reserve), now_s
            if used > space.reserve // 256 and self._blame.culprits(space.reserve // 8):
                self._overwritten_s = now_s
            if self.is_tight and 8 * used > space.state.free_blocks:
                self._hurried_until_s = now_s + 2 * POLL_S

    def _drop_last_filler(self) -> None:
        place = max(place for place, blocks in enumerate(self.pool.fillers) if blocks)
        self._delete(partial(self.pool.drop_filler, place))

    def _relieve(self, space: Space, now_s: float) -> None:
        counted = space.is_counted or self._counted_s >= self._low_s
        victims = space.unprotected[:1] if self._uncountable and counted else space.victims(counted=counted)
        if not counted and self.pool.protect_days == ADAPTIVE:  # The count may find a burst that protects them.
            victims = ()
        if space.state.metadata_snapshot is not None and (victims or (counted and space.state.is_full)):
            self.pool.metadata.cancel()  # It keeps blocks from becoming free.
        elif victims:
            if space.is_urgent or self.refusing or not self.wants_trim:
                self._delete(partial(self.pool.evict, victims))
                self._low_s = time.monotonic()
        elif not counted:
            self._read(self._count)
        else:
            self._refuse_if_needed(space)
            has_spare = any(space.cushions) or (space.ballast and not self.allowance.size)  # It is being mounted.
            if space.state.is_full and has_spare and (self.refusing or self.stopped):
                self._drop_last_filler()
                self._full_s = math.inf
            elif now_s - self._full_s >= (_FULL_S if self.refusing else _FULL_UNEXPLAINED_S):
                _log.error("volume=%s its snapshot pool is full, and no snapshot may go", self.pool.devices.volume)
                if not self.refusing:
                    self.pool.note(lambda notes: replace(notes, damaged=True))
                self.is_overfull = self.pool.failed = True
            elif not space.is_counted and now_s >= self._count_again_s:
                self._low_s = now_s
            elif not space.state.is_full:
                self._read_if_due(space)

    def _refuse_if_needed(self, space: Space) -> None:
        """No snapshot can be removed."""
        is_blocked = space.protects or bool(self.error) or self.pool.notes.damaged
        is_squeezed = is_blocked and space.must_stop_writers(stopping=self.is_squeezed)
        # A new primary may have seen only the last few blocks go.
        least = space.reserve // (64 if space.state.is_full and not self.stopped else 8)
        stopped = self.stopped | self._blame.culprits(least) if is_squeezed else frozenset[str]()
        is_unexplained = space.state.is_full and not stopped
        refuse = is_unexplained or space.must_refuse(refusing=self.refusing, reclaiming=self.reclaiming)
        self._refuse(is_blocked and refuse, stopped, is_squeezed=is_squeezed)

    def _refuse_if_certain(self, space: Space) -> None:
        """Other threads than the evictor decide only what needs no count. An earlier primary may have refused writes
        and used up the cushions, and then none must be accepted meanwhile."""
        was_refusing = bool(self.pool.notes.changes.refusals) and not any(space.cushions)
        if (space.is_counted or was_refusing) and not space.victims(counted=True):
            self._refuse_if_needed(space)

    def _refuse(self, refuse: bool, stopped: frozenset[str] = frozenset(), *, is_squeezed: bool = False) -> None:
        volume = self.pool.devices.volume
        if refuse != self.refusing or (self.stopped and not stopped and not refuse):
            news = "are refused, because its snapshots need the space" if refuse else "are accepted again"
            _log.warning("volume=%s writes %s", volume, news)
        for client in sorted(stopped - self.stopped):
            _log.warning("volume=%s client=%s can only read, because its writes use up the space", volume, client)
        self.refusing, self.stopped, self.is_squeezed = refuse, stopped, refuse or is_squeezed
        if self.served:
            self.served.refuse_writes(refuse, stopped)

    def _delete(self, action: Callable[[], None]) -> None:
        """A deletion that damaged metadata keeps from succeeding must not stop the other steps."""
        try:
            action()
            self.error = ""
        except OSError as error:
            self._suspect |= not self.error
            self.error = str(error)

    def _read_if_due(self, space: Space) -> None:
        """A count does not wait for its share of the time while the status needs it for its advice."""
        is_awaited = self.is_squeezed and space.is_outdated and not self._uncountable
        due_s = self._counted_s + _COUNT_EVERY_S if is_awaited else self._count_again_s
        if self.reclaiming or time.monotonic() < due_s:
            return
        is_new = not set(space.listed) <= set(self._sharing.devices if self._sharing else ())
        is_unchecked = self._suspect or abs(time.time() - self.pool.notes.checked_unix_s) >= _CHECK_EVERY_S
        if is_unchecked and not is_awaited:
            self._read(self._check)
        elif is_new or self._is_outdated(space):
            self._read(self._count)

    def _is_outdated(self, space: Space) -> bool:
        if space.listed and time.monotonic() - self._counted_s >= HOUR_S and space.uncounted:
            return True
        return (self.is_short or self.is_squeezed or (space.protects and not space.is_counted)) and space.is_outdated

    @property
    def is_measured(self) -> bool:
        """Returns whether the change before the newest snapshot is known, as far as it can be."""
        newest = tuple(self.pool.catalog.devices.values())[-1:]
        return self._uncountable or not newest or self.pool.notes.changes.open_device in newest

    @property
    def is_short(self) -> bool:
        """Returns whether protected snapshots are the reason why little space is available."""
        found, space = self.allowance, self.space
        holds_much = space.protects and space.held > reserve_blocks(space.layout) // 4
        return holds_much and bool(found.withheld) and found.available < found.size // 8

    def _read(self, read: Callable[[], object]) -> None:
        """A count displaces a check, because writes may be waiting for its result."""

        def attempt() -> None:
            began_s = time.monotonic()
            try:
                read()
            except OSError as error:
                _log.info("volume=%s %s", self.pool.devices.volume, error)
            self._count_again_s = time.monotonic() + max(_COUNT_EVERY_S, (time.monotonic() - began_s) * _COUNT_SHARE)

        name = f"{read.__name__.strip('_')}-{self.pool.devices.volume}"
        if self._reading is None or not self._reading.is_alive():
            self._reading = threading.Thread(target=attempt, name=name, daemon=True)
            self._reading.start()
        elif self._reading.name != name and self.space.is_urgent:
            self.pool.metadata.cancel()

    def has_counted_since(self, moment_s: float) -> bool:
        """Starts a count if not. Any thread may call it."""
        if self._counted_s < moment_s:
            self._read(self._count)
        return self._counted_s >= moment_s

    def _count(self) -> None:
        """It may take minutes. If it cannot be done, the oldest snapshots are removed first."""
        began_s, catalog = time.monotonic(), self.pool.catalog
        try:
            sharing = self.pool.metadata.count(catalog)
            self._note_changes(catalog, sharing)
        except OSError as error:
            if not self.pool.metadata.was_cancelled:
                self._suspect |= isinstance(error, ReaderFailed) and not self._uncountable
                self._uncountable, self._counted_s = True, began_s
            raise
        self._sharing, self._uncountable, self._counted_s = sharing, False, began_s

    def _note_changes(self, catalog: Catalog, sharing: Sharing) -> None:
        """A burst must be stored BEFORE the count is used to remove a snapshot."""
        lost, own, now_s = lost_after(sharing.data, sharing.devices), self.space.own, int(time.time())
        counted = [Counted(device, made_unix_s(name), lost[device]) for name, device in catalog.devices.items()]
        self.pool.note(lambda notes: replace(notes, changes=notes.changes.after_count(counted, own, now_s)))
        self.pool.update_protections()

    def _check(self) -> None:
        try:
            self.pool.metadata.check()
            damaged = self.pool.notes.damaged and self.space.is_urgent  # This check does not see leaked blocks.
        except ReaderFailed:
            damaged = True
        self.pool.note(lambda notes: replace(notes, checked_unix_s=int(time.time()), damaged=damaged))
        self._suspect = False

    def limit_now(self) -> None:
        """A failure must not keep the volume from being served, and the jobs try again."""
        with suppress(OSError):
            if space := self.look():  # An earlier hactld may have left a limit.
                self._limit()
                self._refuse_if_certain(space)

    def _limit(self) -> None:
        """Gives the file system its allowance, and keeps writes out of its cache while they might not fit."""
        space, device, now_s = self.space, self.pool.devices.path("volume"), time.monotonic()
        if self.served is None or not device or self.pool.failed:
            return
        size, unwritten = space.layout.block_bytes, _allowance.unwritten_bytes(device) if space.protects else 0

        def withheld(unused_bytes: int) -> int:
            is_overwritten = self.is_squeezed or now_s - self._overwritten_s < _OVERWRITTEN_S
            return space.withheld(unused_bytes // size, unwritten // size, is_overwritten=is_overwritten) * size

        is_tight = space.is_tight(0, was_tight=self.is_tight)
        if not is_tight and space.is_tight(unwritten // _PAGE_BYTES, was_tight=False):
            self._tight_until_s = now_s + _TIGHT_S
        is_tight = is_tight or (space.protects and now_s < self._tight_until_s)
        if is_tight != self.is_tight:
            news = "go straight to the disk, because little space is left" if is_tight else "are cached again"
            _log.info("volume=%s writes %s", self.pool.devices.volume, news)
        self.is_tight = is_tight
        self.allowance = _allowance.limit(self.served.path, device, self.pool.catalog.fstype, withheld) or Allowance()
        if self.allowance.size and self._applied != (self.served, is_tight):
            self.served.limit_requests(space.in_flight_bytes if is_tight else None)
            self.served.write_through(is_tight)
            self._applied = self.served, is_tight

    def _notice_readers(self) -> None:
        """A copy out of a snapshot protects it. The limit must then apply before the copy has filled the cache."""
        space, device = self.space, self.pool.devices.path("volume")
        free = space.state.free_blocks - _allowance.unwritten_bytes(device) // space.layout.block_bytes
        before, self._free_blocks = self._free_blocks, free
        if free < min(before, 8 * reserve_blocks(space.layout)):
            self.pool.update_protections()
            self.look()

    def _limit_writers(self) -> None:
        if self.space.listed and not self.space.protects:
            self._notice_readers()
        if not (self.space.protects or self.allowance.withheld or self.is_tight) or (space := self.look()) is None:
            return
        self._assign_blame()
        self._limit()
        if not self.reclaiming:
            self.grow_fillers(space)

    def grow_fillers(self, space: Space) -> None:
        """Each call makes one of them. A small gain is not worth the writes."""
        for place, blocks in enumerate(self.pool.fillers):
            if 8 * blocks < 7 * space.wanted_filler and space.wanted_filler - blocks < space.state.free_blocks:
                self.pool.grow_filler(place, space.wanted_filler)
                return
