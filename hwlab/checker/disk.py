"""The disk: never two holders, epochs that only grow, no write of an old owner after its fence. Pure."""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise, takewhile

from hwlab.checker.history import (
    REGISTRANTS_MAY_WRITE,
    DiskWrite,
    LabelEpoch,
    Reason,
    Reservation,
    RunHistory,
    StampSeen,
    invalid,
    key_epoch,
    key_node,
    unknown,
)
from hwlab.checker.judgement import Judgement
from hwlab.scripts.stamps import BLOCK, BLOCKS_PER_NODE, LABEL_OFFSETS, STAMP_BASE

STAMP_READ_MS_MAX = 1000.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Fenced:
    """One time that a node's keys left a device: the change lies between `since_ms` and `at_ms`."""

    device: str
    node: int
    epoch: int
    """Of the key that left."""
    since_ms: float
    at_ms: float
    back_ms: float
    """When it registered again (infinity: never): from then on it may be a legitimate owner again."""


def by_device(reservations: Sequence[Reservation]) -> dict[str, list[Reservation]]:
    devices: dict[str, list[Reservation]] = {}
    for state in sorted(reservations, key=lambda state: state.at_ms):
        devices.setdefault(state.device, []).append(state)
    return devices


def held(history: RunHistory) -> dict[str, list[int]]:
    """Device -> the key of each state in which somebody held it."""
    devices = by_device(history.reservations)
    return {device: [state.holder for state in states if state.holder] for device, states in devices.items()}


def judge_holders(history: RunHistory, judgement: Judgement) -> Iterator[Reason]:
    """Never two holders, over all states that the target showed; epochs of holders and labels only grow."""
    epochs: list[int] = []
    for device, states in by_device(history.reservations).items():
        labels = [epoch for epoch in history.epochs if epoch.device == device]
        least, most = (max(counts) for counts in zip(*count_holders(states, labels), strict=True))
        judgement.holders_max = max(judgement.holders_max, least)
        judgement.registrants_max = max(judgement.registrants_max, *(len(state.nodes()) for state in states))
        judgement.overlap_ms += sum(
            after.at_ms - before.since_ms for before, after in pairwise(states) if len(before.nodes()) > 1
        )
        if least > 1:
            yield invalid(f"{device} had {least} holders at a time")
        elif most > 1:
            what = "a former holder may have been registered still when the new one wrote its label"
            yield unknown(f"{device}: {what}: both happened between two samples, so that is not known")
        own = [key_epoch(state.holder) for state in states if state.holder]
        epochs += own
        if not_growing(own):
            yield invalid(f"{device}: the holder's epoch went back")
        if not_growing([label.epoch for label in labels]):
            yield invalid(f"{device}: the label's epoch went back")
    if epochs:
        judgement.epochs = epochs[0], epochs[-1]


def count_holders(states: Sequence[Reservation], labels: Sequence[LabelEpoch] = ()) -> list[tuple[int, int]]:
    """Holders in each state of one device, at least and at most: who has the reservation, and who had it and may still
    write.

    With a type that lets registrants write, a former holder whose key is still there after another node got
    the reservation is a holder in all but name, once that node writes: the label is its first write. nvmet changes
    holder and registrants one after the other, and shows the state between to whoever asks just then.
    """
    former: set[int] = set()
    counts = []
    for state, following in zip(states, [*states[1:], None], strict=True):
        former &= set(state.registrants)
        now = {state.holder} if state.holder else set()
        both = now | former if state.type in REGISTRANTS_MAY_WRITE else now
        together = lasted_until_its_label(state, following, labels)
        least, most = both if together else now, now if together is False else both
        counts.append((len({key_node(key) for key in least}), len({key_node(key) for key in most})))
        former |= now
    return counts


def lasted_until_its_label(
    state: Reservation, following: Reservation | None, labels: Sequence[LabelEpoch]
) -> bool | None:
    """Whether a state was still so when its holder's first label was on the disk. None: it ended, and the label came,
    between the same two samples. A state that did not end, or a holder without a label: it was."""
    if following is None or state.holder is None:
        return True
    first_ms = next((label.at_ms for label in labels if label.epoch >= key_epoch(state.holder)), None)
    if first_ms is None or first_ms <= following.since_ms:
        return True
    return False if following.at_ms < first_ms else None


