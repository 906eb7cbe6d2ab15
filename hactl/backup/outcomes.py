"""Stores the outcomes of a backup's steps in the volume, so that they follow it. It works on a full volume too.

The file `.hactl-KIND-steps` has two slots, which are overwritten in turn. It never needs another block, and a crash
spoils only the slot that was being written. If the volume was full before the file had its blocks, the modification
time of the empty file says which steps have failed. A spare copy on the primary covers a volume without a free inode.

Release 0.5.0 has only the markers. Either release may follow the other as the primary, so they are read each time.
"""

from __future__ import annotations

import json
import os
import zlib
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from fs.shared._atomic_file import write_atomic
from fs.shared.decode import structure
from hactl.backup import steps
from hactl.backup.destination import Copied
from hactl.backup.progress import RUN, SRV, BackupMarkers
from hactl.backup.settings import BackupSettings
from hactl.backup.steps import Outcome, Outcomes

STEPS = "-steps"
_UNFINISHED, _CHECKED = "-unfinished", "-checked"
"""These two are markers of release 0.5.0."""
_SLOT_BYTES = 16_384
_FLAGS = 5
_FLAGS_END_S = 1 << 30
"""A later modification time is a real one."""
_LOST = "the details could not be stored, because the volume was full"


@dataclass(frozen=True, slots=True)
class OutcomeStore:
    """Only a run writes while it lives, and otherwise only hactld. The methods wait for the disk, and raise OSError."""

    markers: BackupMarkers
    spare: Path
    epoch: int

    @classmethod
    def of(cls, volume: str, uuid: str, kind: str, epoch: int) -> OutcomeStore:
        return cls(BackupMarkers(SRV / volume, kind), RUN / "backups" / f"{uuid}.{kind}{STEPS}", epoch)

    def read(self, settings: BackupSettings) -> Outcomes:
        return self._current(self._in_volume(settings), settings)

    def change(self, settings: BackupSettings, change: Callable[[Outcomes], Outcomes]) -> Outcomes:
        """Also gives the volume what it could not take earlier."""
        stored = self._in_volume(settings)
        if (outcomes := change(self._current(stored, settings))) != stored:
            outcomes = replace(outcomes, serial=outcomes.serial + 1)
            self._write(outcomes)
        with suppress(OSError):  # A volume without a free inode must get its backup too.
            if self.markers.unix_s("") != outcomes.success_unix_s:
                self.markers.record_success(outcomes.success_unix_s)
        return outcomes

    def settle(self, settings: BackupSettings, now_unix_s: int, error: str | None = steps.KILLED) -> Outcomes:
        """No other run may be alive."""
        return self.change(settings, lambda outcomes: steps.abandoned(outcomes, self.epoch, error, now_unix_s))

    def forget(self) -> None:
        self.spare.unlink(missing_ok=True)
        self.markers.remove_all()

    def _current(self, stored: Outcomes | None, settings: BackupSettings) -> Outcomes:
        markers, found = self.markers, [stored]
        with suppress(FileNotFoundError):
            found.insert(0, _decoded(self.spare.read_bytes()))
        first = Outcomes(since_unix_s=settings.since_unix_s, check=Outcome(done_unix_s=markers.unix_s(_CHECKED) or 0))
        outcomes = steps.for_destination(_newest(found) or first, settings.since_unix_s)
        if (success_unix_s := markers.last_success_unix_s()) > outcomes.success_unix_s:
            outcomes = replace(outcomes, success_unix_s=success_unix_s)
            if success_unix_s >= settings.since_unix_s:
                outcomes = steps.copied(outcomes, markers.kind, Copied(), success_unix_s, success_unix_s)
        if markers.unix_s(_UNFINISHED) is not None:
            outcomes = replace(outcomes, copy=replace(outcomes.copy, owed=True))
        return outcomes

    def _in_volume(self, settings: BackupSettings) -> Outcomes | None:
        try:
            with open(self.markers.open(STEPS, os.O_RDONLY), "rb") as file:
                slots = [_decoded(file.read(_SLOT_BYTES)) for _ in range(2)]
        except FileNotFoundError:
            return None
        unix_s = self.markers.unix_s(STEPS) or 0
        if 0 < unix_s < _FLAGS_END_S:
            slots.append(_from_flags(unix_s, settings, self.markers.last_success_unix_s()))
        return _newest(slots)

    def _write(self, outcomes: Outcomes) -> None:
        text = json.dumps(asdict(outcomes), ensure_ascii=False)
        line = f"{zlib.crc32(text.encode()):08x} {text}"
        self.spare.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        write_atomic(self.spare, line, stable=False)
        with suppress(OSError):  # The spare has it.
            try:
                self._overwrite(line.encode().ljust(_SLOT_BYTES))
            except OSError:
                self.markers.set(STEPS, _flags(outcomes))
            for suffix in (_UNFINISHED, _CHECKED):
                self.markers.remove(suffix)

    def _overwrite(self, slot: bytes) -> None:
        with open(self.markers.open(STEPS, os.O_RDWR | os.O_CREAT), "r+b") as file:
            slots = [_decoded(file.read(_SLOT_BYTES)) for _ in range(2)]
            newest = _newest(slots)
            file.seek(_SLOT_BYTES if newest and newest is slots[0] else 0)
            file.write(slot if newest else slot * 2)
            file.flush()
            os.fsync(file)


def _newest(found: list[Outcomes | None]) -> Outcomes | None:
    """Returns the first of those that are equally new."""
    return max(filter(None, found), key=lambda outcomes: outcomes.serial, default=None)


def _decoded(slot: bytes) -> Outcomes | None:
    checksum, _, text = slot.rstrip().partition(b" ")
    return structure(Outcomes, json.loads(text)) if checksum == b"%08x" % zlib.crc32(text) else None


def _flags(outcomes: Outcomes) -> int:
    facts = outcomes.copy.error, outcomes.check.error, outcomes.prune.error, outcomes.damage, outcomes.unreadable_count
    return outcomes.serial << _FLAGS | sum(bool(fact) << bit for bit, fact in enumerate(facts))


def _from_flags(flags: int, settings: BackupSettings, success_unix_s: int) -> Outcomes:
    copy, check, prune, damage, lacking = (_LOST * (flags >> bit & 1) for bit in range(_FLAGS))
    return Outcomes(
        serial=flags >> _FLAGS,
        since_unix_s=settings.since_unix_s,
        success_unix_s=success_unix_s,
        copy=Outcome(done_unix_s=success_unix_s, owed=bool(copy), error=copy),
        check=Outcome(owed=bool(check), error=check),
        prune=Outcome(owed=bool(prune), error=prune),
        damage=damage,
        unreadable_count=1 if lacking else 0,
    )
