"""`hactl keys`: every registration, and what it means. Of a volume from hactld; of a device read here and now."""

from __future__ import annotations

import re
from pathlib import Path

import click

from hactl.cli import render
from hactl.cli.options import DISK, config_option, json_option
from hactl.config.settings import load
from hactl.protocol.client import call
from hactl.protocol.volumes import GetKeys
from hactl.storage_checks._device_keys import keys_of_device

_WWID = re.compile(r"(naa|eui|t10|uuid|nvme)\..+")


@click.command()
@click.argument("what", metavar="[VOLUME|DEVICE|WWID]", required=False)
@config_option
@json_option
def keys(what: str | None, config: Path, json_wanted: bool) -> None:
    """List and explain the reservation keys on disks.

    Without an argument, the command lists the keys of all volumes. With a DEVICE (a path that begins with /) or a WWID,
    it reads that disk directly and does not need hactld.

    Example: hactl keys v1
    """
    if what and (what.startswith("/") or _WWID.fullmatch(what)):
        each = keys_of_device(DISK.convert(what, None, None), load(config))
    else:
        each = call(GetKeys(volume=what or ""))
    render.show(each, render.table("volume device key holder meaning", each), json_wanted)
