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
    """Test the reservation commands of one disk from this node.

    Each operation is run with a temporary reservation key and then read back. A disk that is in use or not empty is
    never reserved and gets only the read-only tests. The exit code is 5 if a test fails.

    When to use which check: /usr/share/doc/hactl/manual/checks.md

    Example: hactl check /dev/sdb
    """
    results = check_disk(device, load(config))
    lines = [f"{'ok  ' if result.ok else 'FAIL'}  {result.name}: {result.detail}" for result in results]
    render.show(results, "\n".join(lines), json_wanted)
    if not all(result.ok for result in results):
        raise SystemExit(int(Exit.DEGRADED))
