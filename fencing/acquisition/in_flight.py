"""Can writes of the previous owner still reach a device whose reservation was taken over? Pure.

PREEMPT AND ABORT ends what its victim has in flight before it answers. That the victim's key is gone proves nothing:
LIO removes the key first. So only the sender of the command knows that the writes are over, and only if it got the
answer. If the path or the sender died meanwhile, the next taker finds no victim to preempt any more, and perhaps a
write that still lands, later than the replay of the journal.

The label helps: it names the epoch that served last, and a newer epoch is written there only after an acquisition that
knew, for every device, that earlier writes were over. So they are over on this device if

1. the holder that was replaced had the label's epoch, so that nobody took the device in between; and
2. every PREEMPT AND ABORT of this acquisition was answered. If the holder was this node itself, its key was replaced by
   a REGISTER and there was nothing to preempt: its writes ended with its mount (`DeviceBusy` otherwise), or with the
   session when it lost its power.

Some devices cannot abort, so rule 2 never holds there after a change of owners. An owner that leaves such a device in
order says so in the label (`Label.drained`), after its last write has completed. That replaces both rules if the holder
that was replaced had this epoch.

In all other cases the taker waits before it writes the label, for as long as a device may need to finish or fail what
it had begun; its reservation lets nothing new in. LOGICAL UNIT RESET is made for this, but LIO of Linux 6.1 waits in it
for the data of half-received writes: from a frozen host they never come, and the target hangs for good.

A device without any registration was open to everybody just before (a power loss without persistence, CLEAR). Nothing
can be known then; docs/internals/fencing.md says what that means.
"""

from __future__ import annotations

from fencing.model import Key, ReservationState

SETTLE_S = 15
"""How long a device gets to finish the writes of an old owner, where nothing shows their end. This is an assumption
about storage, the only one of its kind: writes that a device has begun take milliseconds."""


class EarlierWrites:
    """One device, one acquisition under `key`.

    `served`: the epoch in the label; None where no label counts (a device that is being formatted, a witness), so that
    only rule 2 does. `drained`: an epoch that is known to write no more, or 0.
    """

    def __init__(self, key: Key, served: int | None, drained: int = 0) -> None:
        self._key = key
        self._served = served
        self._drained = drained
        self._replaced: tuple[int, ...] = ()
        self._answered = True
        self._open = True

    @property
    def over(self) -> bool:
        """To be asked when the device is owned."""
        if self._drained and self._replaced_epoch(self._drained):
            return True
        return self._answered and (self._served is None or self._open or self._replaced_epoch(self._served))

    def saw(self, state: ReservationState) -> None:
        """The device was read."""
        if self._key.value not in state.holders:
            self._replaced = state.holders
            self._open = self._open and not set(state.keys) - {self._key.value}

    def preempted(self, *, answered: bool) -> None:
        """A preempt was sent. `answered`: it was a PREEMPT AND ABORT, and the device reported its success."""
        self._answered = self._answered and answered

    def _replaced_epoch(self, epoch: int) -> bool:
        if len(self._replaced) != 1:
            return False
        holder = Key.parse(self._replaced[0])
        return holder.belongs_to(self._key.cluster_tag) and holder.epoch == epoch
