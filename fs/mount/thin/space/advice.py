"""What the status says about the space of a pool, and the one step that helps. Pure."""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property

from fs.mount.snapshots import made_unix_s
from fs.mount.thin.catalog import Catalog
from fs.mount.thin.changes import BURST_S, DAY_S
from fs.mount.thin.protection import ADAPTIVE, Notes, Reason
from fs.mount.thin.space import rules
from fs.mount.thin.space.forecast import SpaceForecast, forecast
from fs.mount.thin.space.rules import Space, reserve_blocks

REPAIR = "see docs/manual/snapshots.md#a-damaged-pool"
_NAMED_CLIENTS, _NOTICE_DAYS = 3, 1.25


@dataclass(frozen=True, kw_only=True)
class Advice:
    """At most one of `problem`, `warning` and `history_warning` has a text, and `step` belongs to it."""

    volume: str
    catalog: Catalog
    notes: Notes
    space: Space
    protections: Mapping[str, Collection[Reason]]
    protect_days: int
    schedule_days: float
    """How far back the schedule is meant to reach."""
    unix_s: int
    refusing: bool = False
    stopped: Collection[str] = ()
    is_exhausted: bool = False
    is_short: bool = False
    """Protected snapshots leave little space."""

    @cached_property
    def forecast(self) -> SpaceForecast | None:
        ages = {name: (self.unix_s - made_unix_s(name)) / DAY_S for name in self.catalog.devices}
        lasting = {Reason.HELD: math.inf, Reason.BURST: BURST_S / DAY_S, Reason.AGE: self._wanted_days}
        pinned = (lasting.get(why, 0) - ages[name] for name in ages for why in self.protections.get(name, ()))
        reach = max(ages.values(), default=0)
        return forecast(self.space, self.notes.changes, self.unix_s, reach=reach, pinned=max(pinned, default=0))

    @property
    def _wanted_days(self) -> float:
        return min(self.protect_days, self.schedule_days or math.inf)

    @property
    def _lacks_metadata(self) -> bool:
        return self.space.state.metadata_percent >= (rules.METADATA_RESUME if self.refusing else rules.METADATA_WARNING)

    @property
    def _days_do_not_fit(self) -> bool:
        return bool(self.schedule_days) and self.forecast is not None and self.forecast.history < self._wanted_days

    def problem(self) -> str:
        """Says why writes fail now."""
        if self.refusing:
            lacking = "metadata" if self._lacks_metadata else "space"
            return f"it is read-only, because its protected snapshots leave no {lacking}"
        if not self.is_exhausted:
            return ""
        full, names = "it is full, because its protected snapshots use the remaining space", sorted(self.stopped)
        others = f" and {len(names) - _NAMED_CLIENTS} more" if names[_NAMED_CLIENTS:] else ""
        return f"{full}; it is read-only for {', '.join(names[:_NAMED_CLIENTS])}{others}" if names else full

    def warning(self) -> str:
        """Says that writes will fail, or that snapshots which nothing protects will be lost."""
        space, ahead = self.space, self.forecast
        then = "writes will fail" if space.protects else "snapshots will be removed"
        if self.problem():
            return ""
        if self.is_short:
            return f"its protected snapshots leave little space, so {then} soon"
        if self._lacks_metadata:
            return f"its snapshots use {space.state.metadata_percent} % of the pool's metadata, so {then} soon"
        if ahead and self._days_do_not_fit:
            fit = f"it has room for {_days(ahead.history)} of changes"
            return f"{fit}, but its snapshots are protected for {_days(self.protect_days)}, so {then}"
        if ahead and ahead.until_full < 1 and space.protects and self._holds_much:
            return "its files and its protected snapshots will fill it within a day"
        is_unprotected = not space.protects and self.protect_days != ADAPTIVE
        if is_unprotected and self._holds_much and space.free < space.layout.volume_blocks // 8:
            return f"{then} after another {self._size(space.free)} of writes"
        return ""

    def history_warning(self) -> str:
        """It begins a day before the first removal, and lasts for as long as the schedule does not fit."""
        ahead = self.forecast
        if self.problem() or self.warning() or ahead is None or ahead.history >= self.schedule_days:
            return ""
        if ahead.until_removal > _NOTICE_DAYS and abs(self.unix_s - self.catalog.evicted_unix_s) > BURST_S:
            return ""
        fit = f"it has room for {_days(ahead.history)} of snapshots"
        return f"{fit}, but its schedule asks for {_days(self.schedule_days)}; the oldest ones make room"

    @property
    def _holds_much(self) -> bool:
        return self.space.held > reserve_blocks(self.space.layout) // 4

    def step(self) -> str:
        """It also applies if files fill the volume. It is empty if deleting some of them would help at once."""
        grow, command = f"enlarge its disks and run `hactl volume grow {self.volume}`", "hactl volume snapshot"
        if self.history_warning():
            return f"{grow}, or accept the shorter history with `{command} schedule {self.volume} PERIOD=NUMBER...`"
        if self._lacks_metadata and not self.refusing:
            return f"keep fewer snapshots with `{command} schedule {self.volume} PERIOD=NUMBER...`"
        if not self.space.protects:
            return f"{grow}, or keep them with `{command} protect {self.volume} --adaptive`" if self.warning() else ""
        if self.protect_days > 0 and (self._days_do_not_fit or self.problem() or self.is_short):
            adaptive = self.notes.protections(self.catalog, ADAPTIVE, (), self.unix_s)
            freed = self._frees([name for name, reasons in adaptive.items() if not reasons])
            if freed >= self._wanted or not (self.problem() or self.is_short):
                gain = f", and frees up to {self._size(freed)} now" if freed >= self._wanted else ""
                switch = f"`{command} protect {self.volume} --adaptive`"
                return f"{grow}; otherwise {switch} shortens the history to what fits{gain}"
        if self.space.is_outdated:
            return f"{grow}; otherwise see what removing a snapshot would free with `{command} list {self.volume}`"
        if removal := self._removal():
            return f"{grow}; otherwise {removal}"
        return f"{grow}; deleted files free their space only when no protected snapshot has them"

    @property
    def _wanted(self) -> int:
        """So many blocks end the shortage."""
        return max(0, self.space.shortfall) + reserve_blocks(self.space.layout)

    def _frees(self, names: Collection[str]) -> int:
        devices, sharing = self.catalog.devices, self.space.sharing
        groups = {} if sharing is None else sharing.metadata if self._lacks_metadata else sharing.data
        return rules.frees(groups, [devices[name] for name in names], devices.values())

    def _removal(self) -> str:
        """Describes the removal that loses least, and that frees enough or at least half of what can be freed."""
        names = list(self.catalog.devices)
        if not (most := self._frees(names)) or not (self._holds_much or self._lacks_metadata):
            return ""
        wanted = most // 2 if self._lacks_metadata else min(most, max(self._wanted, most // 2))
        discarded = [name for name in names if self.catalog.devices[name] in self.notes.discarded]
        choices: Sequence[Sequence[str]] = (
            *([name] for name in discarded),
            *(names[:end] for end in range(1, len(names) + 1)),
        )
        chosen = next((choice for choice in choices if self._frees(choice) >= wanted), names)
        if self._frees(chosen[-1:]) >= wanted:
            chosen = chosen[-1:]
        reasons = {reason for name in chosen for reason in self.protections.get(name, ())}
        options = " --and-older" * (len(chosen) > 1) + " --force" * (Reason.HELD in reasons)
        wait = "when no backup reads them any more, " if Reason.IN_USE in reasons else ""
        gain = "metadata" if self._lacks_metadata else self._size(self._frees(chosen))
        if chosen[-1] in discarded and len(chosen) == 1:
            loss = "the contents that the restore has replaced"
        else:
            which = "it has" if len(chosen) == 1 else f"these {len(chosen)} snapshots have"
            loss = f"the deleted and overwritten files that only {which}"
            if bursts := [name for name in chosen if Reason.BURST in self.protections.get(name, ())]:
                loss += f". An unusually large change followed snapshot {self._before_most(bursts)}"
        remove = f"`hactl volume snapshot remove {self.volume} {chosen[-1]}{options}`"
        return f"{wait}{remove} frees {gain}, and loses {loss}"

    def _before_most(self, names: Sequence[str]) -> str:
        devices, sharing = self.catalog.devices, self.space.sharing
        lost = rules.lost_after(sharing.data if sharing else {}, tuple(devices.values()))
        return max(names, key=lambda name: lost[devices[name]])

    def _size(self, blocks: int) -> str:
        mib = blocks * self.space.layout.block_bytes >> 20
        return f"{mib} MiB" if mib < 10 << 10 else f"{mib >> 10} GiB"


def _days(days: float) -> str:
    count, unit = (int(days), "day") if days >= 1 else (int(days * 24), "hour")
    return f"{count} {unit}{'s' * (count != 1)}"
