"""The stop command of `hactl-drain.service`, which runs while both daemons still work.

It moves the volumes that can move. If only the daemons stop, the others stay mounted for the next hactld. If the host
shuts down, hactld releases them. `hactl/volume/steps/teardown.py` deals with whatever remains after that.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Callable

from hactl.config.installation import host_shuts_down
from hactl.errors import HaError
from hactl.protocol.client import call
from hactl.protocol.nodes import DrainNode, ResumeNode, StopNode
from hactl.protocol.phases import VolumePhase
from hactl.protocol.status import ClusterStatus, GetStatus, NodeStanding, VolumeStatus

POLL_S = 0.2
ANSWER_S = 10.0
OTHERS_S = 2.0
"""A volume is given up if no other node becomes ready for it within this time."""
ESTIMATE_S = 5.0
"""How long a copy may take to begin and to estimate its duration."""
RELEASE_S = 45.0
"""The services of a volume may take 30 s to stop. The flush and the unmount follow."""
PRIMARY_S = 10.0
"""How long this node keeps its disks for a primary that is about to release a volume."""


def _holds(node: str, volume: VolumeStatus) -> bool:
    return volume.phases.get(node) not in (None, VolumePhase.STANDBY)


def _held(state: ClusterStatus) -> list[VolumeStatus]:
    return [volume for volume in state.volumes if _holds(state.me, volume)]


def _can_move(volume: VolumeStatus, state: ClusterStatus) -> bool:
    phase = volume.phases[state.me]
    return phase == VolumePhase.LEAVING or (phase != VolumePhase.STUCK and bool(state.leader and volume.next))


def _awaiting_copy(state: ClusterStatus) -> list[VolumeStatus]:
    """Returns the volumes that have their only complete leg here, although all hosts of their disks stay in service."""
    staying = {node.name for node in state.nodes if node.state == NodeStanding.ALIVE and not node.standby} | {state.me}
    served = (volume for volume in state.volumes if volume.is_served and volume.data_on == (state.me,))
    return [volume for volume in served if staying.issuperset(volume.hosts.values())]


def _being_released(state: ClusterStatus) -> list[VolumeStatus]:
    """Returns the volumes that have a disk here, and that another node is about to unmount."""
    others = [node for node in state.nodes if node.state == NodeStanding.ALIVE and node.name != state.me]
    return [
        volume
        for volume in state.volumes
        if state.me in volume.hosts.values()
        and any(_holds(node.name, volume) and (node.standby or state.me in volume.needs) for node in others)
    ]


def _wait_for(
    pending: Callable[[ClusterStatus], list[VolumeStatus]],
    until_s: float,
    has_prospect: Callable[[VolumeStatus, ClusterStatus], bool] = lambda volume, state: True,
    patience_s: float = OTHERS_S,
) -> ClusterStatus:
    """Waits until no volume is pending, or until none of the pending ones has had a prospect for `patience_s`."""
    hopeful_s = time.monotonic()
    while volumes := pending(state := call(GetStatus(), ANSWER_S)):
        if any(has_prospect(volume, state) for volume in volumes):
            hopeful_s = time.monotonic()
        if time.monotonic() >= min(until_s, hopeful_s + patience_s):
            break
        time.sleep(POLL_S)
    return state


def _drain(until_s: float) -> list[VolumeStatus]:
    """Returns the volumes that did not move."""
    call(DrainNode(), ANSWER_S)
    return _held(_wait_for(_held, until_s, _can_move))


def before_restart(timeout_s: float) -> None:
    if kept := _drain(time.monotonic() + timeout_s):
        call(ResumeNode(), ANSWER_S)
        print(f"no other node took {_names(kept)}, which the next hactld will adopt")


def before_shutdown(timeout_s: float) -> None:
    until_s = time.monotonic() + timeout_s

    def copy_ends_in_time(volume: VolumeStatus, state: ClusterStatus) -> bool:
        left_s = volume.copy.left_s if volume.copy else None
        return left_s is not None and time.monotonic() + left_s < until_s

    state = _wait_for(_awaiting_copy, until_s, copy_ends_in_time, ESTIMATE_S)
    kept = _held(state)
    if not kept or not all(state.me in volume.needs for volume in kept):
        kept = _drain(until_s)
    if kept:
        print(f"releasing {_names(kept)}, which no other node can serve", flush=True)
    call(StopNode(), ANSWER_S)
    _wait_for(_held, time.monotonic() + RELEASE_S, lambda volume, state: volume.phases[state.me] != VolumePhase.STUCK)
    if kept := _held(_wait_for(_being_released, time.monotonic() + PRIMARY_S)):
        raise HaError(f"hactld has not released {_names(kept)}; see `journalctl -u hactld`")


def _names(volumes: list[VolumeStatus]) -> str:
    return ", ".join(volume.name for volume in volumes)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--timeout", type=float, required=True, help="Seconds to wait for the volumes to move.")
    parser.add_argument("--final", action="store_true", help="Act as at a shutdown, because hactl is being removed.")
    options = parser.parse_args()
    try:
        (before_shutdown if options.final or host_shuts_down() else before_restart)(options.timeout)
    except HaError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
