"""`hactl keys`: every registration, and what it means. Of a volume from hactld; of a device read here and now."""

from __future__ import annotations

from pathlib import Path

import click

from hactl.cli import render
from hactl.cli.options import DISK, config_option, json_option
from hactl.protocol.client import call
from hactl.protocol.status import GetStatus
from hactl.protocol.volumes import GetKeys
from hactl.storage_checks._device_keys import keys_of_device
from hactl.volume.offline.disks import DEVICE_DIRECTORIES
from hactl.volume.settings import NAME


@click.command()
@click.argument("what", metavar="[VOLUME|DEVICE|WWID]", required=False)
@config_option
@json_option
def keys(what: str | None, config: Path, json_wanted: bool) -> None:
    """List and explain the reservation keys on disks.

    Without an argument, the command lists the keys of all volumes. With a DEVICE or a WWID,
    it reads that disk directly and does not need hactld.

    Example: hactl keys v1
    """
    if what and not _is_volume(what):
        each = keys_of_device(DISK.convert(what, None, None), config)
    else:
        each = call(GetKeys(volume=what or ""))
    render.show(each, render.table("volume device key holder meaning", each), json_wanted)


def _is_volume(name: str) -> bool:
    """A name such as sdb can be that of a volume too, which then takes precedence."""
    if not NAME.fullmatch(name):
        return False
    is_disk = any((directory / name).is_block_device() for directory in DEVICE_DIRECTORIES)
    return not is_disk or name in [volume.name for volume in call(GetStatus()).volumes]
