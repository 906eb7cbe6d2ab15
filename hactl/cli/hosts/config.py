"""`hactl config`: show, check and change hactl.toml."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any

import click

from hactl.cli import render
from hactl.cli.changes import changing, unchanged
from hactl.cli.client import CommandGroup, Exit, fail
from hactl.cli.hosts.reconfigure import change_members
from hactl.cli.options import config_option, json_option, milliseconds, timeout_option
from hactl.cluster.config_changes.requests import edit_of, next_change, refuse_mistakes
from hactl.config import review
from hactl.config.editable import as_json
from hactl.config.files import changed
from hactl.config.settings import Paths, read_cluster, read_text
from hactl.errors import HaError
from hactl.protocol.client import call
from hactl.protocol.nodes import SetSettings, SetTiming
from hactl.protocol.status import GetStatus
from nodewatch._host import StartError
from nodewatch._service import read_keys
from nodewatch.config.cluster import ClusterConfig
from nodewatch.config.rules import SECTIONS, heading, read_table
from nodewatch.config.text import tables
from nodewatch.config.timing import LIVE_SETTINGS, BridgeTiming
from nodewatch.consensus.membership import ChangeRefused

_LINK = "cluster.floating_ip_link"
ALWAYS_SHOWN = ("cluster", "node", "timing", "network", "fencing")


@dataclass(frozen=True, slots=True, kw_only=True)
class SettingRow:
    section: str
    index: int
    key: str
    value: object
    default: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class ConfigVerdict:
    problems: tuple[str, ...]
    notes: tuple[str, ...]
    digest: str


@click.group(cls=CommandGroup)
def config() -> None:
    """Show, check and change the configuration."""


@config.command("show")
@config_option
@json_option
def config_show(config: Path, json_wanted: bool) -> None:
    """Show all settings of hactl.toml, including the defaults."""
    read_cluster(config)
    written = tables(read_text(config))
    rows = [row for name in dict.fromkeys((*ALWAYS_SHOWN, *written)) for row in _rows(name, written.get(name, {}))]
    lines, shown = [], None
    for row in rows:
        if shown != (shown := (row.section, row.index)):
            lines += ["", heading(row.section)]
        lines.append(f"{row.key} = {_toml(row.value)}{'  # default' if row.default else ''}")
    render.show(rows, "\n".join(lines[1:]), json_wanted)


def _rows(section: str, written: Any) -> Iterator[SettingRow]:
    for index, table in enumerate(written if isinstance(written, list) else [written]):
        values = (read_table(section, table) if section in SECTIONS else {}) | table
        below = {key: values.pop(key) for key in ("agent", "client") if section == "fencing"}
        for key, value in values.items():
            if key in table or value not in (None, "", (), {}):
                yield SettingRow(section=section, index=index, key=key, value=value, default=key not in table)
        for key, agents in below.items():
            yield from _rows(f"{section}.{key}", agents)


def _toml(value: object) -> str:
    if isinstance(value, Mapping):
        return f"{{ {', '.join(f'{key} = {_toml(each)}' for key, each in value.items())} }}"
    return json.dumps(value, ensure_ascii=False)


@config.command("check")
@click.argument("file", type=click.Path(path_type=Path), default=Paths.config)
@json_option
def config_check(file: Path, json_wanted: bool) -> None:
    """Check a configuration file without applying it.

    FILE is /etc/hactl/hactl.toml by default. The exit code is 2 if the daemons would refuse the file, and 5 if it has
    another mistake or its key file cannot be used.

    Example: hactl config check /root/new.toml
    """
    cluster = read_cluster(file)
    problems, notes, digest = [*review.mistakes(cluster), *_key_problem(cluster)], cluster.warnings(), cluster.digest()
    with suppress(HaError):
        if call(GetStatus(), 2.0).config.digest != digest.hex():
            notes.append("it differs from the running configuration in a setting that must match on all nodes")
    lines = [*(f"problem: {text}" for text in problems), *(f"note: {text}" for text in notes)]
    verdict = ConfigVerdict(problems=tuple(problems), notes=tuple(notes), digest=digest.hex())
    render.show(verdict, "\n".join(lines if problems else [*lines, f"{file} is valid."]), json_wanted)
    if problems:
        raise SystemExit(int(Exit.DEGRADED))


def _key_problem(cluster: ClusterConfig) -> Iterator[str]:
    try:
        read_keys(cluster.key_file, cluster.keys)
    except StartError as error:
        yield str(error)


@config.command("set")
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
