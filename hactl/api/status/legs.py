"""The part of the status that describes the disks of a mirror, by their hosts and devices. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import replace

from hactl.api.status.disks import local_devices
from hactl.cluster.members import ClusterFacts
from hactl.cluster.messages import MirrorReport
from hactl.cluster.messages.reports import member_state
from hactl.protocol.codec import convert
from hactl.protocol.status import LegAction, MirrorDisk, SickLeg, UnreadableBlock, VolumeStatus


def name_legs(text: str, volume: VolumeStatus, facts: ClusterFacts) -> str:
    """Replaces the WWID in "leg WWID" with the host and the device of that leg."""
    devices = local_devices(facts)
    names = {wwid: f"{node}:{devices[wwid]}" if wwid in devices else node for wwid, node in volume.hosts.items()}
    return re.sub(r"(?<=\bleg )[\w.]+", lambda found: names.get(found[0], found[0]), text)


def mirror_disks(
    served: Mapping[str, str], labelled: Mapping[str, str], hosts: Mapping[str, str], facts: ClusterFacts
) -> tuple[MirrorDisk, ...]:
    """`served` has the states that the primary reports. Without them, only a lost host shows that a disk is away."""
    disks, down = [], {name for name, node in facts.nodes.items() if not node.alive}
    for wwid, text in (served or labelled).items():
        state = member_state(text)
        reachable = False if state != text or hosts.get(wwid) in down else True if served else None
        disks.append(MirrorDisk(wwid=wwid, node=hosts.get(wwid), state=state, reachable=reachable))
    return tuple(disks)


def with_legs(volume: VolumeStatus, legs: MirrorReport, facts: ClusterFacts) -> VolumeStatus:
    devices = local_devices(facts)
    down = {name for name, node in facts.nodes.items() if not node.alive}  # Their disks are silent, but not sick.
    sick = (
        convert(SickLeg, trouble, wwid=wwid, node=volume.hosts.get(wwid), device=devices.get(wwid))
        for wwid, trouble in legs.troubles.items()
        if trouble.action != LegAction.RETRYING or volume.hosts.get(wwid) not in down
    )
    lost = (UnreadableBlock(offset=int(at), owner=owner) for at, owner in legs.unreadable.items() if at.isdecimal())
    return replace(
        volume,
        leg_deadline_s=legs.leg_deadline_s,
        sick_legs=tuple(replace(leg, reason=name_legs(leg.reason, volume, facts)) for leg in sick),
        unreadable=tuple(lost),
        comparison=legs.comparison,
    )
