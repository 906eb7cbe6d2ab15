"""Brings the legs of a mirror back: Q4 and Q8 of `fencing/mirror/quorum.py`. It may wait for a write that is held."""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Mapping
from concurrent.futures import Future
from dataclasses import dataclass, field

from fencing.label import Label, MemberState
from fencing.mirror import members
from fencing.mirror.members import BLANK, COPYING, STALE
from fencing.mirror.quorum import MirrorHandle
from fs.mount._file_system import MirrorDevice
from fs.mount.mirror.model import ALL_CHUNKS, CLEAR_S, CopyProgress, LegCondition
from fs.mount.mirror.used import UsedBlocks
from hactl.volume.storage.mirror import differences, retries
from hactl.volume.storage.mirror.copies import CopyFailed, VerifiedCopy, window_bytes
from hactl.volume.storage.mirror.copy_turns import CopyTurns
from hactl.volume.storage.mirror.fill import Fill
from hactl.volume.storage.mirror.rescue import Rescue
from nodewatch._host import NOTICE

_log = logging.getLogger(__name__)

WORKING, SYNCED, FAILED, CUT = LegCondition
COVERED_S = CLEAR_S - 1
"""md may clear bits only while the label exposes every restore to a moment that is longer ago than this."""
WRONG_COPY = "it does not keep the data that is copied to it"


