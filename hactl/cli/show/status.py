"""`hactl status` and `hactl watch`. They import little, because scripts often ask for the status."""

from __future__ import annotations

from contextlib import suppress
from typing import NoReturn

import click

from hactl.cli import render
from hactl.cli.client import Exit, fail, harmless
from hactl.cli.options import json_option
from hactl.cli.show import problems
from hactl.errors import CommandFailed, HaError
from hactl.protocol.client import call, stream
from hactl.protocol.codec import encode
from hactl.protocol.status import GetStatus, WatchStatus

_PLUGIN_S = 7
"""check_nrpe gives up after 10 s, and then reports a critical state."""


@click.command()
@json_option
@click.option("--check", "checking", is_flag=True, help="Exit with code 5 if anything is listed as wrong.")
@click.option("--warnings", is_flag=True, help="Like --check, but also fail for the listed warnings.")
@click.option(
    "--plugin",
    type=click.Choice(["nagios", "checkmk"]),
    help="Use the output and exit codes of a plug-in for Nagios or Icinga, or of a local check for Checkmk.",
)
@click.option("--verbose", "-v", is_flag=True, help="Also show epochs, reservation keys, WWIDs, fencing and runbooks.")
def status(json_wanted: bool, checking: bool, warnings: bool, plugin: str | None, verbose: bool) -> None:
    """Show the volumes, the nodes and any problems.

    PRIMARY is the node that serves a volume, and NEXT is the node to which it would fail over.

    Example: hactl status --check
    """
    if plugin and (json_wanted or checking or warnings):
        fail("--plugin has its own output and exit codes, so leave out --json, --check and --warnings", Exit.USAGE)
    if plugin:
        _report_as_plugin(plugin)
    try:
        state = call(GetStatus())
    except CommandFailed as error:
        if error.code == Exit.UNREACHABLE and (remedy := _lost_addresses()):
            fail(remedy, Exit.UNREACHABLE)
        raise
    text = "" if json_wanted else render.status(state, verbose=verbose)
    render.show(state, text, json_wanted)
    if (checking or warnings) and problems.fails_check(state, warnings=warnings):
        raise SystemExit(int(Exit.DEGRADED))


@click.command()
@json_option
def watch(json_wanted: bool) -> None:
    """Show the status continuously, until Ctrl-C."""
    with suppress(KeyboardInterrupt):
        for state in stream(WatchStatus()):
            if json_wanted:
                render.show(encode(state) | {"summary": problems.summary_of(state)}, "", json_wanted)
            else:
                click.clear()
                events = "\n".join(render.event(entry) for entry in state.events)
                render.show(state, f"{render.status(state)}\n\n{events}", json_wanted)


def _report_as_plugin(monitor: str) -> NoReturn:
    try:
        result, lines = problems.plugin_result(call(GetStatus(), _PLUGIN_S))
    except HaError as error:
        result, lines = problems.PluginState.UNKNOWN, [harmless(str(error), keep="")]
    click.echo((problems.for_nagios if monitor == "nagios" else problems.for_checkmk)(result, lines))
    raise SystemExit(result.value if monitor == "nagios" else 0)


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
