"""The steps of one kind of backup of one volume: what each has achieved, and which is due. Pure.

A step is *owed* until it has been carried out. The schedule owes a copy, and a copy owes the pruning and, once a week,
a check. A step that fails stays owed, and only it is repeated. Another copy would displace an older one.

A step's error ends only when that step succeeds. Damage ends only when a check has read all data. Nothing is pruned
while damage is known or a check is owed.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from enum import StrEnum

from fs.shared.decode import FromAnyRelease
from fs.shared.text import printable
from hactl.backup.destination import Copied
from hactl.backup.requests import RESTIC
from hactl.backup.settings import DAY_S, BackupSettings

RETRY_S, RETRY_MAX_S, BUSY_RETRY_MAX_S = 60, 3600, 600
CHECK_EVERY_S = 7 * DAY_S
_EARLY_S = DAY_S // 2
"""A copy ends at another time each night, so a check may come this much too early."""
_INTERRUPTIONS_MAX = 3
_NAMED_FILES = 5
_TEXT_CHARS, _PATH_CHARS = 400, 200
KILLED = "the run was killed"


class Step(StrEnum):
    COPY = "copy"
    CHECK = "check"
    PRUNE = "prune"


_BUSY_MAX_S = {Step.COPY: DAY_S // 4, Step.CHECK: 2 * DAY_S, Step.PRUNE: 2 * DAY_S}
"""A step that has been postponed for this long has failed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome(FromAnyRelease):
    done_unix_s: int = 0
    """When the step last ran to its end, also with an incomplete copy or with damage as the result."""
    owed: bool = False
    error: str = ""
    warning: str = ""
    attempts: int = 0
    """How often it has begun since it was last done or ordered."""
    first_unix_s: int = 0
    """When the first of these attempts began."""
    retry_unix_s: int = 0

    def is_waiting(self, now_unix_s: int) -> bool:
        """A later time is the work of a wrong clock."""
        return now_unix_s < self.retry_unix_s <= now_unix_s + RETRY_MAX_S


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcomes(FromAnyRelease):
    serial: int = 0
    """It grows whenever the outcomes are stored."""
    since_unix_s: int = 0
    """That of the settings. It identifies the destination."""
    success_unix_s: int = 0
    """The time of the data in the last complete copy."""
    copy: Outcome = Outcome()
    check: Outcome = Outcome()
    prune: Outcome = Outcome()
    unreadable: tuple[str, ...] = ()
    """The first of the `unreadable_count` paths that the last copy lacks."""
    unreadable_count: int = 0
    damage: str = ""
    turn: int = 0
    """How many checks have passed. A check that is repeated thus reads the same part."""
    reads_all: bool = False
    """The next check reads all data."""
    active: str = ""
    """The step that has begun and not ended, under `epoch` of the volume."""
    epoch: int = 0
    cancelled_unix_s: int = 0
    """Nothing starts before the scheduled time that follows this one."""

    def of(self, step: Step) -> Outcome:
        return {Step.COPY: self.copy, Step.CHECK: self.check, Step.PRUNE: self.prune}[step]

    def having(self, step: Step, outcome: Outcome) -> Outcomes:
        copy, check, prune = (outcome if each is step else self.of(each) for each in Step)
        return replace(self, copy=copy, check=check, prune=prune)


def due_step(outcomes: Outcomes, settings: BackupSettings, now_unix_s: int) -> Step | None:
    if outcomes.cancelled_unix_s and not settings.is_due(outcomes.cancelled_unix_s, now_unix_s):
        return None
    wanted = {
        Step.COPY: outcomes.copy.owed or settings.is_due(outcomes.copy.done_unix_s, now_unix_s),
        Step.CHECK: outcomes.check.owed and (outcomes.damage or not outcomes.copy.owed),
        Step.PRUNE: outcomes.prune.owed and not (outcomes.check.owed or outcomes.damage),
    }
    return next((step for step in Step if wanted[step] and not outcomes.of(step).is_waiting(now_unix_s)), None)


def for_destination(outcomes: Outcomes, since_unix_s: int) -> Outcomes:
    """A new destination begins afresh. It is no evidence that the volume can be copied, so a failure remains."""
    if outcomes.since_unix_s == since_unix_s:
        return outcomes
    return Outcomes(
        serial=outcomes.serial,
        since_unix_s=since_unix_s,
        success_unix_s=outcomes.success_unix_s,
        copy=Outcome(owed=True, error=outcomes.copy.error),
        unreadable=outcomes.unreadable,
        unreadable_count=outcomes.unreadable_count,
    )


def begun(outcomes: Outcomes, step: Step, epoch: int, now_unix_s: int) -> Outcomes:
    """The result must be stored BEFORE the step begins, so that the next primary knows of it."""
    last = outcomes.of(step)
    first_unix_s = last.first_unix_s if last.attempts else now_unix_s
    attempt = replace(last, owed=True, attempts=last.attempts + 1, first_unix_s=first_unix_s)
    return replace(outcomes.having(step, attempt), active=step.value, epoch=epoch, cancelled_unix_s=0)


