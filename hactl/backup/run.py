"""One run: it carries out the steps that are due, and stores the outcome of each before the next begins."""

from __future__ import annotations

from contextlib import AbstractContextManager
from dataclasses import dataclass, field, replace
from typing import Protocol, assert_never

from fs.mount.snapshots import made_unix_s
from hactl.backup import steps
from hactl.backup.destination import Copied, Damaged, Destination, DestinationFull, Postponed, SourceSnapshot
from hactl.backup.outcomes import OutcomeStore
from hactl.backup.programs import BackupPrograms
from hactl.backup.steps import Outcomes, Step
from hactl.errors import HaError


class CopySource(Protocol):
    def snapshot(self, last_unix_s: int) -> AbstractContextManager[SourceSnapshot]: ...


@dataclass(slots=True, kw_only=True)
class BackupJob:
    kind: str
    programs: BackupPrograms
    store: OutcomeStore
    source: CopySource
    destination: Destination
    _is_open: bool = field(default=False, init=False)

    def run(self) -> Outcomes:
        """Tries each step at most once. If none is due, someone has started the unit by hand, and wants a copy.
        Raises OSError if the outcomes cannot be read."""
        settings, tried = self.programs.settings, set()
        outcomes = self.store.settle(settings, self._now())
        if steps.due_step(outcomes, settings, self._now()) is None:
            outcomes = steps.ordered(outcomes)
        while (step := steps.due_step(outcomes, settings, self._now())) and step not in tried:
            tried.add(step)
            outcomes = self._stored(steps.begun(outcomes, step, self.store.epoch, self._now()))
            self.programs.progress.begin(step)
            outcomes = self._stored(self._attempt(step, outcomes))
        return outcomes

    def _now(self) -> int:
        return int(self.programs.clock())

    def _stored(self, outcomes: Outcomes) -> Outcomes:
        return self.store.change(self.programs.settings, lambda before: replace(outcomes, serial=before.serial))

    def _attempt(self, step: Step, outcomes: Outcomes) -> Outcomes:
        log = self.programs.log
        try:
            if not self._is_open:
                self.destination.open()
                self._is_open = True
            return self._carry_out(step, outcomes)
        except Postponed as error:
            return steps.postponed(outcomes, step, log(str(error)), self._now())
        except Damaged as error:
            text = log(str(error))
            if step is Step.COPY:
                outcomes = steps.failed(outcomes, step, text, self._now())
            return steps.damaged(outcomes, text, self._now())
        except (HaError, OSError) as error:
            return steps.failed(outcomes, step, log(str(error)), self._now())

    def _carry_out(self, step: Step, outcomes: Outcomes) -> Outcomes:
        match step:
            case Step.COPY:
                with self.source.snapshot(outcomes.success_unix_s) as snapshot:
                    self.programs.progress.begin(step)  # The text about the snapshot no longer applies.
                    snapshot = replace(snapshot, lineage=None) if outcomes.reads_all else snapshot
                    result = self._copy(snapshot, is_damaged=bool(outcomes.damage))
                if not snapshot.refusal:
                    return steps.copied(outcomes, self.kind, result, self._now(), self._now())
                text = f"the earlier snapshot {snapshot.name} was copied, as there is no new one: {snapshot.refusal}"
                made = int(made_unix_s(snapshot.name))
                return steps.copied(outcomes, self.kind, replace(result, warning=text), made, self._now())
            case Step.CHECK:
                self.destination.check(turn := steps.turn_to_check(outcomes))
                return steps.checked(outcomes, turn, self._now())
            case Step.PRUNE:
                return steps.pruned(outcomes, self.destination.prune(), self._now())
            case _ as unreachable:
                assert_never(unreachable)

    def _copy(self, snapshot: SourceSnapshot, *, is_damaged: bool) -> Copied:
        while True:
            try:
                return self.destination.copy(snapshot)
            except DestinationFull as full:
                if is_damaged:
                    raise DestinationFull(f"{full}. Nothing is removed there while it is damaged") from None
                try:
                    has_room = self.destination.make_room()
                except Damaged:
                    raise
                except HaError as error:
                    raise DestinationFull(f"{full}. Nothing could be removed there: {error}") from None
                if not has_room:
                    raise
