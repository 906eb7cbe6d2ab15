"""Levels of fencing: what must be known of a lost node before another one gets its volumes. Pure.

Theory. The disk decides who may write. So the reservation is the first level, and where the storage holds reservations
the taker makes one whatever the other levels found. What each level proves:

reservation  the disk refuses the lost node. Proves nothing where the storage is known not to hold reservations.
power        the node's power was read back as off: it neither writes nor serves. It also ends the wait for its lease
             (R10 of nodewatch/lease/own.py).
watchdog     so much time has passed since its last possible lease (`Timing.reset_after_ms`) that its watchdog has reset
             it, unless it had released every volume before.

Rules
  L1  Levels are tried in the configured order; the first that proves enough decides. One that failed gives way to the
      next. A proof counts whatever its place in that order, also when an administrator asked for it.
  L2  A volume whose storage holds reservations never waits for a level that failed: the disk decides.
  L3  A volume whose storage does not hold them goes to nobody before another level proved that the node stopped.
  L4  "Off" is read back. An agent that fails, hangs or reports anything else than "off" has proved nothing. An
      administrator may read it instead of the agent (`hactl node confirm-off`).
  L5  An agent is run only against a node that a majority revoked: a node without quorum switches nobody off.
  L6  On storage that holds no reservations a node begins to write (takes the disk, mounts) only while its lease runs:
      an assignment that was delayed in a frozen process must not take effect after the node was taken for stopped.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import assert_never

from fencing.preflight.promises import StoragePromise, is_accepted

CONFIRMED, PENDING = "confirmed", "pending"


class Level(StrEnum):
    RESERVATION = "reservation"
    POWER = "power"
    WATCHDOG = "watchdog"


NEEDED_TO_FENCE = (
    StoragePromise.CAPABILITIES,
    StoragePromise.OPERATIONS,
    StoragePromise.CONFLICT,
    StoragePromise.FENCE,
    StoragePromise.LATE_WRITES,
)
"""Where storage breaks one of these promises, the reservation proves nothing."""


def reservations_hold(risk: str) -> bool:
    """`risk`: the broken promises that were accepted when the volume was made, as its label lists them."""
    return not any(is_accepted(promise, risk) for promise in NEEDED_TO_FENCE)


class Power(StrEnum):
    """What is known of the attempt to switch a node off."""

    UNTRIED = "untried"
    RUNNING = "running"
    OFF = "off"
    FAILED = "failed"


@dataclass(frozen=True, slots=True, kw_only=True)
class Proof:
    """What is known of one node since a majority revoked it."""

    power: Power = Power.UNTRIED
    tries: int = 0
    """Runs of its agent that ended without "off"."""
    text: str = ""
    """The agent's last result, as text."""
    reset_in_ms: int | None = None
    """When its watchdog must have reset it; None = the watchdog is no level."""
    booting: bool = False
    """It was switched off, and became reachable again only recently."""

    @property
    def stopped_by(self) -> Level | None:
        """The level that proved that the node can neither write nor serve."""
        if self.power is Power.OFF:
            return Level.POWER
        return Level.WATCHDOG if self.reset_in_ms == 0 else None


NO_PROOF = Proof()


@dataclass(frozen=True, slots=True, kw_only=True)
class FencingVerdict:
    """`level` decided; None = the volume must wait, for the reason `why`. `power`: run the node's agent."""

    level: Level | None
    power: bool = False
    why: str = ""


def judge(
    order: Sequence[Level], proof: Proof, *, reserves: bool, refused: bool, may_switch: bool = True
) -> FencingVerdict:
    """May a volume of this lost node be given away? `reserves`: its storage holds reservations. `refused`: takers tried
    to fence the node on the disk, and all failed. Without `may_switch`, the power level counts as failed."""
    if proof.stopped_by is not None:
        return FencingVerdict(level=proof.stopped_by)
    failures: list[str] = []
    power = False
    for level in order:
        match level:
            case Level.RESERVATION:
                if reserves and not refused:
                    return FencingVerdict(level=level, power=power)
                failures.append("disk fencing failed" if reserves else "its storage enforces no reservations")
            case Level.POWER if not may_switch:
                failures.append("in maintenance mode, only `hactl fence --level power` switches it off")
            case Level.POWER:
                if not proof.tries:
                    return FencingVerdict(level=None, power=True, why="its power is being switched off")
                power = proof.power is Power.FAILED
                failures.append(f"its power is not known to be off: {proof.text}")
            case Level.WATCHDOG if proof.reset_in_ms is not None:
                return FencingVerdict(level=None, power=power, why="its watchdog may not have reset it yet")
            case Level.WATCHDOG:
                failures.append("its watchdog does not guarantee a reset")
            case _ as unreachable:
                assert_never(unreachable)
    if reserves:
        return FencingVerdict(level=Level.RESERVATION, power=power)
    return FencingVerdict(level=None, power=power, why="; ".join(failures))


def status(proof: Proof) -> dict[str, str]:
    """For `hactl status`: of a node that a majority revoked, the state of each level that was tried: CONFIRMED, PENDING
    or "failed: WHY"."""
    found = {Level.RESERVATION.value: CONFIRMED}
    if proof.power is not Power.UNTRIED:
        states = {Power.OFF: CONFIRMED, Power.FAILED: f"failed: {proof.text}"}
        found[Level.POWER.value] = states.get(proof.power, PENDING)
    if proof.reset_in_ms is not None:
        found[Level.WATCHDOG.value] = PENDING if proof.reset_in_ms else CONFIRMED
    return found