def copied(outcomes: Outcomes, kind: str, result: Copied, data_unix_s: int, now_unix_s: int) -> Outcomes:
    """An incomplete copy is not repeated before the next scheduled one, because it would lack the same files."""
    is_check_due = kind == RESTIC or bool(outcomes.damage)
    is_check_due &= not 0 <= now_unix_s - outcomes.check.done_unix_s < CHECK_EVERY_S - _EARLY_S
    return replace(
        _done(outcomes, Step.COPY, now_unix_s, result.warning),
        success_unix_s=outcomes.success_unix_s if result.unreadable else data_unix_s,
        unreadable=tuple(_brief(path, _PATH_CHARS) for path in result.unreadable[:_NAMED_FILES]),
        unreadable_count=len(result.unreadable),
        check=replace(outcomes.check, owed=outcomes.check.owed or is_check_due),
        prune=replace(outcomes.prune, owed=True),
    )


def turn_to_check(outcomes: Outcomes) -> int | None:
    """Returns None for all data."""
    return None if outcomes.reads_all or outcomes.damage else outcomes.turn


def checked(outcomes: Outcomes, turn: int | None, now_unix_s: int) -> Outcomes:
    passed = replace(_done(outcomes, Step.CHECK, now_unix_s), turn=outcomes.turn + 1)
    return replace(passed, damage="", reads_all=False) if turn is None else passed


def pruned(outcomes: Outcomes, warning: str, now_unix_s: int) -> Outcomes:
    return _done(outcomes, Step.PRUNE, now_unix_s, warning)


def damaged(outcomes: Outcomes, text: str, now_unix_s: int) -> Outcomes:
    """This counts as a check, whichever step has found it. Reading all data is too expensive to repeat every hour."""
    return replace(_done(outcomes, Step.CHECK, now_unix_s), damage=_brief(text), reads_all=False)


def failed(outcomes: Outcomes, step: Step, error: str, now_unix_s: int) -> Outcomes:
    return _repeated(outcomes, step, replace(outcomes.of(step), error=_brief(error), warning=""), now_unix_s)


def postponed(outcomes: Outcomes, step: Step, reason: str, now_unix_s: int) -> Outcomes:
    last = outcomes.of(step)
    error = _brief(reason) if now_unix_s - last.first_unix_s >= _BUSY_MAX_S[step] else last.error
    return _repeated(outcomes, step, replace(last, error=error, warning=_brief(reason)), now_unix_s, BUSY_RETRY_MAX_S)


def abandoned(outcomes: Outcomes, epoch: int, error: str | None, now_unix_s: int) -> Outcomes:
    """Ends the active step of a run that is gone. A run that a move, a failover or an orderly stop has ended has not
    failed, unless that keeps happening. `error` is None after an orderly stop."""
    if not outcomes.active:
        return outcomes
    last, is_here = outcomes.of(step := Step(outcomes.active)), outcomes.epoch == epoch
    if is_here and error:
        return failed(outcomes, step, error, now_unix_s)
    if last.attempts >= _INTERRUPTIONS_MAX and not last.error:
        last = replace(last, error=f"it has begun {last.attempts} times without reaching its end")
    return _repeated(outcomes, step, last, now_unix_s, RETRY_MAX_S if is_here else 0)


def cancelled(outcomes: Outcomes, now_unix_s: int) -> Outcomes:
    return replace(outcomes, active="", reads_all=False, cancelled_unix_s=now_unix_s)


def ordered(outcomes: Outcomes, *, check: bool = False) -> Outcomes:
    """An administrator wants a copy now, and then whatever else could end a problem."""
    for step in Step:
        owed = outcomes.of(step).owed or step is Step.COPY or (step is Step.CHECK and (check or bool(outcomes.damage)))
        outcomes = outcomes.having(step, replace(outcomes.of(step), owed=owed, attempts=0, retry_unix_s=0))
    return replace(outcomes, reads_all=outcomes.reads_all or check, cancelled_unix_s=0)


def hurried(outcomes: Outcomes) -> Outcomes:
    """Another primary or other settings may succeed, so no step waits any longer."""
    for step in Step:
        outcomes = outcomes.having(step, replace(outcomes.of(step), retry_unix_s=0))
    return outcomes


def _done(outcomes: Outcomes, step: Step, now_unix_s: int, warning: str = "") -> Outcomes:
    return replace(outcomes.having(step, Outcome(done_unix_s=now_unix_s, warning=_brief(warning))), active="")


def _repeated(outcomes: Outcomes, step: Step, last: Outcome, now_unix_s: int, most_s: int = RETRY_MAX_S) -> Outcomes:
    wait_s = min(RETRY_S << min(max(last.attempts - 1, 0), 10), most_s)
    return replace(outcomes.having(step, replace(last, retry_unix_s=now_unix_s + wait_s)), active="")


def _brief(text: str, most: int = _TEXT_CHARS) -> str:
    """The outcomes have a fixed space, and their texts reach terminals and mail."""
    text = printable(text)
    return text if len(text) <= most else f"{text[: most // 2 - 3]} ... {text[2 - most // 2 :]}"
