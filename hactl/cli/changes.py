"""What commands that change something share: `--json`, and success without a change when they are repeated."""

from __future__ import annotations

import io
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, redirect_stdout
from dataclasses import asdict, dataclass
from functools import wraps
from typing import Any, NoReturn

import click

from hactl.cli import render
from hactl.cli.client import harmless
from hactl.errors import HaError
from hactl.protocol.client import call
from hactl.protocol.history import GetHistory

JSON_HELP = "Print the result as JSON, and all text on stderr."
plan_option = click.option("--plan", "planning", is_flag=True, help="Only show what the command would do.")


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangeResult:
    changed: bool
    output: str


class _Unchanged(click.exceptions.Exit):
    """What the command asks for is already true."""


class _Relayed(io.StringIO):
    """Collects a command's text, and also shows it on stderr, so that questions remain visible."""

    def write(self, text: str) -> int:
        sys.stderr.write(text)
        sys.stderr.flush()
        return super().write(text)


@contextmanager
def _relayed_to(text: _Relayed) -> Iterator[None]:
    """Keeps stdout free for the JSON. What tools such as e2fsck print goes to stderr, and is not collected."""
    stdout = os.dup(1)
    os.dup2(2, 1)
    try:
        with redirect_stdout(text):
            yield
    finally:
        os.dup2(stdout, 1)
        os.close(stdout)


def changing(command: Callable[..., None]) -> Callable[..., None]:
    """Adds `--json`. A command that returns has changed something. One that exits with 0, as `--plan` does, has not."""

    @click.option("--json", "json_wanted", is_flag=True, help=JSON_HELP)
    @wraps(command)
    def run(json_wanted: bool, **values: Any) -> None:
        text, changed, has_work = _Relayed(), True, True
        with _relayed_to(text) if json_wanted else nullcontext():
            try:
                command(**values)
            except click.exceptions.Exit as ended:
                if ended.exit_code:
                    raise
                changed, has_work = False, not isinstance(ended, _Unchanged)
        if json_wanted:
            result = asdict(ChangeResult(changed=changed, output=text.getvalue().strip()))
            planned = {"changed": False, "would_change": has_work} if values.get("planning") else {}
            render.show(result | planned, "", json_wanted)

    return run


def unchanged(state: str) -> NoReturn:
    """Ends a command successfully, because what it asks for is already true."""
    click.echo(f"{state}; nothing was changed")
    raise _Unchanged


def end_with_plan(*steps: str) -> NoReturn:
    for step in steps:
        click.echo(f"  {harmless(step)}")
    raise click.exceptions.Exit


def warn_in_plan(text: str) -> None:
    """Prints to stderr. With `--json`, the warning is also a part of the result's `output`."""
    click.echo(f"  {text}", err=not isinstance(sys.stdout, _Relayed))


def in_history(*words: str) -> bool:
    """Returns whether a command with all these words succeeded. That tells a repeated removal from a mistyped name."""
    try:
        entries = call(GetHistory(kind="all"))
    except HaError:  # The disk with the history may hang. The command then reports the name as unknown.
        return False
    return any(set(words) <= set(entry.command.split()) for entry in entries if not entry.cause)
