"""The steps with which the commands of volumes share and withdraw the nodes' own disks."""

from __future__ import annotations

import ipaddress
import os
import re
import time
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import click

from hactl.cli.client import Exit, fail, wait_until
from hactl.cli.disks.overwrite import erasure
from hactl.cli.options import DiskName, say
from hactl.config.local_disks import PORT
from hactl.errors import HaError, RequestRefused
from hactl.local_disks.commands.paths import require_paths
from hactl.local_disks.requests import ClaimDisk, ClaimedDisk, GetDisks
from hactl.protocol.client import call
from hactl.protocol.nodes import ShareDisk
from hactl.protocol.status import ClusterStatus, GetStatus, NodeStanding, VolumeStatus

APPEAR_S = 60.0
USUAL_LOGIN_S = 15.0
"""The first logins normally fail, because the hosts do not admit each other at the same moment."""
BY_ID = Path("/dev/disk/by-id")


@dataclass(frozen=True, slots=True)
class NodeDisk:
    """A device of one node, or that node's mirror witness if `device` is empty."""

    node: str
    device: str = ""

    def __str__(self) -> str:
        return f"{self.node}:{self.device}" if self.device else self.node


class AnyDisk(DiskName):
    """A shared disk, NODE:DEVICE, or the name of a node for a mirror witness."""

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        found = re.fullmatch(r"([\w.-]+):(/dev/.+|[a-z][\w-]*)", value.strip(), re.ASCII)
        if found and not os.path.exists(BY_ID / found[0]):  # Some of udev's names contain a colon.
            return NodeDisk(found[1], found[2] if found[2].startswith("/") else f"/dev/{found[2]}")
        try:
            return super().convert(value, param, ctx)
        except click.BadParameter:
            with suppress(HaError):
                if value.strip() in [node.name for node in call(GetStatus()).nodes]:
                    return NodeDisk(value.strip())
            raise


ANY_DISK = AnyDisk()


def parse_network(context: click.Context, option: click.Parameter, value: str | None) -> str:
    try:
        return str(ipaddress.ip_network(value.strip(), strict=False)) if value else ""
    except ValueError as error:
        raise click.BadParameter(f"{value!r} is not a network such as 192.0.2.0/24") from error


storage_network_option = click.option(
    "--storage-network",
    "network",
    metavar="NETWORK",
    callback=parse_network,
    help="Network (CIDR) on which nodes share local disks. Default: the first heartbeat link.",
)


def disk_of(name: str, volume: VolumeStatus, leaving: str = "") -> str:
    """Accepts the name of a node for the volume's disk there. If that node has the disk `leaving`, it is meant."""
    node = name.partition(":")[0]
    wwids = [wwid for wwid, host in volume.hosts.items() if host == node]
    if wwids and ":" in name:
        fail(f"name the old disk as {node} or by its WWID, because its device name may have changed", Exit.USAGE)
    if leaving and any((row.wwid, row.node) == (leaving, name) for row in call(GetDisks())):
        return leaving
    if len(wwids) > 1:
        fail(f"{name} has two disks of volume {volume.name}; name the old one: {' or '.join(wwids)}", Exit.USAGE)
    return wwids[0] if wwids else name


def require_usable_nodes(disks: Sequence[NodeDisk], state: ClusterStatus, *, taken: Collection[str] = ()) -> None:
    """`taken` are the nodes that have the other disks of the mirror."""
    nodes = {node.name: node for node in state.nodes}
    for number, disk in enumerate(disks):
        if disk.node not in nodes:
            fail(f"no node {disk.node!r}; there are: {', '.join(nodes)}", Exit.USAGE)
        if disk.node in (*taken, *(other.node for other in disks[:number])):
            fail(f"the two legs and the mirror witness need three different nodes; {disk.node} has two", Exit.USAGE)
        if nodes[disk.node].votes_only:
            fail(f"{disk.node} only votes; a node that shares a disk must also run hactld", Exit.USAGE)
        if nodes[disk.node].state != NodeStanding.ALIVE:
            fail(f"{disk.node} is unreachable. Nothing was changed", Exit.REFUSED)


def check(
    disks: Sequence[NodeDisk], claim: ClaimDisk, *, least_bytes: int = 0, sector_bytes: int = 0
) -> list[ClaimedDisk]:
    """Changes nothing. The WWIDs are meaningful only for disks that are shared already. All devices need the
    same sector size, which is `sector_bytes` if that is given."""
    found = [_claim(disk, replace(claim, dry_run=True)) for disk in disks]
    legs = [(disk, claimed) for disk, claimed in zip(disks, found, strict=True) if disk.device]
    for disk, claimed in legs:
        if claimed.sector_bytes != (wanted := sector_bytes or legs[0][1].sector_bytes):
            what = f"{disk} has sectors of {claimed.sector_bytes} bytes, and the other leg has {wanted}"
            fail(f"{what}. Nothing was changed", Exit.REFUSED)
        if claimed.size_bytes < least_bytes:
            what = f"{disk} is too small: use a device of {-(-least_bytes // 2**20)} MiB or more"
            fail(f"{what}. Nothing was changed", Exit.REFUSED)
    return found


