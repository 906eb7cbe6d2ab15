"""Measures the load of the volumes that this node serves, and keeps its history.

A primary sends each tally to all nodes, so the history outlives it. A node that was away has gaps, and therefore asks
the others whenever it answers a question about the past. Nothing is written to the volume, whose disks may stay idle.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TypeVar

from fs.nfs.load.traffic import TrafficCounters
from fs.shared.decode import DecodeError, structure
from hactl.api.routing import Router
from hactl.background import Job, in_pool
from hactl.errors import HaError, RequestRefused
from hactl.file_thread import FileThread
from hactl.protocol.codec import DaemonRequest, encode
from hactl.protocol.handling import handler
from hactl.usage import week
from hactl.usage.requests import INTERVAL_MAX_S, WEEK_MINUTES, GetLoad, GetPastLoad, ReadLoad, StoreLoad, VolumeLoad
from hactl.usage.tally import Flow, Tally, add_flow, between, figures, merged, shares, trimmed
from hactl.volume.health.space import space_of
from hactl.volume.local import LocalVolume

R = TypeVar("R")
SAMPLE_S = 20
"""It divides a minute, so that each sample belongs to one."""
STEPS_MAX = 336
SERIES_MAX, OTHER_EXPORTS = 100, "other"
"""The metrics name the first so many exports that clients use."""


class LoadHistory:
    """All methods run on the event loop."""

    def __init__(self, router: Router, directory: Path) -> None:
        self._router, self._node, self._directory = router, router.node, directory
        self._files = FileThread()
        self._last: dict[tuple[str, int], TrafficCounters] = {}
        """By the volume's UUID and epoch."""
        self._tidied_day = 0
        Job(self._node.jobs, "recording the load", self._record, lambda: SAMPLE_S - self._unix_s() % SAMPLE_S)

    def _unix_s(self) -> float:
        return self._node.clock.unix_ms() / 1000

    def _peers(self) -> list[str]:
        return [name for name, _ in self._node.facts().working() if name != self._node.config.me]

    async def _record(self) -> None:
        """A sample that is left out makes the next one longer."""
        served = {
            (each.label.volume_uuid, each.epoch): each for each in self._node.volumes.seen.values() if each.served
        }
        self._last, tallies = {key: last for key, last in self._last.items() if key in served}, {}
        for key, volume in served.items():
            with suppress(RequestRefused):  # `hactl top` shows the reason.
                old, new = self._last.get(key), await _counters(volume)
                self._last[key] = new
                if old is not None:
                    tally = await self._tally(volume, old, new)
                    volume.shares = replace(volume.shares, traffic=with_series(volume.shares.traffic, tally.exports))
                    tallies[key[0]] = trimmed(tally, week.NAMED_MAX)
        if tallies:
            self._store(tallies)
            for peer in self._peers():
                self._node.background.start(self._try(StoreLoad(node=peer, tallies=encode(tallies))))

    async def _tally(self, volume: LocalVolume, old: TrafficCounters, new: TrafficCounters) -> Tally:
        tally = await in_pool(between, old, new, self._unix_s())
        if volume.usage is None:
            return tally
        space = space_of(volume.usage, volume.pool)
        return replace(tally, space=(space.size_bytes, space.files_bytes, space.snapshots_bytes))

    async def _try(self, request: DaemonRequest[R]) -> R | None:
        """The other node may be leaving, or have the previous release."""
        with suppress(HaError):
            return await self._router.ask(request)
        return None

    def _store(self, tallies: Mapping[str, Tally]) -> None:
        for uuid, tally in tallies.items():
            self._files.write("the history of the load", partial(week.add, week.path_of(self._directory, uuid), tally))
        if (day := int(self._unix_s()) // 86_400) != self._tidied_day:
            self._tidied_day = day
            self._files.write("the history of the load", partial(week.remove_outdated, self._directory, self._unix_s()))

    @handler
    async def store(self, request: StoreLoad) -> None:
        self._store(_decoded(request.tallies))

    @handler
    async def measure(self, request: GetLoad) -> VolumeLoad:
        if not 0 < request.interval_s <= INTERVAL_MAX_S:
            raise RequestRefused(f"the interval must be at most {INTERVAL_MAX_S} s")
        volume, start_unix_s = self._node.volumes.served(request.volume), int(self._unix_s())
        epoch, old = volume.epoch, await _counters(volume)
        await asyncio.sleep(request.interval_s)
        new = await _counters(volume)
        if volume.epoch != epoch:
            raise RequestRefused(f"volume {request.volume} has moved meanwhile")
        tally = await self._tally(volume, old, new)
        load = VolumeLoad(volume=request.volume, start_unix_s=start_unix_s, end_unix_s=int(self._unix_s()))
        return _summed_up(load, tally, request.limit)

    @handler
    async def past(self, request: GetPastLoad) -> VolumeLoad:
        facts = self._node.facts()
        if not facts.reports_of(request.volume):
            raise RequestRefused(f"no node reports a volume {request.volume!r}")
        uuid, last = facts.uuid(request.volume), request.end_unix_s // 60
        first = max(request.start_unix_s // 60, last - WEEK_MINUTES + 1)
        step = max(1, math.ceil((last + 1 - first) / STEPS_MAX))
        steps = await self._read(uuid, first, last, step)
        known = {str(minute): tally.seconds for minute, tally in steps.items()}
        asking = partial(ReadLoad, uuid=uuid, first=first, last=last, step=step, known=known)
        for reply in await asyncio.gather(*(self._try(asking(node=peer)) for peer in self._peers())):
            for minute, tally in _decoded(reply or {}).items():
                if tally.seconds > known.get(minute, 0):
                    steps[int(minute)], known[minute] = tally, tally.seconds
        start_s, end_s, takeovers = first * 60, (last + 1) * 60, await self._node.history.read()
        failovers = (each.unix_ms // 1000 for each in takeovers if each.volume == request.volume and each.after_fault)
        load = VolumeLoad(
            volume=request.volume,
            start_unix_s=start_s,
            end_unix_s=end_s,
            step_s=step * 60,
            steps=tuple(figures(steps[minute], minute * 60) for minute in sorted(steps)),
            failovers_unix_s=tuple(unix_s for unix_s in failovers if start_s <= unix_s < end_s),
        )
        if not steps:
            return replace(load, unknown="no reachable node has recorded this time")
        return _summed_up(load, merged([steps[minute] for minute in sorted(steps)]), request.limit)

    @handler
    async def read(self, request: ReadLoad) -> dict[str, Tally]:
        if request.step < 1 or request.last - request.first >= WEEK_MINUTES:
            raise RequestRefused("the history has one week")
        found = await self._read(request.uuid, request.first, request.last, request.step)
        return {str(at): tally for at, tally in found.items() if tally.seconds > request.known.get(str(at), 0)}

    async def _read(self, uuid: str, first: int, last: int, step: int) -> dict[int, Tally]:
        """It reads a day at a time, so that a slow node is not taken for a disk that hangs."""
        path, part, found = week.path_of(self._directory, uuid), step * math.ceil(24 * 60 / step), dict[int, Tally]()
        try:
            for start in range(first, last + 1, part):
                found |= await self._files.result(partial(week.read, path, start, min(start + part - 1, last), step))
        except OSError as error:
            raise HaError(f"the history of the load cannot be read: {error}") from error
        return found


async def _counters(volume: LocalVolume) -> TrafficCounters:
    try:
        counters = await volume.runtime.executor.traffic()
    except OSError as error:
        raise RequestRefused(f"the kernel's counters cannot be read: {error}") from error
    if counters is None or not volume.served:
        raise volume.node.not_served(volume.label.volume)
    return counters


def _decoded(tallies: Mapping[str, object]) -> dict[str, Tally]:
    try:
        return structure(dict[str, Tally], tallies)
    except DecodeError as error:
        raise RequestRefused(f"the load of another node is not understood: {error}") from error


def _summed_up(load: VolumeLoad, tally: Tally, limit: int) -> VolumeLoad:
    total, top = figures(tally, load.start_unix_s), trimmed(tally, limit)
    return replace(load, total=total, exports=shares(top, top.exports), clients=shares(top, top.clients))


def with_series(totals: Mapping[str, Flow], more: Mapping[str, Flow]) -> dict[str, Flow]:
    """An export keeps its series, or its place among the others, so that no counter ever falls."""
    totals = dict(totals)
    for export, flow in more.items():
        add_flow(totals, export if export in totals or len(totals) < SERIES_MAX else OTHER_EXPORTS, flow)
    return totals
