"""The check before a command overwrites a shared LUN. hactld makes the same check for a local disk."""

from __future__ import annotations

from collections.abc import Iterable

from hactl.config.settings import Config
from hactl.errors import RequestRefused
from hactl.protocol.status import ClusterStatus, Wanted
from hactl.volume.offline.disks import named_wwid, read_disks, refuse_erased_member
from hactl.volume.storage.erasure.contents import read_contents
from hactl.volume.storage.erasure.rules import needed_by_labels
from hactl.volume.storage.sets import gather


def erasure(disk: object, contents: str) -> str:
    return f"--force erases {disk}, which contains: {contents}"


def checked_erasures(
    devices: Iterable[str], cluster: Config, state: ClusterStatus | None, *, for_witness: bool = False
) -> list[str]:
    """Returns a sentence for each device that is not empty. Raises RequestRefused if the cluster may need one of them.
    `state` is None if hactld is not running."""
    volumes, _ = gather(read_disks(), cluster.cluster.uuid)
    unseen = [name for uuid, name in (_expected(state) if state else {}).items() if uuid not in volumes]
    witness = () if for_witness else cluster.cluster.witness
    needed, lines = needed_by_labels(cluster.cluster.uuid, volumes.values(), witness=witness, unseen=unseen), []
    for device in devices:
        named_wwid(device)  # This refuses anything but a whole disk.
        try:
            needed.require_erasable(found := read_contents(device))
        except RequestRefused as error:
            raise RequestRefused(f"{error}. Nothing was changed") from error
        if found.describe():
            lines.append(erasure(device, found.describe()))
    return lines


def require_unneeded(devices: Iterable[str], cluster: Config) -> None:
    """Without `--force`, only disks that look empty are used. Raises RequestRefused if a volume needs one of them."""
    for device in devices:
        refuse_erased_member(device, cluster)


def _expected(state: ClusterStatus) -> dict[str, str]:
    """Returns the names of the volumes whose disks this node should see, by UUID."""
    return {volume.uuid: volume.name for volume in state.missing_volumes} | {
        volume.uuid: volume.name
        for volume in state.volumes
        if state.me in volume.devices or (volume.wanted == Wanted.STARTED and volume.is_meant_for(state.me))
    }
