"""`hactl volume snapshot`: read-only copies of a volume as it was, for backups."""

from __future__ import annotations

from pathlib import Path

import click

from fs.mount.thin.protection import Reason
from hactl.cli import render
from hactl.cli.client import CommandGroup
from hactl.cli.options import VOLUME, config_option, json_option
from hactl.cli.volume.show import look
from hactl.snapshots.commands.calls import listing


@click.group(
    cls=CommandGroup,
    modules={
        "hactl.snapshots.commands.change": "create remove mount unmount",
        "hactl.snapshots.commands.layer": "enable schedule restore cancel",
        "hactl.snapshots.commands.protection": "protect hold release",
    },
)
def snapshot() -> None:
    """Manage read-only snapshots of a volume."""


@snapshot.command("list")
@click.argument("volume", type=VOLUME)
@json_option
@config_option
def snapshot_list(volume: str, json_wanted: bool, config: Path) -> None:
    """List the snapshots of a volume, oldest first.

    A classic LVM snapshot is lost when its space is full. All other snapshots of a volume share one space, and FREES is
    what removing only that one would free. The sizes are unknown while the volume is stopped.
    """
    rows, before = listing(volume, config, measure=True), look(volume)[1]
    no_usage = "LOST: out of space" if before.is_served else "unknown"
    shown = [
        {
            "name": row.name,
            "space": f"{row.size_bytes / 2**30:.2f} GiB" if row.size_bytes else "-",
            "used": no_usage if row.used_percent is None else f"{row.used_percent:.0f} %",
            "mounted": row.mounted,
            "frees": "unknown" if row.frees_bytes is None else f"{row.frees_bytes / 2**20:.0f} MiB",
            "kind": "discarded" if row.discarded else "scheduled" if row.scheduled else "manual",
            "protected": ", ".join(
                f"held ({' '.join(row.holds)})" if why == Reason.HELD else why for why in row.protected
            ),
        }
        for row in rows
    ]
    columns = "name space used mounted" + " frees kind protected" * (before.snapshot_schedule is not None)
    render.show(rows, render.table(columns, shown), json_wanted)
