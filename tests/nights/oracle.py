"""What a user may expect of one job after a night. It knows the faults and the destination, and none of the product."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import timedelta

from .places import DEEP, FIRST_DAY, Copy, VolumeSite, contents
from .plan import Job, Night
from .run import SICK

_PERIODS = {"daily": "%F", "weekly": "%G-%V", "monthly": "%Y-%m"}


def retained(copies: Sequence[Copy], policy: Mapping[str, int]) -> set[Copy]:
    """Follows restic's manual: a rule keeps the newest copy of each of its last periods that have one."""
    kept = set()
    for rule, count in policy.items():
        newest = {}
        for copy in copies:
            newest[copy if rule == "last" else f"{FIRST_DAY + timedelta(copy.night):{_PERIODS[rule]}}"] = copy
        kept.update(list(newest.values())[-count:])
    return kept


class Oracle:
    def __init__(self, job: Job, place, policy: Mapping[str, int]) -> None:
        self.job, self.place, self.policy = job, place, policy
        self.history: list[Copy] = []
        """Every copy that was seen in a morning, unless a full destination had the right to remove it."""
        self.present: list[Copy] = []
        self._expected: dict[int, dict[str, object]] = {}

    def made_in(self, number: int) -> list[Copy]:
        return [copy for copy in self.present if copy.night == number]

    def judge_copies(self, number: int, night: Night, files: dict[str, object], *, most: int, is_full: bool) -> None:
        """`most` is the number of copies that the schedule, the orders and the interruptions justify."""
        cause, before = night.unreadable.get(self.job.volume), self.present
        self._expected[number] = {path: facts for path, facts in files.items() if path != SICK or cause != "read error"}
        self.present = self.place.copies(self.job.volume)
        new = self.made_in(number)
        self.history += new
        assert set(self.present) <= set(self.history), f"copies of other nights have appeared: {self.present}"
        assert len(new) <= most, f"{len(new)} copies in one night displace older ones: {new}"
        assert all(copy.complete == (not cause) for copy in new), f"wrongly marked; unreadable: {cause}; {new}"
        if is_full and self.job.kind == "offsite":
            self._allow_room(before, has_new=bool(new))
        else:
            assert new or is_full, "the night has no copy"
        lost = self._must_keep() - set(self.present)
        assert not lost, f"retention should have kept {sorted(lost)}; there are {self.present}"

    def _allow_room(self, before: list[Copy], *, has_new: bool) -> None:
        """A full second site gives up its oldest copies for a new one, but never its last complete one."""
        spared = {*before[-1:], *[copy for copy in before if copy.complete][-1:]}
        older = [copy for copy in before if copy not in spared]
        gone = [copy for copy in older if copy not in self.present]
        assert gone == older[: len(gone)], f"{gone} were removed instead of the oldest of {older}"
        assert has_new or len(older) < 3, f"the full site has not made room, although it had {older}"
        self.history = [copy for copy in self.history if copy in self.present or copy in spared]

    def _must_keep(self) -> set[Copy]:
        complete = [copy for copy in self.history if copy.complete]
        if self.job.kind == "restic":
            return retained(complete, self.policy) | set(self.history[-1:])
        kept = retained(self.history, self.policy)
        if isinstance(self.place, VolumeSite) and not kept.issuperset(complete[-1:]):
            kept = retained(self.history, {"last": self.policy["last"] - 1})  # The held copy counts there.
        return kept | set(complete[-1:])

    def judge_expiry(self) -> None:
        """A second site may have one more copy for the sake of a complete one. restic 0.18 also keeps the oldest backup
        while a rule has periods to spare."""
        if self.job.kind == "offsite":
            has_incomplete = not all(copy.complete for copy in self.present)
            assert len(self.present) <= self.policy["last"] + has_incomplete, f"too many copies: {self.present}"
            return
        allowed = self._must_keep() | retained(self.history, self.policy)
        if "last" not in self.policy:
            allowed.update([copy for copy in self.present if copy.complete][:1])
        assert set(self.present) <= allowed, f"{sorted(set(self.present) - allowed)} should have expired"

    def judge_contents(self, copy: Copy) -> None:
        with self.place.opened(self.job.volume, copy) as root:
            found, expected = contents(root), self._expected[copy.night]
        wrong = sorted(path for path in found.keys() | expected.keys() if found.get(path) != expected.get(path))
        assert not wrong, f"{copy} has {found.get(wrong[0])} for {wrong[0]!r} instead of {expected.get(wrong[0])}"

    def judge_status(
        self, number: int, night: Night, shown: Mapping[str, str], damaged: bool | None, is_full: bool
    ) -> None:
        """`shown` has the text of each problem, by its code. `damaged` is None if the job may or may not know of it."""
        complete = [copy.night for copy in self.history if copy.complete]
        expected = {
            "backup-failed": not self.made_in(number),
            "backup-incomplete": not self.history[-1].complete,
            "backup-damaged": damaged,
            "backup-old": number - complete[-1] >= 2,
            "backup-upkeep-failed": None if is_full else False,
        }
        wrong = {
            code for code in expected.keys() | shown.keys() if expected.get(code, False) not in (None, code in shown)
        }
        assert not wrong, f"the status is wrong about {sorted(wrong)}; it has {dict(shown)}"
        if (cause := night.unreadable.get(self.job.volume)) and self.made_in(number):
            assert (SICK if cause == "read error" else DEEP) in shown["backup-incomplete"], shown
