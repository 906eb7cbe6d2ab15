"""Keeps commands from sending data over the clients' network in clear text, if a volume's exports encrypt it."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace

from fencing.label import VolumeSettings
from hactl.cli.client import Exit, fail
from hactl.doctor.rules import HostFinding, Weight
from hactl.local_disks.privacy import demands_privacy, exposures, unknown
from hactl.local_disks.requests import GetDisks
from hactl.protocol.changes import ChangeSettings
from hactl.protocol.client import call
from hactl.protocol.status import VolumeStatus
from hactl.protocol.volumes import NodeNetworks, ProbeAddress

RECIPE = "/usr/share/doc/hactl/recipes/wireguard.md"
Legs = Mapping[str, str]
"""The address at which each node shares its leg."""


def legs_of(volume: VolumeStatus, without: str = "") -> dict[str, str]:
    """`without` is the WWID of a disk that is about to leave."""
    rows = (row for row in call(GetDisks()) if row.volume == volume.name and row.wwid != without)
    return {row.node: row.address for row in rows if row.node and row.kind == "leg"}


def require_private_new(new: VolumeSettings, legs: Legs) -> None:
    if legs and demands_privacy(new.clients, new.exports):
        nodes = _networks(new.address)
        _refuse([*exposures(legs, new.address, nodes), *unknown(legs, nodes)], "Give --storage-network")


def require_private_settings(before: VolumeStatus, change: ChangeSettings) -> None:
    after = replace(
        before,
        address=change.address or before.address,
        clients=before.clients if change.clients is None else change.clients,
        exports=before.exports if change.exports is None else change.exports,
    )
    if after != before and demands_privacy(after.clients, after.exports):
        _require_no_worse(before, after, legs_of(before))


def require_private_legs(volume: VolumeStatus, new: Legs, without: str = "") -> None:
    if new and demands_privacy(volume.clients, volume.exports):
        _require_no_worse(volume, volume, {**legs_of(volume, without), **new})


def _require_no_worse(before: VolumeStatus, after: VolumeStatus, legs: Legs) -> None:
    """A volume that is exposed already can still be changed and repaired."""
    if not legs:
        return
    nodes, was_demanded = _networks(after.address), demands_privacy(before.clients, before.exports)
    if not (was_demanded and exposures(legs_of(before), before.address, nodes)):
        doubts = [] if was_demanded else unknown(legs, nodes)
        _refuse([*exposures(legs, after.address, nodes), *doubts], "Run `hactl disk set-network`")


def privacy_findings(volumes: Collection[VolumeStatus]) -> Iterator[HostFinding]:
    for volume in volumes:
        legs = legs_of(volume) if demands_privacy(volume.clients, volume.exports) else {}
        if legs and (found := exposures(legs, volume.address, _networks(volume.address))):
            says = f"the exports of volume {volume.name} demand encryption, but its disks' traffic is in clear text"
            yield HostFinding(
                check="storage-privacy",
                weight=Weight.WARNING,
                nodes=tuple(sorted(legs)),
                says=f"{says}: {'; '.join(found)}",
                to_do=f"run `hactl disk set-network` with a separate network or a tunnel; see {RECIPE}",
            )


def _networks(floating_ips: str) -> Mapping[str, NodeNetworks]:
    return call(ProbeAddress(address=floating_ips.partition(",")[0]))


def _refuse(reasons: Collection[str], command: str) -> None:
    if reasons:
        what = "the exports demand encryption, but the disks' traffic could cross the clients' network in clear text"
        way_out = f"{command} with a separate network or a tunnel; see {RECIPE}"
        fail(f"{what}: {'; '.join(reasons)}. {way_out}. Nothing was changed", Exit.REFUSED)