def leg_addresses(disks: Sequence[NodeDisk], found: Sequence[ClaimedDisk]) -> dict[str, str]:
    return {disk.node: claimed.address for disk, claimed in zip(disks, found, strict=True) if disk.device}


def erasures(disks: Sequence[NodeDisk], found: Sequence[ClaimedDisk]) -> list[str]:
    return [erasure(disk, claimed.erased) for disk, claimed in zip(disks, found, strict=True) if claimed.erased]


def _claim(disk: NodeDisk, claim: ClaimDisk) -> ClaimedDisk:
    try:
        return call(replace(claim, node=disk.node, device=disk.device))
    except RequestRefused as refused:
        raise RequestRefused(f"{disk.node}: {refused}{'. Nothing was changed' * claim.dry_run}") from refused


def identify(disk: NodeDisk, claim: ClaimDisk) -> ClaimedDisk:
    """Changes nothing, and accepts any contents. A disk that the volume shares already gets its own WWID."""
    return _claim(
        disk, replace(claim, keep=True, overwrite=False, dry_run=True, avoid=() if disk.device else claim.avoid)
    )


def claim_all(disks: Sequence[NodeDisk], claim: ClaimDisk) -> dict[NodeDisk, ClaimedDisk]:
    """Gives the disks their WWIDs, and erases them if the claim says so. They are not shared yet."""
    if disks:
        _require_paths(disks, claim)
    claimed = {}
    for disk in disks:
        claimed[disk] = _claim(disk, claim)
        if erased := claimed[disk].erased:
            say(f"erased {disk}, which contained: {erased}")
    return claimed


@contextmanager
def shared(disks: Sequence[NodeDisk], claim: ClaimDisk) -> Iterator[list[str]]:
    """Yields the devices under which this node sees the disks. `claim` has the fields that are the same for all
    disks. After a failure, new disks are withdrawn if no volume can have taken them."""
    from hactl.volume.offline.disks import has_no_label, visible_disks

    known, wwids, offered = {row.wwid for row in call(GetDisks())}, [], []
    try:
        for disk, claimed in claim_all(disks, claim).items():
            wwids.append(claimed.wwid)
            share = ShareDisk(wwid=claimed.wwid, on=True, node=disk.node, address=claimed.address)
            call(replace(share, network=claim.network, leg=bool(disk.device)))
        usual_until_s = time.monotonic() + USUAL_LOGIN_S

        def waiting(devices: dict[str, str]) -> str:
            rows = call(GetDisks()) if time.monotonic() >= usual_until_s else ()
            problems = (problem for row in rows if row.wwid in wwids for problem in row.problems)
            missing = [str(disk) for disk, wwid in zip(disks, wwids, strict=True) if wwid not in devices]
            return "; ".join([f"logging in to {', '.join(missing)}", *problems])

        devices = wait_until(
            lambda devices: devices.keys() >= set(wwids),
            read=lambda: {wwid: device for device, wwid in visible_disks()},
            show=waiting,
            what="the local disks",
            timeout_s=APPEAR_S,
            hint=lambda devices: f"Check that the firewalls pass TCP port {PORT} between the nodes",
            slowly=lambda devices: True,
        )
        yield (offered := [devices[wwid] for wwid in wwids])
    except Exception as error:
        # The nodes' reports lag behind the labels, so they cannot show that a disk is unused.
        if not offered or (getattr(error, "code", None) != Exit.UNKNOWN and all(map(has_no_label, offered))):
            for wwid in (wwid for wwid in wwids if wwid not in known):
                with suppress(HaError):  # The leader refuses it for a disk that a volume uses.
                    call(ShareDisk(wwid=wwid, on=False))
        raise


def with_given_names(text: str, devices: Sequence[str], names: Sequence[str]) -> str:
    """An iSCSI disk of hactl may be called /dev/sda, which a reader would take for the system disk."""
    given = dict(zip(devices, names, strict=True))
    return re.sub(r"(?<!\S)/dev/\w+", lambda found: given.get(found[0], found[0]), text)


def _require_paths(disks: Sequence[NodeDisk], claim: ClaimDisk) -> None:
    """The servers of the volume, including one whose leg stays, must reach the new disks."""
    addresses = {disk.node: _claim(disk, replace(claim, dry_run=True)).address for disk in disks}
    staying = (row for row in call(GetDisks()) if row.volume == claim.volume and row.wwid not in claim.avoid)
    servers = {row.node for row in staying if row.node and row.kind == "leg"}
    require_paths(addresses, servers | {disk.node for disk in disks if disk.device})
