"""The JSON messages between hactld and node watch. docs/internals/nodewatch.md lists them all.

Most messages of hactld are events of the core, field by field. Those about the witness:

node watch -> hactld   {"t":"race","id":3,"expected":{"naa.6…":4},"forced":false}   {"t":"watch","epoch":5}
hactld -> node watch   {"t":"raced","id":3,"outcome":"won","epoch":5,"claimed":["naa.6…"],"why":""}
                       {"t":"held","epoch":5,"at_ms":81234,"good":true}
                       {"t":"witness","luns":{"naa.6…":[5,1]},"problem":""}         {"t":"force-witness"}
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from fs.shared.decode import converter, structure
from nodewatch import events as ev
from nodewatch.wire.heartbeat import LunClaim

EPOCH_MAX = (1 << 32) - 1
OWNER_MAX = 4095
_EVENTS: Mapping[str, type[ev.Event]] = {
    "beat": ev.DaemonBeat,
    "refresh": ev.ViewWanted,
    "limit": ev.GateLimited,
    "disks": ev.DisksNamed,
    "prove": ev.ProofWanted,
    "off": ev.NodesOff,
    "revoke": ev.RevokeRequested,
    "restore": ev.RestoreRequested,
    "propose": ev.ChangeProposed,
    "accept": ev.ChangeOffered,
    "raced": ev.Raced,
    "held": ev.WitnessChecked,
    "witness": ev.WitnessRead,
    "force-witness": ev.WitnessForced,
}


def event_of(message: Mapping[str, Any], now_ms: int) -> ev.Event:
    """From hactld. Raises ValueError for what is not valid."""
    kind = _EVENTS.get(message["t"])
    if kind is None:
        raise ValueError(f"unknown kind {message['t']!r}")
    event = structure(kind, {**message, "now_ms": now_ms})
    # A check from the future, or an epoch that fits no key, would poison what follows.
    if isinstance(event, ev.WitnessChecked):
        _within(event.at_ms, now_ms)
    if isinstance(event, ev.WitnessChecked | ev.Raced):
        _within(event.epoch, EPOCH_MAX)
    return event


def _within(value: object, most: int) -> int:
    if type(value) is not int or not 0 <= value <= most:
        raise ValueError(f"{value!r} is not a number from 0 to {most}")
    return value


def _lun_claim(value: Any, _: object) -> LunClaim:
    epoch, owner = value
    return LunClaim(_within(epoch, EPOCH_MAX), _within(owner, OWNER_MAX))


converter().register_structure_hook(LunClaim, _lun_claim)
