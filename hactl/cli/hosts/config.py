"""`hactl config`, and its subcommands that show and check hactl.toml."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click

from hactl.cli import render
from hactl.cli.client import CommandGroup, Exit
from hactl.cli.options import config_option, json_option
from hactl.config import review
from hactl.config.settings import Paths, read_cluster, read_text
from hactl.errors import HaError
from hactl.protocol.client import call
from hactl.protocol.status import GetStatus
from nodewatch._host import StartError
from nodewatch._key_file import read_keys
from nodewatch.config.cluster import ClusterConfig
from nodewatch.config.rules import SECTIONS, heading, read_table
from nodewatch.config.text import tables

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


@click.group(cls=CommandGroup, modules={"hactl.cli.hosts.config_set": "set"})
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