@dataclass(kw_only=True)
class LegReturns:
    """`disk` gives the device of a WWID, and `update` commits a changed label. One thread calls `step`."""

    handle: MirrorHandle
    device: MirrorDevice
    disk: Callable[[str], str]
    update: Callable[[Callable[[Label], Label]], Label]
    near: Callable[[Label], set[str]]
    """Returns the legs that this node prefers to read."""
    writes_ended: Callable[[str], bool]
    rescue: Rescue
    delays: retries.LegRetries
    copy_turns: CopyTurns
    unended_s: dict[str, float] = field(default_factory=dict)
    """Since when Q8 has kept a leg from being copied."""
    queued: frozenset[str] = frozenset()
    """The legs that wait only for their turn."""
    _copy: VerifiedCopy | None = None
    _awaited_seq: dict[str, int] = field(default_factory=dict)
    """A leg is attached once it has taken this label, which also shows that it was not restored."""
    _unpinned: set[str] = field(default_factory=set)
    _miscopied: set[str] = field(default_factory=set)
    _finding: dict[str, Future[UsedBlocks]] = field(default_factory=dict)
    """The used blocks, by the blank leg that waits for them. md has kept the mark of every write since the request."""
    _fills: dict[str, Fill] = field(default_factory=dict)
    """Each stays until its leg is attached."""

    @property
    def filling(self) -> set[str]:
        """The legs that get writes without being attached. Any thread may ask."""
        return {wwid for wwid, fill in self._fills.copy().items() if fill.is_writing}

    def step(self, label: Label) -> CopyProgress | None:
        """`label` is the committed one."""
        device, legs, now_s = self.device, self.device.legs(members.legs(label)), self.handle.ports.clock()
        copying = {wwid for wwid in members.having(label, COPYING) if legs.get(wwid) is WORKING}
        proven = {wwid for wwid, then_s in self.handle.proven_s.items() if now_s - then_s < COVERED_S}
        working = {wwid for wwid, condition in legs.items() if condition in (WORKING, SYNCED)}
        device.copier.keep_marks(not members.legs(label) <= working & proven)
        self._finding = {wwid: used for wwid, used in self._finding.items() if wwid in members.having(label, BLANK)}
        self._fills = {wwid: fill for wwid, fill in self._fills.items() if fill.is_writing or self._continues(fill)}
        self.queued = frozenset()
        self._clear_away(label, legs, copying)
        if working != legs.keys() or (copying and not self._copy):
            return None
        disks = {wwid: self.disk(wwid) for wwid in sorted(legs)}
        for wwid, disk in disks.items():
            device.pass_flushes(wwid, disk)
        device.copier.resize(len(members.legs(label)))
        sources = {wwid: disks[wwid] for wwid in differences.best_first(label) if wwid in legs}
        read = [*sources][:1] if copying else differences.legs_to_read(label, sources, self.near(label))
        device.copier.tune(label.copy_mb_s, {wwid: wwid not in read for wwid in legs})
        self.rescue.step(sources, copying=bool(copying), now_s=now_s)
        if self._copy:
            self._advance(self._copy, sources, label)
        else:
            device.copier.rest()
            device.merge_writes(label.volume)
        if device.data_bytes() >= label.data_bytes:
            self._bring_back(label, legs)
        elif not copying and device.idle() and device.copier.may_start():
            if skips_unused := bool(label.thin and device.skips_unused()):
                self.update(lambda label: members.noted(label, unequal_from=1))
            device.grow(disks, label.data_bytes, skips_unused=skips_unused)
        fills = (fill for wwid, fill in self._fills.items() if wwid not in self.handle.failing)
        return copy.progress(now_s) if (copy := self._copy or next(fills, None)) else None

    def _continues(self, fill: Fill) -> bool:
        label = self.handle.proposed
        is_blank = fill.wwid in members.staying(label, BLANK)
        return fill.is_valid(label) if is_blank else fill.is_done and fill.wwid in members.staying(label, COPYING)

    def _clear_away(self, label: Label, legs: Mapping[str, LegCondition], copying: set[str]) -> None:
        """A copy that this process has not followed from its start, or that has lost a target, cannot be verified. It
        starts again, with what the bitmaps and the label still name."""
        copier, cut = self.device.copier, sorted(wwid for wwid, condition in legs.items() if condition is CUT)
        if self._copy and self._copy.targets.keys() != copying:
            self._copy = None
        if copying and not self._copy:
            self.device.cut(sorted(copying))
        for wwid in cut:
            copier.detach(wwid)
        # A leg may return from a snapshot that is too young for its label to show that.
        self._unpinned = members.staying(label, STALE) & self._unpinned.union(cut)
        if self._unpinned and not copying and copier.may_start():
            copier.pin_marks()
            self._unpinned = set()

    def _advance(self, copy: VerifiedCopy, sources: Mapping[str, str], label: Label) -> None:
        try:
            copy.step(sources, window_bytes(label.copy_mb_s), self.handle.ports.clock())
        except CopyFailed as failure:
            self._copy, names = None, " and ".join(copy.targets)
            _log.log(NOTICE, "volume=%s mirror: the copy to %s starts again, because %s", label.volume, names, failure)
            if (wwid := failure.target or "") in self._miscopied:
                self.update(lambda label: retries.failed(label, wwid, WRONG_COPY, self.handle.ports.unix_s()))
            elif wwid:  # A sector of the source that was bad for a moment has the same effect.
                self._miscopied.add(wwid)
        else:
            if copy.is_verified and self.device.idle():
                for wwid in copy.targets:
                    self.device.copier.confirm(wwid)
                self._copy = None
                self._miscopied -= copy.targets.keys()

    def _bring_back(self, label: Label, attached: Collection[str]) -> None:
        if self._copy and self._copy.is_ending:  # Another leg would make it begin again.
            return
        handle, now_s = self.handle, self.handle.ports.clock()
        missing = members.staying(label, STALE, COPYING, BLANK) - handle.failing - set(attached)
        self._awaited_seq = {wwid: seq for wwid, seq in self._awaited_seq.items() if wwid in missing}
        self.unended_s = {wwid: since_s for wwid, since_s in self.unended_s.items() if wwid in missing}
        for wwid in self.delays.due(label, missing & handle.current, now_s):
            if wwid in self.filling:
                continue
            if wwid not in self._fills and not self.copy_turns.take(self, now_s, for_copy=True):
                self.queued = frozenset(() if self._copy else missing)
                if wwid in self.unended_s and self.writes_ended(wwid):  # The status would blame its host meanwhile.
                    del self.unended_s[wwid]
                return
            self.unended_s.setdefault(wwid, now_s)
            if not self.writes_ended(wwid):
                continue
            del self.unended_s[wwid]
            if self.device.copier.may_start() and self._announce(wwid, members.of(label)[wwid].state):
                self._attach(wwid)
                return
        if not (self._copy or self._awaited_seq or self._fills):
            self.copy_turns.end(self)

    def _announce(self, wwid: str, state: str) -> bool:
        """Returns whether the leg itself has a label that calls it `copying`. A slow leg gets it after the commit."""
        handle, ports = self.handle, self.handle.ports

        def is_due(label: Label, state: str) -> bool:
            same = wwid in members.staying(label, MemberState(state))
            return same and bool(self.delays.due(label, [wwid], ports.clock()))

        def copying(label: Label) -> Label:
            fill = self._fills.get(wwid) if state == BLANK else None
            if not is_due(label, state) or (fill and not fill.is_valid(label)):
                return label
            return differences.returning(label, wwid, ports.unix_s())

        if state != COPYING or wwid not in self._awaited_seq:
            if state == BLANK and not self._prepare_blank(wwid):
                return False
            self._awaited_seq[wwid] = self.update(copying).seq
        taken = handle.taken.get(wwid)
        return taken is not None and taken.label.seq >= self._awaited_seq[wwid] and is_due(handle.proposed, COPYING)

    def _prepare_blank(self, wwid: str) -> bool:
        """Returns True once md has marked all that the leg lacks. Without a pool that names the used blocks, that is
        everything. A fill waits for the copy to another leg, which restores the redundancy sooner."""
        label = self.handle.proposed
        if fill := self._fills.get(wwid):
            if fill.is_done:
                return True
            if not self._copy:
                sources = {source: self.disk(source) for source in differences.best_first(label)}
                fill.step(sources, self.disk(wwid), label.copy_mb_s)
            return False
        if (skips_unused := label.thin and self.device.skips_unused()) is None:
            return False
        if skips_unused:
            if wwid not in self._finding:
                self._finding[wwid] = self.device.find_used()
            if self._copy or not self._finding[wwid].done():
                return False
            try:
                used = self._finding.pop(wwid).result()
            except OSError as error:
                _log.warning("volume=%s mirror: unused blocks are copied too: %s", label.volume, error)
            else:
                self._fills[wwid] = Fill(wwid, self.handle, self.device, self.update, used)
                return False
        self.device.copier.mark(ALL_CHUNKS)
        return True

    def _attach(self, wwid: str) -> None:
        """md starts from the beginning for all targets, and so does the verification."""
        now_s, disk = self.handle.ports.clock(), self.disk(wwid)
        others, self._copy = self._copy.targets if self._copy else {}, None
        del self._awaited_seq[wwid]
        fill = self._fills.pop(wwid, None)
        self.delays.attached(wwid, now_s)
        self._copy = VerifiedCopy(
            device=self.device,
            rescue=self.rescue,
            marks=self.device.copier.attach(wwid, disk, self.handle.proposed.annex.unverified, fill is not None),
            targets={**others, wwid: disk},
            announce=lambda extents: self.update(lambda label: members.noted(label, unverified=extents)),
            began_s=fill.began_s if fill else now_s,
            filled_bytes=fill.total_bytes if fill else 0,
        )
