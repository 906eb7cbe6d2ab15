"""`hactl config`: show, check and change hactl.toml."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

import click

from hactl.cli import render
from hactl.cli.changes import changing, unchanged
from hactl.cli.client import CommandGroup, Exit, fail
from hactl.cli.node import change_members
from hactl.cli.options import config_option, json_option, milliseconds, timeout_option
from hactl.config import review
from hactl.config.settings import Paths, read_cluster, read_text
from hactl.errors import HaError
from hactl.protocol.client import call
from hactl.protocol.nodes import SetTiming
from hactl.protocol.status import GetStatus
from nodewatch._host import StartError
from nodewatch._service import read_keys
from nodewatch.config.cluster import ClusterConfig
from nodewatch.config.rules import heading, read_table
from nodewatch.config.text import tables
from nodewatch.config.timing import LIVE_SETTINGS, BridgeTiming
from nodewatch.consensus.membership import Change, ChangeRefused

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
        values = read_table(section, table) | table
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
    """Change timing values on all nodes while clients work.

    KEY is heartbeat_ms, overdue_ms, lease_ms, daemon_hang_ms, daemon_restart_ms or head_start_ms. All nodes must be
    reachable. For other settings, see /usr/share/doc/hactl/manual/maintenance.md.

    Example: hactl config set overdue_ms=1600 lease_ms=2.5s
    """
    cluster, values = read_cluster(config), dict(map(_assignment, assignments))
    if isinstance(cluster.timing, BridgeTiming):
        fail("the timing is still being changed; see `hactl status`. Nothing was changed", Exit.REFUSED)
    if values.items() <= asdict(cluster.timing).items():
        unchanged("the timing already has these values")
    try:
        Change(version=cluster.version + 1, previous=cluster.digest().hex(), timing=values).applied(cluster)
    except ChangeRefused as error:
        fail(f"{error}. Nothing was changed", Exit.USAGE)
    result = change_members(SetTiming(values=values), timeout_s)
    click.echo(f"{result.what}: done, version {result.version} of the configuration, after {result.seconds:g} s")


def _assignment(text: str) -> tuple[str, int]:
    key, _, value = (part.strip() for part in text.removeprefix("timing.").partition("="))
    if key not in LIVE_SETTINGS:
        fail(f"{key!r} cannot be set; write KEY=VALUE with one of {', '.join(LIVE_SETTINGS)}", Exit.USAGE)
    return key, milliseconds().convert(value, None, None)
