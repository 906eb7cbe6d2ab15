"""The disks that nodes share with each other over iSCSI, as the directives list them. Pure.

A directive says which node has a disk and where it listens. Which device or file that is, only that node knows.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from hactl.config.directives import Directive, DirectiveValue, with_prefix

DISK_SUBJECT = "disk "
_LIO_PREFIX = "naa.6001405"
"""LIO appends the first 25 hexadecimal digits of a disk's serial number to it."""
WWID_PREFIX = _LIO_PREFIX + "4ac71"
RANDOM_DIGITS = 20
PORT = 9749
"""The host's own targets and sessions use other ports, so every connection to this one is hactl's."""


def is_local(wwid: str) -> bool:
    return wwid.startswith(WWID_PREFIX)


def is_well_formed(wwid: str) -> bool:
    """A WWID becomes part of file names, so it is checked wherever it enters."""
    digits = wwid.removeprefix(WWID_PREFIX)
    return is_local(wwid) and len(digits) == RANDOM_DIGITS and set(digits) <= set("0123456789abcdef")


def serial_of(wwid: str) -> str:
    return wwid.removeprefix(_LIO_PREFIX)


@dataclass(frozen=True, slots=True, kw_only=True)
class SharedDisk(DirectiveValue):
    host: int = 0
    """The number of its node."""
    address: str = ""
    network: str = ""
    """Only nodes with an address in this network log in. It is empty if the disk uses the heartbeat addresses."""
    leg: bool = False
    """Otherwise it is a mirror witness."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalDisk:
    """A `SharedDisk` with the name of its node, which is empty if that node has left the cluster."""

    wwid: str
    node: str
    address: str
    network: str
    leg: bool


def local_disks(directives: Mapping[str, Directive], numbers: Mapping[str, int]) -> dict[str, LocalDisk]:
    """Returns the shared disks by WWID."""
    shared = {wwid: SharedDisk.of(each) for wwid, each in with_prefix(directives, DISK_SUBJECT).items() if each.on}
    names = {number: name for name, number in numbers.items()} if shared else {}
    return {
        wwid: LocalDisk(
            wwid=wwid, node=names.get(disk.host, ""), address=disk.address, network=disk.network, leg=disk.leg
        )
        for wwid, disk in sorted(shared.items())
    }


def withdrawn(directives: Mapping[str, Directive]) -> frozenset[str]:
    return frozenset(wwid for wwid, directive in with_prefix(directives, DISK_SUBJECT).items() if not directive.on)
