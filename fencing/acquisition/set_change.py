"""Adding LUNs to a volume that is served, and replacing one.

No owner's set ever changes: from its first moment to its last, the owner of an epoch has the LUNs that it took. While
it serves, it only writes into the labels which ones the next owner takes. So "every LUN or none" needs no exception,
and a change ends with a planned move, or with any other takeover. The steps, for a new LUN N and the old one O:

1. The labels name N as `loose`: no part of the volume, and perhaps marked and reserved by it.
2. N gets the owner's key, a label that is older than all others, and its partitions (`prepare`).
3. The labels name N among `wwids`, as `joining`, and O as `leaving`. The first of these writes makes the new set valid.
4. The next owner takes the old LUNs and N. It moves data to N, and off O.
5. The labels name N as an ordinary LUN, and O as `loose`. Again the first write makes that valid.
6. The next owner takes the set without O, and makes O an ordinary disk (`release`).

To add a LUN is steps 1 to 4 and the first half of 5.

What others see between any two writes:

- The newest label of a volume says which LUNs it has; older ones may say otherwise. A node that sees only older ones
  cannot have a whole set: each set that there ever was shares a LUN with its successor, that LUN has the successor's
  label, and every set is taken whole.
- A node that read the labels before a change and fences afterwards has the wrong LUNs. So `acquire` reads them again
  when it has fenced them, since nobody else can write them then, and gives up if they name another set. Until then it
  has mounted and written nothing.
- If the write of step 3 or 5 reached some LUNs only, it counts: the next owner writes what it took into both copies on
  all of them before it uses any. No data lie on N before that, and O is not touched before the same has happened
  without it.
- An owner that ends after step 1 or 2 leaves N `loose`, and the next one makes it an ordinary disk. `release` may be
  repeated after any interruption: it takes the label off while the reservation still keeps others from writing, then
  the reservation, and the volume's own labels forget the LUN last.

A change is cancelled by one write of the labels. An owner that has not taken N knows that no data are there, and makes
it `loose` at once. Any other owner names N as `leaving` and nothing as `joining`; steps 4 to 6 then move the data back
to O and release N.

A mirror whose LUN O is gone for good has no owner, since no node can take it whole. Then an administrator's command
fences what is left, and does steps 1 to 3 with labels that do not name O any more. If O comes back, its label is older
than those of the others, and names a set that is not whole. It becomes `loose` then, and keeps its data.

Which step comes next follows from the labels alone, with what LVM or md say about their members
(`fs/mount/_assemble.py`). All nodes must know the format of these labels; the command refuses otherwise.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace

from fencing.acquisition.acquire import Contest, survey_state
from fencing.acquisition.handle import Handle, label_of, write_copy
from fencing.acquisition.ownership import foreign_keys
from fencing.acquisition.timing import Stopwatch
from fencing.errors import LabelError, LabelProblem
from fencing.label import COPIES, Label
from fencing.model import Identity
from fencing.port import Lun


def announced(label: Label, wwids: Iterable[str]) -> Label:
    """Step 1."""
    return replace(label, loose=tuple({*label.loose, *wwids}))


def extended(label: Label, new: Mapping[str, int], *, leaving: str = "", lost: str = "") -> Label:
    """Step 3. `new`: WWID -> bytes. `lost`: a LUN of a mirror that is gone for good."""
    wwids = tuple(sorted({*label.wwids, *new} - {lost}))
    return replace(
        label,
        wwids=wwids,
        # of a LUN whose size was never recorded it can only be said that it has one
        sizes=tuple(new.get(wwid) or label.size_of(wwid) or 1 for wwid in wwids),
        member=0,
        joining=tuple(sorted({*label.joining, *new} - {lost, leaving})),
        leaving=tuple(sorted({*label.leaving, leaving} - {lost, ""})),
        loose=tuple(wwid for wwid in label.loose if wwid not in new),
    )


def settled(label: Label) -> Label:
    """Step 5: the data are where they belong."""
    stay = tuple(wwid for wwid in label.wwids if wwid not in label.leaving)
    sizes = tuple(label.size_of(wwid) for wwid in stay)
    loose = (*label.loose, *label.leaving)
    return replace(label, wwids=stay, sizes=sizes, member=0, joining=(), leaving=(), loose=loose)


def cancelled(label: Label, wwids: Iterable[str]) -> Label:
    """These joining LUNs leave again, and all others stay."""
    return replace(label, joining=(), leaving=tuple(sorted(set(wwids) & set(label.wwids))))


def is_cancelled(label: Label) -> bool:
    """Not for a mirror with a witness."""
    return bool(label.leaving) and not label.joining


def prepare(
    handle: Handle,
    lun: Lun,
    identity: Identity,
    label: Label,
    *,
    still_good: Callable[[], None],
    make_partitions: Callable[[], None],
) -> None:
    """Step 2. `label`: that of step 3. The caller made sure that nothing is on the LUN. `still_good` raises if the
    handle is not.

    DeviceBusy, SharedNexus, ForeignOwner: nothing was changed on the LUN.
    """
    _own(handle, lun, identity)
    try:
        still_good()
    except Exception:  # the next owner may have released the LUN before, and would not do so again
        lun.port.clear(handle.key.value)
        raise
    for slot in range(COPIES):
        write_copy(lun, replace(label, seq=0), slot)
    make_partitions()


def release(
    handle: Handle, lun: Lun, identity: Identity, *, blank: Callable[[], None], erase: Callable[[], None]
) -> None:
    """Step 6, or the end of a change that got no further than step 2. `blank` removes all that says what is on the LUN,
    the label last; `erase` only the label.

    A LUN that has become something else meanwhile is left alone.
    """
    if lun.wwid in {*label_of(handle).wwids, *(each.wwid for each in handle.luns)}:
        raise ValueError(f"{lun.wwid} is part of the volume")
    found = None
    try:
        found = lun.labels.read()
    except LabelError as wrong:
        if wrong.problem is not LabelProblem.DAMAGED:  # as an interruption of what follows may leave it
            return
    keys = lun.port.read().keys
    others = found is not None and found.label.volume_uuid != label_of(handle).volume_uuid
    if others or foreign_keys(keys, identity.tag) or not (found or keys):
        return
    _own(handle, lun, identity)
    moved = found is None or lun.wwid in (*found.label.joining, *found.label.leaving)
    (blank if moved else erase)()  # one that was lost and is back may have the only copy of something
    lun.port.clear(handle.key.value)


def _own(handle: Handle, lun: Lun, identity: Identity) -> None:
    """With the volume's present key."""
    survey_state(lun, identity)
    Contest(lun, handle, Stopwatch(lambda: 0.0), force=False).run()
