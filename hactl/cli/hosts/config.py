"""`hactl config`, and its subcommand that shows hactl.toml."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click

from hactl.cli.client import CommandGroup
from hactl.cli.options import config_option, json_option
from hactl.cli.output import show
from hactl.config.settings import read_cluster, read_text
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


@click.group(
    cls=CommandGroup, modules={"hactl.cli.hosts.config_check": "check", "hactl.cli.hosts.config_set": "set"}
)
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
    show(rows, "\n".join(lines[1:]), json_wanted)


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
