"""What commands share when they talk to hactld: failing with an exit code, finding a name, and waiting."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import NoReturn, Protocol, TypeVar

import click

from hactl.errors import CommandFailed
from hactl.errors import Exit as Exit

T = TypeVar("T")
POLL_S = 0.1


class HasName(Protocol):
    @property
    def name(self) -> str: ...


N = TypeVar("N", bound=HasName)


def fail(text: str, code: Exit) -> NoReturn:
    raise CommandFailed(text, code)


def named(kind: str, name: str, rows: Sequence[N]) -> N:
    """Returns the volume or node (`kind`) of that name, or ends the command."""
    found = [row for row in rows if row.name == name]
    if not found:
        fail(f"no {kind} {name!r}; there are: {', '.join(row.name for row in rows) or 'none'}", Exit.USAGE)
    return found[0]


def wait_until(
    done: Callable[[T], bool],
    read: Callable[[], T],
    show: Callable[[T], str],
    *,
    what: str,
    timeout_s: float,
    hint: Callable[[T], str] = lambda state: "See `hactl status`",
) -> T:
    """Read again and again until `done`, and print each change on the way (stdout is for results)."""
    began, shown = time.monotonic(), ""
    while True:
        state = read()
        text, after_s = show(state), time.monotonic() - began
        if text != shown:
            click.echo(f"  {after_s:4.1f} s  {text}", err=True)
            shown = text
        if done(state):
            return state
        if after_s > timeout_s:
            fail(f"{what}: not done after {timeout_s:g} s: {text}. {hint(state)}", Exit.UNKNOWN)
        time.sleep(POLL_S)
