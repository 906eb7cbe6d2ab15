"""`hactl status` and `hactl watch`. They import little, because scripts often ask for the status."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import click

from hactl.cli import render
from hactl.cli.client import Exit, fail
from hactl.cli.options import json_option
from hactl.cli.show.problems import WWID
from hactl.errors import CommandFailed, HaError
from hactl.protocol.client import call, stream
from hactl.protocol.disks import GetDisks
from hactl.protocol.status import ClusterStatus, GetStatus, WatchStatus

SYS_BLOCK = Path("/sys/block")
NAMES_S = 1.0


@click.command()
@json_option
@click.option("--check", "checking", is_flag=True, help="Exit with code 5 if there is a problem.")
@click.option("--verbose", "-v", is_flag=True, help="Also show epochs, reservation keys, WWIDs and fencing.")
def status(json_wanted: bool, checking: bool, verbose: bool) -> None:
    """Show the volumes, the nodes and any problems.

    PRIMARY is the node that serves a volume, and NEXT is the node to which it would fail over.

    Example: hactl status --check
    """
    try:
        state = call(GetStatus())
    except CommandFailed as error:
        if error.code == Exit.UNREACHABLE and (remedy := _lost_addresses()):
            fail(remedy, Exit.UNREACHABLE)
        raise
    text = "" if json_wanted else render.status(state, {} if verbose else _devices(state), verbose=verbose)
    render.show(state, text, json_wanted)
    if checking and render.wrong(state):
        raise SystemExit(int(Exit.DEGRADED))


@click.command()
@json_option
def watch(json_wanted: bool) -> None:
    """Show the status continuously, until Ctrl-C."""
    with suppress(KeyboardInterrupt):
        for state in stream(WatchStatus()):
            if not json_wanted:
                click.clear()
            events = "\n".join(render.event(entry) for entry in state.events)
            render.show(
                state, "" if json_wanted else f"{render.status(state, _devices(state))}\n\n{events}", json_wanted
            )


def _devices(state: ClusterStatus) -> dict[str, str]:
    """Returns the names for `problems.explained`. It reads no disk, because disks may hang."""
    found: dict[str, str] = {}
    if any(map(WWID.search, render.wrong(state))):
        for path in sorted([*SYS_BLOCK.glob("*/device/wwid"), *SYS_BLOCK.glob("*/wwid")]):
            with suppress(OSError):
                device = path.relative_to(SYS_BLOCK).parts[0]
                found.setdefault(path.read_text(errors="replace").strip(), f"{state.me}:/dev/{device}")
        hosts = {wwid: host for volume in state.volumes for wwid, host in volume.hosts.items()}
        found |= hosts | {found[wwid].rpartition(":")[2]: host for wwid, host in hosts.items() if wwid in found}
        with suppress(HaError):
            for row in call(GetDisks(), NAMES_S):
                found[row.wwid] = ":".join(filter(None, (row.node, row.device))) or row.wwid
    return found


def _lost_addresses() -> str | None:
    """Returns the way out if hactld cannot start because this host has none of its configured addresses."""
    from hactl.config.settings import Paths, load
    from nodewatch.config._identity import is_own

    with suppress(HaError):
        config = load(Paths.config)
        if not any(map(is_own, own := config.cluster.addresses[config.me])):
            words = " ".join(f"{name}={','.join(['ADDRESS'] * len(own))}" for name in config.numbers)
            return (
                f"hactld cannot start, because this host does not have the address {own[0]}. Restore it, or run "
                f"`hactl node set-address --offline {words}` on every node"
            )
    return None
