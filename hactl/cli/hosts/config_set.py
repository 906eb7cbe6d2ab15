"""`hactl config set`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import asdict, replace
from pathlib import Path

import click

from hactl.cli.changes import changing, unchanged
from hactl.cli.client import Exit, fail
from hactl.cli.hosts.reconfigure import change_members
from hactl.cli.options import config_option, milliseconds, timeout_option
from hactl.cluster.config_changes.requests import edit_of, next_change, refuse_mistakes
from hactl.config.editable import as_json
from hactl.config.files import changed
from hactl.config.settings import read_cluster, read_text
from hactl.protocol.nodes import SetSettings, SetTiming
from nodewatch.config.cluster import ClusterConfig
from nodewatch.config.timing import LIVE_SETTINGS, BridgeTiming
from nodewatch.consensus.membership import ChangeRefused

_LINK = "cluster.floating_ip_link"


@click.command("set")
@click.argument("assignments", metavar="KEY=VALUE...", nargs=-1, required=True)
@timeout_option(what="until every node has the change")
@config_option
@changing
def config_set(assignments: tuple[str, ...], timeout_s: float, config: Path) -> None:
    """Change settings on all nodes while clients work.

    All nodes must be reachable. An empty VALUE removes a setting other than a timing value, or a whole section. For
    other settings, see /usr/share/doc/hactl/manual/maintenance.md.

    \b
    Keys:
      heartbeat_ms, overdue_ms, lease_ms, daemon_hang_ms, daemon_restart_ms,
      head_start_ms, cluster.storage_pause_s, cluster.floating_ip_link,
      metrics.listen, exercise.KEY, node.NODE.domain, fencing.levels,
      fencing.distrust, fencing.agent.NODE.KEY, fencing.client.ADDRESS.KEY

    \b
    Examples:
      hactl config set overdue_ms=1600 lease_ms=2.5s
      hactl config set metrics.listen=:9747 node.n1.domain=rack1
    """
    timing, settings = {}, {}
    for key, equals, value in (map(str.strip, text.removeprefix("timing.").partition("=")) for text in assignments):
        if key in LIVE_SETTINGS:
            timing[key] = milliseconds().convert(value, None, None)
        elif equals:
            settings[key] = as_json(key, value)
        else:
            fail(f"{key!r} cannot be set; write KEY=VALUE", Exit.USAGE)
    requests: list[SetTiming | SetSettings] = [
        *_timing_request(read_cluster(config), timing),
        *_settings_request(config, settings),
    ]
    if not requests:
        unchanged(f"the {'configuration' if settings else 'timing'} already has these values")
    for request in requests:
        result = change_members(request, timeout_s)
        click.echo(f"{result.what}: done, version {result.version} of the configuration, after {result.seconds:g} s")
    if _LINK in settings:
        click.echo("each node switches its links when hactld next starts without volumes, as in `hactl cluster reboot`")


def _timing_request(cluster: ClusterConfig, values: Mapping[str, int]) -> Iterator[SetTiming]:
    if values and isinstance(cluster.timing, BridgeTiming):
        fail("the timing is still being changed; see `hactl status`. Nothing was changed", Exit.REFUSED)
    if not values.items() <= asdict(cluster.timing).items():
        try:
            replace(next_change(cluster), timing=values).applied(cluster)
        except ChangeRefused as error:
            fail(f"{error}. Nothing was changed", Exit.USAGE)
        yield SetTiming(values=values)


def _settings_request(config: Path, settings: Mapping[str, str]) -> Iterator[SetSettings]:
    if settings:
        before, request = read_cluster(config), SetSettings(settings=settings)
        after = changed(read_text(config), edit_of(before, request))[1]
        refuse_mistakes(before, after)
        # Another node may have another kind of link than this one.
        if _LINK in settings or replace(after, version=before.version, previous=before.previous) != before:
            yield request
