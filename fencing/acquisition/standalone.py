"""Takes and gives up reservations for other programs, which may have no label and no successor."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from fencing.acquisition import acquire
from fencing.acquisition.handle import REPEATS_MAX, Handle, update_label, verify
from fencing.acquisition.ownership import Lost
from fencing.acquisition.spread import Spread, in_turn
from fencing.acquisition.timing import Clock, Stopwatch
from fencing.errors import NoEffect, PortError
from fencing.model import Identity
from fencing.port import Lun


@dataclass(frozen=True, slots=True)
class Released:
    """No device has the handle's key any more."""


def fence(
    luns: Sequence[Lun],
    identity: Identity,
    *,
    floor: int,
    intent: acquire.Intent,
    clock: Clock,
    force: bool = False,
    spread: Spread = in_turn,
) -> Handle:
    """Takes the reservations as `acquire` does, but neither reads nor writes a label."""
    stopwatch = Stopwatch(clock)
    return acquire.fence(luns, identity, floor=floor, intent=intent, stopwatch=stopwatch, force=force, spread=spread)


def release(handle: Handle) -> Released | Lost:
    """Gives up an unmounted volume without a successor. Its devices then accept writes from every host, including the
    queued writes of a frozen one, so a volume that is only stopped should stay reserved."""
    verdict = verify(handle)
    if isinstance(verdict, Lost):
        return verdict
    if handle.label is not None:
        handle.label = replace(handle.label, owner="")
        update_label(handle, lambda label: label)
    # Contenders meet on the first device, so it is given up last.
    for lun in reversed(handle.luns):
        _unregister(lun, handle.key.value)
    handle.lost = Lost(rival=None, reason="released")
    return Released()


def _unregister(lun: Lun, key: int) -> None:
    """The reservation ends with its holder's registration. Reading back decides, whatever the command reported."""
    what = "the device reported success, but kept the registration"
    failure: PortError = NoEffect(what, device=lun.port.device, operation="unregister", own_key=key)
    for _ in range(REPEATS_MAX):
        try:
            lun.port.register(key, 0)
        except PortError as error:
            failure = error
        if key not in lun.port.read().keys:
            return
    raise failure