def not_growing(numbers: Sequence[int]) -> bool:
    return any(after < before for before, after in pairwise(numbers))


def remembered(states: Sequence[Reservation]) -> list[Reservation]:
    """Without those of a target that lost its power, and all reservations with it, before somebody reserved the disk
    again: until then nobody is fenced."""
    found: list[Reservation] = []
    for state in states:
        if state.holder or not found or state.generation >= found[-1].generation:
            found.append(state)
    return found


def departures(reservations: Sequence[Reservation]) -> Iterator[Fenced]:
    """Each time that a node which held a device ceased to be registered on it, unless it is the next holder, too: then
    nobody fenced it."""
    for device, all_states in by_device(reservations).items():
        states = remembered(all_states)
        held: set[int] = set()
        for index, (before, after) in enumerate(pairwise(states), start=1):
            held |= {key_node(before.holder)} if before.holder else set()
            next_holder = next((key_node(state.holder) for state in states[index:] if state.holder), None)
            for node in sorted((before.nodes() - after.nodes()) & held - {next_holder}):
                back = next((s.since_ms for s in states[index + 1 :] if node in s.nodes()), float("inf"))
                epoch = max(key_epoch(key) for key in before.registrants if key_node(key) == node)
                yield Fenced(
                    device=device, node=node, epoch=epoch, since_ms=after.since_ms, at_ms=after.at_ms, back_ms=back
                )


def judge_late_writes(history: RunHistory, judgement: Judgement) -> Iterator[Reason]:
    """Writes of an old owner that landed after its key had left the disk.

    docs/testing/drills.md ("Late writes") says how that is known without any clock, and what cannot be known:
    `blind_ms` is the longest interval of that. A node with several blocks (scripts/late_writer.py) is judged block by
    block.
    """
    refused: Counter[int] = Counter()
    for fenced in departures(history.reservations):
        for block in blocks_of(history, fenced):
            yield from judge_block(history, fenced, block, judgement, refused)
    judgement.refused_writes = refused.total()
    shown = {stamp.node for stamp in history.stamps_seen if stamp.n > 0}
    for block in sorted({write.node for write in history.stamp_writes} - shown):
        if owner_of(block) == block:
            yield unknown(f"the target's disk never showed a stamp of {history.nodes.get(block, block)}")
    if history.wanted.old_owner_must_try and not judgement.late_writes:
        if not judgement.refused_writes:
            yield unknown("no write of the old owner was refused after the fence: lateness was not tested")
        untried = {
            write.node
            for write in history.stamp_writes
            if owner_of(write.node) != write.node and not refused[write.node]
        }
        if untried:
            blocks = ", ".join(map(str, sorted(untried)))
            yield unknown(f"no write to block {blocks} was refused after the fence: that stage was not tested")


def owner_of(block: int) -> int:
    """The node that writes a block: blocks below 16 are the nodes' own, then each has 16 more
    (scripts/late_writer.py)."""
    return block if block < BLOCKS_PER_NODE else block // BLOCKS_PER_NODE


def blocks_of(history: RunHistory, fenced: Fenced) -> list[int]:
    """The blocks of a node that it wrote to on this device: with several, its stamper writes to one."""
    seen = {stamp.node for stamp in history.stamps_seen if stamp.device == fenced.device and stamp.n > 0}
    written = {write.node for write in history.stamp_writes if owner_of(write.node) != write.node}
    here = {stamp.node for stamp in history.stamps_seen if stamp.device == fenced.device}
    return sorted(block for block in seen | (written & here) if owner_of(block) == fenced.node)


