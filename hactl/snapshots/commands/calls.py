"""What the subcommands of `hactl volume snapshot` ask the primary and the administrator."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path

import click

from hactl.cli.client import Exit, fail, named
from hactl.cli.options import confirm
from hactl.cli.volume.show import look
from hactl.protocol.client import call
from hactl.protocol.codec import decode
from hactl.protocol.status import GetStatus
from hactl.snapshots.requests import ManageSnapshots, SnapshotReply, SnapshotRow


def ask(
    volume: str, verb: str, name: str = "", *, keep: int = 0, tag: str = "", spare: bool = False, here: bool = False
) -> SnapshotReply:
    """Asks the volume's primary. With `here`, that must be this node."""
    state = call(GetStatus())
    server = named("volume", volume, state.volumes).server
    if server is None or (here and server != state.me):
        where = f"served by {server}: run this there" if server else "not served now"
        if server is None and verb in ("list", "measure", "remove"):
            where += f": run `hactl volume stop {volume}`, then repeat this"
        fail(f"volume {volume} is {where}. Nothing was changed", Exit.REFUSED)
    return call(ManageSnapshots(node=server, volume=volume, verb=verb, name=name, keep=keep, tag=tag, spare=spare))


def listing(volume: str, config: Path, *, measure: bool = False) -> tuple[SnapshotRow, ...]:
    if (before := look(volume)[1]).is_served:
        return ask(volume, "measure" if measure else "list").snapshots
    from hactl.cli.volume.change import is_stopped  # Only a stopped volume needs these.
    from hactl.cli.volume.offline import find_stopped

    is_stopped(before)
    found = find_stopped(volume, config).list_snapshots()
    return decode(tuple[SnapshotRow, ...], [asdict(each) | {"mounted": False, "active": False} for each in found])


def removal(cause: str, names: Sequence[str]) -> tuple[str, ...]:
    """Returns the step of a plan that names the snapshots which a command removes as a side effect."""
    return (f"{cause} removes {len(names)} of the existing ones: {', '.join(names)}",) if names else ()


def asks(*, yes: bool) -> bool:
    """Scripts expect no question, so only a person at a terminal gets one."""
    return not yes and _is_terminal()


def _is_terminal() -> bool:
    return sys.stdin.isatty() and sys.stdout.isatty()


def agree_to(removals: Sequence[str], *, yes: bool) -> None:
    for step in removals:
        click.echo(f"note: {step}", err=True)
        confirm("Continue?", yes=not asks(yes=yes))
