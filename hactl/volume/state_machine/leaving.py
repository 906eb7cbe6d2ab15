"""How a volume is left (rule 4 of `machine.py`). Pure."""

from __future__ import annotations

from dataclasses import replace
from typing import TypeVar

from hactl.volume.state_machine.events import StepDone, VolumeStep
from hactl.volume.state_machine.phases import LeaveReason, Leaving, Standby, Stuck
from hactl.volume.state_machine.state import OPEN_PHASES, Exposure, MachineState, Runs, Tenure

STUCK_RETRY_MS = 2000

V = TypeVar("V", bound=MachineState)


def leave(volume: V, reason: LeaveReason, *, lost: bool = False) -> tuple[V, Runs]:
    orderly = (
        reason is not LeaveReason.FAILED and volume.phase in OPEN_PHASES and volume.tenure.gate is Exposure.EXPOSED
    )
    state = Leaving(reason=reason, lost=lost, drained=orderly, repeated=volume.stuck)
    return volume.start(state, VolumeStep.SHUT, forced=not orderly)


def continue_leaving(volume: V, state: Leaving, event: StepDone) -> tuple[V, Runs]:
    match event.step:
        case VolumeStep.SHUT:
            return volume.with_tenure(gate=Exposure.CLOSED).start(state, VolumeStep.UNEXPORT)
        case VolumeStep.UNEXPORT:
            return volume.start(state, VolumeStep.UNTRACK)
        case VolumeStep.UNTRACK if not (volume.mine or volume.stop or state.lost):
            return volume.start(state, VolumeStep.SEAL)
        case VolumeStep.UNTRACK:
            return volume.start(state, VolumeStep.UNMOUNT, forced=state.lost)
        case VolumeStep.SEAL:
            sealed = event.settled
            return volume.start(replace(state, lost=sealed), VolumeStep.UNMOUNT, forced=sealed, sealed=sealed)
        case VolumeStep.UNMOUNT:
            state = replace(state, drained=state.drained and event.settled)
            if volume.stop and not state.lost:
                return volume.start(state, VolumeStep.RELEASE)
            return _forget(volume, state)
        case VolumeStep.RELEASE:
            return _forget(volume, state)
        case _:
            return replace(volume, state=Standby(), tenure=Tenure(), stop=False), ()


def retry_leaving(volume: V, state: Leaving, step: VolumeStep) -> tuple[V, Runs]:
    if step is VolumeStep.RELEASE:
        # Nothing is mounted, and the disk may be gone permanently. `hactl volume stop` records the stop.
        return _forget(volume, state)
    return volume.enter(Stuck(reason=state.reason, lost=state.lost, retry_ms=volume.now_ms + STUCK_RETRY_MS)), ()


def _forget(volume: V, state: Leaving) -> tuple[V, Runs]:
    return volume.start(state, VolumeStep.FORGET, drained=state.drained)
