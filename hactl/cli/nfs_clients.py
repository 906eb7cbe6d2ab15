"""Commands on the NFS clients of volumes."""

from __future__ import annotations

import time
from collections.abc import Sequence

import click

from hactl.cli import render
from hactl.cli.changes import changing, in_history, unchanged
from hactl.cli.client import CommandGroup, Exit, fail, named, wait_until
from hactl.cli.options import VOLUME, confirm, json_option, timeout_option, yes_option
from hactl.protocol.client import call
from hactl.protocol.codec import encode
from hactl.protocol.status import CLONES_REMEDY, GetStatus, clones_problem
from hactl.protocol.volumes import EvictClient, GetClients, VolumeClient

ROUNDED_S = 3.0
"""Whole seconds are added and compared, some of them by another host."""


@click.group(cls=CommandGroup)
def client() -> None:
    """List and evict the NFS clients of volumes."""


@client.command("list")
@click.argument("volume", required=False, type=VOLUME)
@json_option
def client_list(volume: str | None, json_wanted: bool) -> None:
    """List the NFS clients of one volume or of all volumes.

    A client is active, idle (no request for 2 s), reclaiming (recovering its state after a failover), awaited (not yet
    back after a failover, which keeps all clients from opening files) or expired (its NFS lease has run out, and it
    keeps its locks until another client requests them).
    """
    names = [volume] if volume else [each.name for each in call(GetStatus()).volumes if each.nfs]
    rows = [row for name in names for row in call(GetClients(volume=name))]
    shown = [encode(row) | {"client": row.name, "silent": _seconds(row.silent_s)} for row in rows]
    text = render.table("volume client address nfs opens locks silent state", shown) if rows else "no clients"
    for row in rows:
        if row.clones:
            cloned = f"{row.name} ({', '.join(row.clones)})"
            text += f"\nvolume {row.volume}: {clones_problem(cloned)}; {CLONES_REMEDY}"
    render.show(rows, text, json_wanted)


@client.command("evict")
@click.argument("volume", type=VOLUME)
@click.argument("name", metavar="CLIENT")
@yes_option
@timeout_option(what="until VOLUME is served")
@changing
def client_evict(volume: str, name: str, yes: bool, timeout_s: float) -> None:
    """Release the locks of a dead client immediately.

    CLIENT is a name or an address from `hactl client list`. Use this command only if the client is powered off. After a
    failover, the volume then stops waiting for that client.

    Example: hactl client evict v1 192.0.2.101
    """
    wait_until(
        lambda found: found.nfs is not None,
        read=lambda: named("volume", volume, call(GetStatus()).volumes),
        show=lambda found: f"waiting for the list of clients (the volume is {found.state})",
        what=f"volume {volume}",
        timeout_s=timeout_s,
    )
    asked_s, rows = time.monotonic(), call(GetClients(volume=volume))
    if not _matching(name, rows) and in_history(EvictClient.VERB, volume, *f"name={name}".split()):
        unchanged(f"{name} is already evicted from {volume}")
    one = _chosen(name, rows)
    heard = "not seen since the failover" if one.silent_s is None else f"last seen {one.silent_s} s ago"
    had = "" if one.opens is None else f", open files: {one.opens}, locks: {one.locks}"
    click.echo(
        f"{one.name} ({one.address or 'address unknown'}): {one.state}, {heard}{had}\n"
        "If the client is still running, other clients get its locks while its applications still rely on them, and\n"
        "files may be damaged. Make sure that it is powered off or permanently disconnected."
    )
    confirm(f"Is {one.name} powered off?", yes=yes)
    silent_s = (one.silent_s or 0) + time.monotonic() - asked_s - ROUNDED_S
    call(EvictClient(volume=volume, client=one.id, name=name, silent_s=round(max(silent_s, 0.0), 1)))
    click.echo(f"{one.name} is evicted from {volume}: its open files and locks are released")


def _matching(name: str, rows: Sequence[VolumeClient]) -> list[VolumeClient]:
    return [row for row in rows if name in (row.name, row.address, row.id)]


def _chosen(name: str, rows: Sequence[VolumeClient]) -> VolumeClient:
    found = _matching(name, rows)
    if len(found) != 1:
        which = ", ".join(f"{row.name} ({row.address or '-'})" for row in found or rows) or "none"
        fail(f"{len(found) or 'no'} clients match {name!r}; there are: {which}. Nothing was changed", Exit.USAGE)
    return found[0]


def _seconds(silent_s: int | None) -> str:
    return "-" if silent_s is None else f"{silent_s} s"
