"""The right to write a mirror: one key on a majority of its members. Pure.

Promise: every leg that the next owner finds marked `complete` has every write that was ever acknowledged.

Rules:
  Q1. A taker fences a majority with a new epoch, each member as `acquisition/ownership.py` says, and reads their labels
      only when the writes of earlier owners are over there. The newest label counts, by epoch and then `seq`. It needs
      a majority by that label, with a complete leg among them.
  Q2. A label is *committed* when a majority has it, read back. The taker commits one of its own epoch before it uses
      anything. In it, the legs that it has not fenced are no longer complete.
  Q3. A write is acknowledged only when it is on every leg that is complete in the last committed label, or in any
      proposed after that. The kernel holds back a write that fails on one leg (`fs/mount/mirror/_device.py`). It is
      released, and the I/O of a late leg is aborted, only when a label without that leg is committed
      (`hactl/volume/storage/mirror/keeper.py`).
  Q4. A leg is proposed as complete only while it gets every write, and has all earlier ones on its medium.
      The copied ones were read back from it (`copies.py` and `fill.py` in `hactl/volume/storage/mirror`).
  Q5. One vote is added or removed at a time, and only after the label before it is committed. A replacement shares
      the vote of the member that it replaces, so that the loss of one host or array never costs half of the votes.
  Q6. Each proposal is made from the one before, and recorded for this boot first: a restarted hactld goes on from it.
  Q7. The handle is lost as soon as any member shows a newer owner, or has forgotten the key.
      It is also lost if its majority needs a member that was restored.
  Q8. A copy to a leg begins only when its storage has ended all writes that an owner has given up (`writes_ended`).
  Q9. Each label names the history that led to it, and the last known commit. A new owner and a dropped leg begin a new
      branch. A leg with a commit that the owner's history lacks is neither fenced nor written without an order.
  Q10. A label that drops a complete leg goes to a leg that stays complete BEFORE any other member gets it. Otherwise
      a leg that was only disconnected and the witness could leave a dead disk as the only complete one.

Proof. Any two majorities share a member, also across one change of votes (Q5). So once a taker has fenced a majority,
the old owner can commit nothing more, and the taker reads its last committed label or a later proposal (Q1, Q6). By Q3
and Q4 the complete legs of either have all that was acknowledged until then. The taker has fenced one of them, so each
further write of the old owner fails there, and is never released. A taker that failed in between passed on no more
complete legs than it found, and by Q2 the same holds for the next one.

Shared votes. While n replaces b beside a and w, a majority is {a, w} or any three members. Each of these contains a
majority of {a, b, w} and one of {a, n, w}, and meets any three members. So the first sentence of the proof holds for
the three changes that may follow or precede a shared vote.

Late writes. A write that failed or was aborted may still land, but only on a leg that is no longer complete (Q3). md
marked its chunk on the complete legs before it sent the write, and keeps the mark while the leg is out. By Q8 the write
has landed or never will when the copy begins. So the copy overwrites it, and Q4 holds.

This is Paxos, with the reservation as the acceptor's promise. It assumes that a member keeps what it acknowledged. One
that was restored to an earlier state is found by its label (`members.went_back`), which is written every few seconds;
but only beside a member that was written since. A restored majority can therefore start a second history.

Two histories. Every label descends from all labels that were committed before it, so Q9 never applies without a
restore. A history that continues without a complete leg begins a branch. Every later commit on that leg then either
lies beyond the history's end or in another branch, and the leg's next label shows it.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from enum import Enum
from functools import partial
from typing import NamedTuple, Protocol, TypeVar

from fencing.acquisition import handle as handles
from fencing.acquisition.acquire import Contest, Intent, Settle, survey_state
from fencing.acquisition.handle import Handle
from fencing.acquisition.ownership import Lost, next_epoch
from fencing.acquisition.timing import Clock, Stopwatch
from fencing.errors import FencingError, LabelError, LabelProblem, LostRace
from fencing.label import COPIES, MIRROR, Label, check_member
from fencing.mirror import members
from fencing.mirror.annex import Branch
from fencing.mirror.members import COMPLETE, STALE
from fencing.model import Identity
from fencing.port import Lun

T = TypeVar("T")


class NoMajority(FencingError):
    """Too few members of a mirror can be used, or not the right ones."""

    DEFAULT_ACTION = "make its storage available again; if it is permanently lost, see docs/manual/mirrors.md"


class Restored(NoMajority):
    """There is no majority without the members `outdated`, which went back in time."""

    DEFAULT_ACTION = "see docs/manual/sick-disks.md#restored-hosts-and-arrays"
    outdated: frozenset[str] = frozenset()


class Lane(Enum):
    """A member runs one task of each kind at a time, in order: a write that waits for a path delays no check."""

    KEYS = "keys"
    LABELS = "labels"


class Ask(Protocol):
    def __call__(
        self, lane: Lane, wwids: Iterable[str], task: Callable[[Lun], T], enough: Callable[[Mapping[str, T]], bool]
    ) -> tuple[dict[str, T], dict[str, Exception]]:
        """Runs a task for each member. Returns results and errors soon after there are `enough` results, or gives up.
        A member in neither is silent: its task may still be carried out."""


def read_label(lun: Lun, known: Label) -> Label | None:
    """None: the LUN is joining, and has none yet. LabelError if it has no label that was written for it."""
    found = lun.labels.read()
    if found is None and lun.wwid in known.joining:
        return None
    if found is None or (found.label.cluster_uuid, found.label.volume_uuid) != (known.cluster_uuid, known.volume_uuid):
        raise LabelError(f"it has no label of volume {known.volume}", device=lun.wwid, problem=LabelProblem.WRONG_SET)
    check_member(found.label, lun.wwid, lun.size_bytes())
    return found.label


def read_majority(ask: Ask, known: Label, wwids: Iterable[str]) -> tuple[Label, set[str], dict[str, Label]]:
    """As `members.newest`, and all labels that were read. NoMajority if the volume cannot be served from those."""

    def judge(answers: Mapping[str, Label | None]) -> tuple[Label, set[str], dict[str, Label]]:
        found = {wwid: label for wwid, label in answers.items() if label}
        label, counted = members.newest(found) if found else (known, set[str]())
        newer = members.having(known, COMPLETE) - found.keys()
        if newer and members.lacks(label, known) and not members.lacks(known, label):
            # This node has seen later commits, and a leg that does not answer may still have them.
            counted = {wwid for wwid in counted if not members.went_back(known, wwid, found[wwid])}
            return known, counted if members.missing(known, counted) else set(), found
        return label, counted, found

    answers, errors = ask(
        Lane.LABELS, wwids, lambda lun: read_label(lun, known), lambda some: not members.missing(*judge(some)[:2])
    )
    label, counted, found = judge(answers)
    if members.missing(label, counted) and found.keys() - counted:
        raise _restored(label, found, counted)
    _require(label, counted, errors)
    if label.stack != MIRROR:
        raise LostRace("it is no longer a mirror", device=label.volume)
    return label, counted, found


def _restored(label: Label, found: Mapping[str, Label], counted: set[str]) -> Restored:
    times = (
        f"leg {wwid} {'has' if wwid in found else 'does not answer, and had'} "
        + members.data_time(wwid, found.get(wwid, label))
        for wwid in sorted(members.legs(label))
    )
    what = "hosts or arrays were restored from backups or snapshots, and its disks are from different times"
    error = Restored(f"{what}: {'; '.join(times)}", device=label.volume)
    error.outdated = frozenset(found.keys() - counted)
    return error


def ask_majority(ask: Ask, label: Label, wwids: Iterable[str], task: Callable[[Lun], T]) -> dict[str, T]:
    """Reservation commands. NoMajority if the volume cannot be served from those where they succeed."""
    answers, errors = ask(Lane.KEYS, wwids, task, lambda some: not members.missing(label, some))
    _require(label, answers, errors)
    return answers


def _require(label: Label, wwids: Iterable[str], errors: Mapping[str, Exception]) -> None:
    if why := members.missing(label, set(wwids)):
        causes = "".join(f"; {wwid}: {getattr(error, 'what', error)}" for wwid, error in sorted(errors.items()))
        raise NoMajority(why + causes, device=label.volume)


@dataclass(frozen=True, slots=True, kw_only=True)
class MirrorPorts:
    """`record`: Q6. `prepare` makes the partitions of a LUN that joins. `settle_s`: see `acquisition/in_flight.py`."""

    identity: Identity
    ask: Ask
    clock: Clock
    record: Callable[[Label], None]
    prepare: Callable[[Lun], None]
    settle_s: float
    unix_s: Callable[[], float]
    await_abandoned: Callable[[str], None] = lambda wwid: None
    """Waits for the commands of closed sessions, which a PREEMPT AND ABORT on LIO does not end."""


class Taken(NamedTuple):
    """A label that was read back from a member, and the time at which its write began."""

    label: Label
    began_s: float


@dataclass(slots=True, kw_only=True, eq=False)
class MirrorHandle(Handle):
    """`label` is the last committed one. One thread may `verify` while another one commits.

    A slow member finishes its write after the commit has returned, so each write records its own result."""

    luns: tuple[Lun, ...] = ()
    label: Label | None = None
    ports: MirrorPorts
    proposed: Label
    taken: dict[str, Taken] = field(default_factory=dict)
    """The last label that each member has taken from this handle."""
    proven_s: Mapping[str, float] = field(default_factory=dict)
    """The committed label exposes a member that is restored to a moment before this time."""
    refusing: frozenset[str] = frozenset()
    """Who answered the last commit with an error."""
    answering: frozenset[str] = frozenset()
    failing: frozenset[str] = frozenset()
    """Who answered the last `verify`: well, or with an error."""
    unfenced: dict[str, str] = field(default_factory=dict)
    """Why the last attempt to fence a member failed that has returned or joins."""
    diverged: dict[str, Label] = field(default_factory=dict)
    """The legs that Q9 protects, each with its own label."""
    _discarded: dict[str, Label] = field(default_factory=dict)
    _branched: bool = False
    _fenced: dict[str, float] = field(default_factory=dict)
    """From when on no write of an earlier owner can land there."""
    _results: dict[str, Label] = field(default_factory=dict)
    """The writes that have succeeded since the last proposal."""
    _writing: set[str] = field(default_factory=set)
    _restored: set[str] = field(default_factory=set)
    _went_back: dict[str, Label] = field(default_factory=dict)
    """The older label that was found on a member, until that member takes a new one."""
    _trusted: frozenset[str] = frozenset()
    """The legs that Q10 applies to. The survivors of a takeover have only just answered, so it has none."""

    @property
    def current(self) -> frozenset[str]:
        """The members that have taken the last proposal, or have since taken one that differs only by a heartbeat."""
        label, results = self.proposed, self._results.copy().items()
        return frozenset(wwid for wwid, own in results if own is label or members.is_label_heartbeat(own, label))

    @classmethod
    def acquire(cls, known: Label, ports: MirrorPorts, *, floor: int, intent: Intent, settle: Settle) -> MirrorHandle:
        """Q1 and Q2. `known`: a recent label. The other arguments are those of `acquisition.acquire`."""
        ask, identity = ports.ask, ports.identity
        label, there, found = read_majority(ask, known, known.wwids)
        states = ask_majority(ask, label, there.intersection(label.wwids), lambda lun: survey_state(lun, identity))
        keys = [key for state in states.values() for key in state.keys]
        epoch = next_epoch(keys, cluster_tag=identity.tag, floor=max(floor, *(own.epoch for own in found.values())))
        intent(epoch)
        handle = cls(key=identity.key(epoch), ports=ports, proposed=label)
        ask_majority(ask, label, states, handle._fence)
        if members.missing(label, handle._usable()):
            settle()
        label, there, _ = read_majority(ask, label, handle._usable())
        if label.epoch >= epoch:
            raise LostRace(
                f"the label already has epoch {label.epoch}; this node has epoch {epoch}", device=label.volume
            )
        handle.proposed = label  # the old owner went on until it was fenced
        label = members.changed(label, members.having(label, COMPLETE) - there, state=STALE)
        handle.commit(replace(label, epoch=epoch, owner=identity.node_name, wanted="started"))
        return handle

    def adopt(self) -> None:
        """After a restart of hactld, with the recorded proposal."""

        def find(lun: Lun) -> None:
            own = read_label(lun, self.proposed)
            if own and own.epoch >= self.epoch:
                self._fenced[lun.wwid] = 0.0

        ask_majority(self.ports.ask, self.proposed, self.proposed.wwids, find)
        self.verify()
        self._trusted = frozenset(members.legs(self.proposed))
        self.commit(self.proposed)

    def verify(self) -> None:
        """LostRace, or NoMajority while too few answer. Members that have returned or join are fenced."""
        label, ask, outdated = self.proposed, self.ports.ask, self._outdated()
        fenced = {wwid for wwid in label.wwids if wwid in self._fenced}
        good, errors = ask(Lane.KEYS, fenced, self._look, lambda some: not members.missing(label, {*some} - outdated))
        self.answering, self.failing = frozenset(good), frozenset(errors)
        self._end_if_lost(errors)
        _require(label, good, errors)
        if members.missing(label, good.keys() - outdated):  # Only a new owner could commit a label.
            self._end_if_lost({wwid: LostRace("it was restored to an earlier state", device=wwid) for wwid in outdated})
        self._end_if_lost(ask(Lane.KEYS, set(label.wwids) - fenced, self._fence_late, lambda _: True)[1])

    def commit(self, label: Label, awaited: Collection[str] = ()) -> Label:
        """`label` is made from `proposed`. NoMajority: it stays proposed, and the next owner may find it.

        The `awaited` members get as much time as if the majority needed them."""
        self._end_if_lost({})
        taken, restored = self.taken.copy(), self._restored.copy()
        for seq in {own.label.seq for own in taken.values()}:
            label = members.changed(label, [wwid for wwid, own in taken.items() if own.label.seq == seq], seen=seq)
        label = replace(members.forgetting(label, restored), seq=self.proposed.seq + 1)
        label = self._continuing_history(label)
        self.ports.record(label)
        self._branched = True
        self._restored -= restored
        for wwid in set(self.proposed.wwids) - set(label.wwids):
            self._fenced.pop(wwid, None)
            self.diverged.pop(wwid, None)
            self.taken.pop(wwid, None)
        self.proposed = label
        self._results.clear()
        self._distribute(label, awaited)
        self.label, self._trusted = label, frozenset(members.having(label, COMPLETE))
        self.proven_s = {wwid: own.began_s for wwid, own in taken.items()}
        return label

    def _distribute(self, label: Label, awaited: Collection[str]) -> None:
        """Q10 and Q2."""
        written, errors = set[str](), dict[str, Exception]()

        def write(wwids: set[str], is_enough: Callable[[set[str]], bool]) -> bool:
            def have(answers: Mapping[str, bool]) -> set[str]:
                return written | {wwid for wwid, has_it in answers.items() if has_it}

            task = partial(self._write, label)
            answers, failed = self.ports.ask(Lane.LABELS, wwids, task, lambda so_far: is_enough(have(so_far)))
            written.update(have(answers))
            errors.update(failed)
            self.refusing = frozenset(errors)
            self._end_if_lost(errors)
            return is_enough(written)

        complete = members.having(label, COMPLETE)
        if self.drops_a_leg(label) and not write(self._usable() & complete, bool):
            raise NoMajority(f"its last complete leg {min(complete)} takes no label", device=label.volume)
        write(self._usable() - written, lambda have: members.is_majority(label, have) and have.issuperset(awaited))
        if not members.is_majority(label, written):
            _require(label, written, errors)

    def _continuing_history(self, label: Label) -> Label:
        """Q9."""
        if label.stack != MIRROR:
            return label
        annex, complete = label.annex, members.having(label, COMPLETE)
        if not self._branched or members.having(self.proposed, COMPLETE) - complete:
            needed_seq = min(members.of(label)[wwid].seen for wwid in members.legs(label))
            annex = annex.branched(Branch(label.seq, secrets.token_hex(5)), needed_seq)
        times = {wwid: unix_s for wwid, unix_s in annex.data_unix_s.items() if wwid in label.wwids}
        # A leg can stay complete for seconds after it has gone, so a silent one gets the time of the label that it has.
        now_s = int(self.ports.unix_s())
        silent = (complete & times.keys()) - self.answering if self.answering else set()
        times |= dict.fromkeys(silent & self.current, min(max(times.values(), default=now_s), now_s))
        times |= dict.fromkeys(complete - silent, now_s)
        committed = self.label.seq if self.label else annex.committed
        return replace(label, annex=replace(annex, committed=committed, data_unix_s=times))

    def discard(self, wwid: str) -> None:
        """The order to overwrite a diverged leg. No bitmap covers its differences, so it becomes blank BEFORE."""
        if own := self.diverged.get(wwid):
            self.commit(members.forgetting(self.proposed, [wwid]))
            self._discarded[wwid] = own

    def answers(self, wwid: str) -> bool:
        """Returns whether the member answers reservation commands just now, so that its connection works."""
        good, errors = self.ports.ask(Lane.KEYS, [wwid], self._look, lambda _: True)
        if not (good or errors) and wwid in self.current:  # That label may be older than the failure.
            self.commit(self.proposed)
        return wwid in good or (wwid not in errors and wwid in self.current)

    def behind(self) -> set[str]:
        """Returns the members that could be given the label, and do not have it."""
        return self._usable() & self.answering - self.current

    def takers(self) -> set[str]:
        """Returns the members that have taken exactly the last proposal."""
        return {wwid for wwid, own in self.taken.copy().items() if own.label is self.proposed}

    def is_writing(self, wwid: str) -> bool:
        return wwid in self._writing

    def drops_a_leg(self, label: Label) -> bool:
        """Returns whether Q10 applies to this label."""
        complete = members.having(label, COMPLETE)
        return bool(complete and self._trusted - complete)

    def _outdated(self) -> set[str]:
        """Returns the restored members whose restore is not committed, but on a disk for the next owner to find."""
        label, taken = self.label or self.proposed, self.taken.copy().values()
        return {
            wwid
            for wwid, own in self._went_back.copy().items()
            if members.went_back(label, wwid, own)
            and any(each.label.seq > label.seq and not members.went_back(each.label, wwid, own) for each in taken)
        }

    def _usable(self) -> set[str]:
        now_s = self.ports.clock()
        return {wwid for wwid in self.proposed.wwids if self._fenced.get(wwid, now_s + 1) <= now_s}

    def _end_if_lost(self, errors: Mapping[str, Exception]) -> None:
        for wwid, error in errors.items():
            if isinstance(error, LostRace) and wwid in self.proposed.wwids:
                self.lost = self.lost or Lost(rival=None, reason=error.what, device=wwid)
        if self.lost:
            raise LostRace(self.lost.reason, device=self.lost.device)

    def _fence_late(self, lun: Lun) -> None:
        """Nobody may wait for its end any more."""
        try:
            own = read_label(lun, self.proposed)
            if own and own.epoch < self.epoch and self._is_protected(lun.wwid, own):
                self.diverged[lun.wwid] = own
            else:
                self._fence(lun)
                self.diverged.pop(lun.wwid, None)
        except Exception as error:
            self.unfenced[lun.wwid] = str(error)
            self._end_if_lost({lun.wwid: error})
            raise
        self.unfenced.pop(lun.wwid, None)

    def _is_protected(self, wwid: str, own: Label) -> bool:
        label = self.proposed
        return members.lacks(label, own) and wwid in members.legs(label) and self._discarded.get(wwid) != own

    def _fence(self, lun: Lun) -> None:
        if lun.wwid in self._fenced:  # by a task that was given up
            return
        own = read_label(lun, self.proposed)
        if own and own.epoch >= self.epoch:
            # This key was here before, or a newer one: it must not be registered again.
            self._look(lun)
            self._fenced[lun.wwid] = 0.0
            return
        begun = self.key.value in survey_state(lun, self.ports.identity).keys
        stopwatch = Stopwatch(self.ports.clock)
        contest = Contest(lun, self, stopwatch, force=False, served=own.epoch if own else None)
        contest.run()
        self.ports.await_abandoned(lun.wwid)
        self.timings += stopwatch.timings
        if own is None:
            self.ports.prepare(lun)
        over = contest.earlier.over and not begun
        self._fenced[lun.wwid] = 0.0 if over else self.ports.clock() + self.ports.settle_s

    def _look(self, lun: Lun) -> None:
        one = Handle(key=self.key, luns=(lun,), label=None)
        verdict = handles.verify(one)
        if isinstance(verdict, Lost):
            raise LostRace(verdict.reason, device=lun.wwid)
        if verdict.strangers:
            handles.expel(one)

    def _write(self, label: Label, lun: Lun) -> bool:
        """False: the member went back. Its label shows that until a committed one does."""
        wwid, began_s = lun.wwid, self.ports.clock()
        self._writing.add(wwid)
        try:
            own = read_label(lun, label)
            if own and own.epoch > self.epoch:
                raise LostRace(f"its label has epoch {own.epoch}", device=wwid)
            if own and self._is_protected(wwid, own):
                raise LostRace("its label has commits that this node does not know", device=wwid)
            if own and any(members.went_back(each, wwid, own) for each in (label, self.label or label)):
                self.taken.pop(wwid, None)
                self._restored.add(wwid)
                self._went_back[wwid] = own
                return False
            self._went_back.pop(wwid, None)
            for slot in range(COPIES):
                handles.write_copy(lun, label, slot)
            self.taken[wwid], self._results[wwid] = Taken(label, began_s), label
            return True
        finally:
            self._writing.discard(wwid)
