"""Carries out what `exercise.py` decides: the reads on every node, the swaps on the leader, and the record of both."""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from datetime import UTC, datetime, tzinfo
from functools import partial
from pathlib import Path
from zoneinfo import ZoneInfo

from fs.shared._atomic_file import write_atomic
from fs.shared.decode import structure
from hactl.background import Job, JobOwner
from hactl.cluster.history.store import History
from hactl.cluster.members import ClusterFacts
from hactl.cluster.placement import PlacementPlan
from hactl.config.review import unknown_zone
from hactl.errors import HaError, RequestRefused
from hactl.file_thread import FileThread
from hactl.protocol.codec import convert
from hactl.protocol.status import ExerciseOutcome, ExerciseStatus
from hactl.storage_checks import _reads, exercise
from hactl.storage_checks.exercise import GOOD, ExerciseRecord, ExerciseResult, Swap
from hactl.volume.timeline import HostClock
from nodewatch.config.options import Exercise

_log = logging.getLogger(__name__)

CAUSE = "exercise"
EVERY_S = 5.0


@dataclass(slots=True)
class Exerciser:
    """`move` begins the move of a volume and returns where to, or raises RequestRefused. `leading` returns None on a
    node that does not lead."""

    config: Exercise
    path: Path
    clock: HostClock
    files: FileThread
    history: History
    move: Callable[[str, str], str]
    leading: Callable[[], tuple[ClusterFacts, PlacementPlan | None] | None]
    standing_by: Callable[[], Mapping[str, Sequence[str]]]
    """Volume -> its devices, of each volume that stands by on this node."""
    record: ExerciseRecord = field(default_factory=ExerciseRecord)
    swap: Swap | None = None
    waits: str = ""
    """Why no swap begins though the window is open."""
    _loading: asyncio.Task[object] | None = None
    _zone: tzinfo = field(init=False)

    def __post_init__(self) -> None:
        """Raises HaError for a time zone that this host does not know."""
        if mistake := unknown_zone(self.config.zone):
            raise HaError(mistake)
        self._zone = UTC if self.config.zone == "UTC" else ZoneInfo(self.config.zone)

    def schedule(self, owner: JobOwner) -> None:
        """Both jobs first wait for the results of earlier windows."""

        async def after_loading(work: Callable[[], Awaitable[None]]) -> None:
            self._loading = self._loading or owner.background.start(self.load())
            await asyncio.wait([self._loading])
            await work()

        Job(owner, "the scheduled read test", partial(after_loading, self.read_due), EVERY_S)
        Job(owner, "the scheduled role swap", partial(after_loading, self.swap_due), EVERY_S)

    async def load(self) -> None:
        """The results of earlier windows. A file that cannot be read is logged and replaced."""
        try:
            self.record = structure(ExerciseRecord, json.loads(await self.files.result(self.path.read_text)))
        except FileNotFoundError:
            return
        except (HaError, OSError, ValueError) as wrong:
            _log.info("%s is not used, and will be replaced: %s", self.path, wrong)

    def _keep(self, record: ExerciseRecord) -> None:
        self.record = record
        text = json.dumps(asdict(record))
        self.files.write("the exercise results", lambda: write_atomic(self.path, text, stable=True))

    @property
    def now(self) -> str:
        """The present occasion, "" = the window is not open."""
        local = datetime.fromtimestamp(self.clock.unix_ms() / 1000, self._zone)
        return exercise.occasion(self.config.window, local)

    def _unread(self, now: str) -> list[str]:
        """Volumes that stand by here and were not read in this occasion."""
        if not now or not self.config.read_mb:
            return []
        reads = self.record.reads
        return [name for name in sorted(self.standing_by()) if name not in reads or reads[name].occasion != now]

    async def read_due(self) -> None:
        """While the window is open, read each volume that stands by here, once."""
        now, standing_by, config = self.now, self.standing_by(), self.config
        for volume in self._unread(now):
            begin = self.record.next_mb.get(volume, 0)
            reads = [
                await _reads.read_path(path, from_mb=begin, count_mb=config.read_mb, slow_ms=config.slow_ms)
                for device in standing_by[volume]
                for path in _reads.paths_of(device)
            ]
            text = "; ".join(read.trouble for read in reads if read.trouble) or GOOD
            slowest = max((read.slowest_ms for read in reads), default=0)
            detail = f"{sum(read.read_mb for read in reads)} MiB on {len(reads)} paths, slowest MiB {slowest} ms"
            result = self._result(volume, "reads", now, text, detail)
            next_mb = {**self.record.next_mb, volume: max((read.next_mb for read in reads), default=0)}
            self._keep(replace(self.record, reads={**self.record.reads, volume: result}, next_mb=next_mb))

    def _result(self, volume: str, what: str, occasion: str, text: str, detail: str) -> ExerciseResult:
        _log.info("exercise: volume=%s %s %s: %s", volume, what, text, detail)
        return ExerciseResult(occasion=occasion, text=text, unix_ms=int(self.clock.unix_ms()), detail=detail)

    async def swap_due(self) -> None:
        """On the leader: end or begin a swap."""
        now = self.now
        takeovers = await self.history.read(200) if now and self.config.swap else []
        leading = self.leading()
        if leading is None:
            self.swap = None  # the new leader finds in the history what became of it
            return
        facts, plan = leading
        if plan is None or not self.config.swap:
            return
        if self.swap is not None:
            self._check(self.swap, facts, plan)
        elif not now:
            self.waits = ""
        elif not self._unread(now):
            cause = f"{CAUSE} {now}"
            swapped = [each.volume for each in takeovers if each.cause == cause]
            volume, why = exercise.next_swap(self.record, now, facts, plan, swapped)
            if why and why != self.waits:
                _log.info("exercise: no swap is started: %s", why)
            self.waits = why
            if volume:
                self._begin(volume, cause, now, facts, plan)

    def _begin(self, volume: str, cause: str, now: str, facts: ClusterFacts, plan: PlacementPlan) -> None:
        current = plan.table[volume]
        try:
            target = self.move(volume, cause)
        except RequestRefused as refused:
            self.waits = str(refused)
            return
        _log.info("exercise: volume=%s swaps from %s to %s", volume, current.node, target)
        self.swap = Swap(
            volume=volume, source=current.node, target=target, order=current.order, begun_ms=facts.now_ms, occasion=now
        )

    def _check(self, swap: Swap, facts: ClusterFacts, plan: PlacementPlan) -> None:
        """Has it ended?"""
        text = exercise.outcome(swap, facts, plan)
        if text is not None:
            self.swap = None
            detail = f"{swap.source} -> {swap.target} in {(facts.now_ms - swap.begun_ms) / 1000:.1f} s"
            result = self._result(swap.volume, "swap", swap.occasion, text, detail)
            self._keep(replace(self.record, swaps={**self.record.swaps, swap.volume: result}))

    def show(self) -> ExerciseStatus:
        return ExerciseStatus(
            window=self.config.window.text,
            zone=self.config.zone,
            open=bool(self.now),
            waits=self.waits,
            reads={volume: convert(ExerciseOutcome, result) for volume, result in self.record.reads.items()},
            swaps={volume: convert(ExerciseOutcome, result) for volume, result in self.record.swaps.items()},
        )

    def problems(self) -> list[str]:
        """What the last exercises found, until a later one finds it repaired."""
        return [
            f"exercise of {what} of {volume} on {result.occasion}: {result.text}"
            for what, results in (("the paths", self.record.reads), ("the roles", self.record.swaps))
            for volume, result in sorted(results.items())
            if not result.good
        ]
