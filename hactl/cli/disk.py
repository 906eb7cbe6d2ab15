"""`hactl check`: tests the reservation commands of one disk from this node."""

from __future__ import annotations

from pathlib import Path

import click

from hactl.cli import render
from hactl.cli.client import Exit
from hactl.cli.options import DISK, config_option, json_option
from hactl.config.settings import load
from hactl.storage_checks.fitness import check_disk


@click.command()
@click.argument("device", type=DISK)
@config_option
@json_option
def check(device: str, config: Path, json_wanted: bool) -> None:
    """Is DEVICE fit for a volume? Tries every reservation operation with a scratch key and reads each back.

    A device that is in use or not empty is never reserved: only what changes nothing is tried.
    Exit code 5 if a check failed.
    """
    results = check_disk(device, load(config))
    lines = [f"{'ok  ' if result.ok else 'FAIL'}  {result.name}: {result.detail}" for result in results]
    render.show(results, "\n".join(lines), json_wanted)
    if not all(result.ok for result in results):
        raise SystemExit(int(Exit.DEGRADED))
