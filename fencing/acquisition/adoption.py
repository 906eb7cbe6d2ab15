"""Makes a volume of LUNs that already hold another server's data. The label goes on a LUN of its own.

The data LUNs are fenced together with the label's LUN, under the same key, and are never written. The order of the
steps makes every interruption harmless:

1. The label is written first, as that of a stopped volume without an owner. So no data LUN is ever reserved without a
   label that names it, and removing the volume releases it.
2. All LUNs are fenced. From then on the old server cannot write, so one more look at the data is final.
3. The label gets the new epoch, and one last write offers the volume to the nodes.

Until that last write, the label shows that the adoption is `unfinished`. The old server may then be running again, so
only a repeated adoption may reserve the data LUNs. Everything else that takes a volume calls `refuse_unfinished`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace

from fencing.acquisition.acquire import Intent, fence, offer, register, stamp, survey_state
from fencing.acquisition.handle import Handle, label_of, require_data_luns
from fencing.acquisition.ownership import foreign_keys
from fencing.acquisition.timing import Stopwatch
from fencing.errors import FormatRefused, LostRace, some
from fencing.label import Label
from fencing.model import Identity
from fencing.port import Lun


def has_our_key(lun: Lun, identity: Identity) -> bool:
    keys = lun.port.read().keys
    return len(foreign_keys(keys, identity.tag)) < len(keys)


def is_reserved_by_us(lun: Lun, identity: Identity) -> bool:
    holders = lun.port.read().holders
    return len(foreign_keys(holders, identity.tag)) < len(holders)


def remove_our_keys(lun: Lun, identity: Identity, key: int) -> None:
    """Removes the keys that an interrupted command left on an unreserved data LUN. The LUN stays open to all hosts."""
    if has_our_key(lun, identity):
        survey_state(lun, identity)
        register(lun, key)
        lun.port.clear(key)


def take_data(
    handle: Handle,
    data: Sequence[Lun],
    label: Label,
    identity: Identity,
    *,
    intent: Intent,
    stopwatch: Stopwatch,
    blocker: Callable[[], str | None],
) -> Label:
    """`handle` owns the label's LUN, and the client records are there already. `blocker` says who uses the data.

    Raises DeviceBusy or ForeignOwner before anything is changed. After FormatRefused the data LUNs are free again."""
    [label_lun] = handle.luns
    require_data_luns(label, data)
    for lun in data:
        survey_state(lun, identity)
    label = replace(label, wanted="stopped", epoch=handle.epoch)
    stamp(handle, label, stopwatch=stopwatch)
    handle = fence([label_lun, *data], identity, floor=handle.epoch, intent=intent, stopwatch=stopwatch)
    found = label_lun.labels.read()
    if found is None or found.label.epoch != label.epoch:
        raise LostRace(f"another command or node has taken volume {label.volume}", device=label_lun.wwid)
    if user := blocker():
        for lun in data:
            lun.port.clear(handle.key.value)
        raise FormatRefused(
            f"{user}. It is not reserved any more, but some writes of its user may have failed",
            device=some(label.data_wwids),
            next_action=f"unmount it and repeat this command, or run `hactl volume remove {label.volume}`",
        )
    stamp(handle, replace(label, epoch=handle.epoch, seq=label.seq + 1), stopwatch=stopwatch)
    offer(handle, "started")
    return label_of(handle)