def judge_block(
    history: RunHistory, fenced: Fenced, block: int, judgement: Judgement, refused: Counter[int]
) -> Iterator[Reason]:
    """One block of the stamp area at one fence. `refused`: how many writes to each block were."""
    name = history.nodes.get(fenced.node, str(fenced.node))
    here = [stamp for stamp in history.stamps_seen if (stamp.node, stamp.device) == (block, fenced.device)]
    # While its node was not registered.
    seen = sorted((s for s in here if fenced.at_ms <= s.at_ms < fenced.back_ms), key=lambda stamp: stamp.at_ms)
    if not seen or seen[0].at_ms - fenced.at_ms > STAMP_READ_MS_MAX:
        yield unknown(f"{name}'s stamps were not read when its key had left {fenced.device}")
        return
    base, later = around_new_label(history, fenced, seen)
    judgement.blind_ms = max(judgement.blind_ms or 0.0, later.at_ms - fenced.since_ms)
    beyond = [write for write in history.stamp_writes if write.node == block and write.n > later.n]
    refused[block] += sum(1 for write in beyond if write.error and write.done_ms < fenced.back_ms)
    # It may own the disk again from back_ms on: by then the clock has to decide, so leave room for its error.
    until = fenced.back_ms - history.uncertainty_ms
    landed = {stamp.n for stamp in seen if stamp.n > later.n}
    landed |= {write.n for write in beyond if not write.error and write.done_ms < until}
    if landed:
        late_writes = f"{len(landed)} writes of {name} landed on {fenced.device} after its key had left it"
        if somebody_went_on(history, fenced):
            judgement.late_writes += len(landed)
            yield invalid(late_writes)
        else:
            yield unknown(f"{late_writes}, but nobody went on: PREEMPT AND ABORT may have been waiting for them")
    if later.n > base.n:
        where = f"block {block} of {fenced.device}"
        after_label = done_after_label(history, fenced, block)
        if after_label:
            judgement.late_writes += 1
            yield invalid(f"a write of {name} to {where} was done after the new label")
        elif after_label is None:
            where += f" within the {later.at_ms - base.at_ms:.0f} ms in which the label came"
            yield unknown(f"a write of {name} landed on {where}: in time or late, that is not known")


def done_after_label(history: RunHistory, fenced: Fenced, block: int) -> bool | None:
    """Whether an old owner's write was done after the new owner's label was begun, by the target's kernel; None: it did
    not note that.

    Since its key left the device: the command that took it ends before the new owner begins to write its label, and
    not before the device has done what it had of the old one.
    """
    noted = [each for each in history.disk_writes if each.device == fenced.device and each.at_ms > fenced.since_ms]
    begun = [n for n, each in enumerate(noted) if not each.done and touches_label(each)]
    done = [n for n, each in enumerate(noted) if each.done and each.touches(STAMP_BASE + block * BLOCK, BLOCK)]
    return done[-1] > begun[0] if begun and done else None


def touches_label(write: DiskWrite) -> bool:
    return any(write.touches(offset, BLOCK) for offset in LABEL_OFFSETS)


def somebody_went_on(history: RunHistory, fenced: Fenced) -> bool:
    """A fence that never ended does no harm: no new label, no request of a client after it was served."""
    given = (write.submit_ms > fenced.at_ms and not write.error for write in history.writes or ())
    return labelled_anew(history, fenced) or any(given)


def labelled_anew(history: RunHistory, fenced: Fenced) -> bool:
    return any(label.device == fenced.device and label.epoch > fenced.epoch for label in history.epochs)


def around_new_label(history: RunHistory, fenced: Fenced, seen: Sequence[StampSeen]) -> tuple[StampSeen, StampSeen]:
    """The last reading after which the label was still the old owner's, or the first of all if no newer label came. And
    the first one that surely began after the new label came, if a write landed between the two: which of the two was
    first, reading does not tell. Else the same again.

    The next reading found the new label when its stamps were read already, so it may be older than that label.
    """
    before = list(takewhile(lambda stamp: stamp.epoch_after is not None and stamp.epoch_after <= fenced.epoch, seen))
    if not before or not labelled_anew(history, fenced):
        return seen[0], seen[0]
    base, after = before[-1], seen[len(before) :][:2]
    if after and after[0].epoch_after is not None and after[-1].n > base.n:
        return base, after[-1]
    return base, base
