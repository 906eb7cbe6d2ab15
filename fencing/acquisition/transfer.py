"""Makes the LUNs of another cluster's volume, or copies of them, a volume of this cluster.

The order of the steps makes every interruption harmless:

1. All LUNs are fenced, and the other cluster's keys are preempted. That cluster never preempts a key that is not its
   own, so it cannot write again. Nothing shows that its last writes have ended, so they are waited for.
2. The labels are read again, because their owner may have changed them until then, and the new label is made from them.
3. The LUNs with data get the new label, which says "stopped" and has a higher epoch than all old ones. One copy is
   written at a time, so each LUN always has a valid label. The first new copy names all LUNs: a repeated import needs
   nothing else.
4. Only then are the empty disks that complete a mirror prepared and labelled. A repeated import therefore knows that
   what it finds on them is its own work.
5. One last write offers the volume to the nodes.

Between its two writes a LUN has copies of two clusters. No node uses such a LUN, and only an import reads it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, replace

from fencing.acquisition.acquire import Intent, Settle, fence, offer, stamp
from fencing.acquisition.handle import must_be_good
from fencing.acquisition.timing import Stopwatch
from fencing.errors import LabelError, LabelProblem, LostRace
from fencing.label import FoundLabel, Label, TwoOwners
from fencing.model import Identity
from fencing.port import LabelStore, Lun


@dataclass(frozen=True, slots=True)
class _ChangingLabels:
    """Reads labels of two clusters on one LUN as the newer one, and damaged labels as none."""

    store: LabelStore

    def read(self) -> FoundLabel | None:
        try:
            return self.store.read()
        except TwoOwners as error:
            if len({copy.volume_uuid for copy in error.found.copies if copy}) > 1:
                raise
            return error.found
        except LabelError as error:
            if error.problem is not LabelProblem.DAMAGED:
                raise
            return None

    def write(self, label: Label, slot: int) -> None:
        self.store.write(label, slot)

    def close(self) -> None:
        self.store.close()


def read_any(lun: Lun) -> FoundLabel | None:
    """Returns the label that an import goes by. Raises FencingError if the LUN may have one that cannot be read."""
    return _ChangingLabels(lun.labels).read()


def transfer(
    luns: Sequence[Lun],
    identity: Identity,
    *,
    floor: int,
    intent: Intent,
    stopwatch: Stopwatch,
    settle: Settle,
    decide: Callable[[], tuple[Label, Collection[str]]],
    prepare: Callable[[Lun], None],
) -> Label:
    """`decide` reads the LUNs, and returns the new label and the WWIDs of the empty disks. That label has the
    highest epoch that was found. `prepare` is called for each LUN before it gets the label."""
    handle = fence(luns, identity, floor=floor, intent=intent, stopwatch=stopwatch, force=True, settle=settle, served=0)
    label, empty = decide()
    if label.epoch >= handle.epoch or set(label.all_wwids) != {lun.wwid for lun in luns}:
        raise LostRace("a node has just used the volume", device=label.volume)
    wanted, label = label.wanted, replace(label, wanted="stopped", epoch=handle.epoch, seq=label.seq + 1, round=0)
    for is_empty in (False, True):
        group = [lun for lun in handle.luns if lun.labelled and (lun.wwid in empty) == is_empty]
        for lun in group:
            must_be_good(handle)
            prepare(lun)
        changing = tuple(replace(lun, labels=_ChangingLabels(lun.labels)) for lun in group)
        stamp(replace(handle, luns=changing), label, stopwatch=stopwatch)
    handle.label = label
    must_be_good(handle)
    if wanted != label.wanted:
        offer(handle, wanted)
    return handle.label
