"""How a command asks hactld on this node: one JSON object out, one or more back."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, NoReturn, Protocol, TypeVar

import click

from hactl.errors import CommandFailed
from hactl.errors import Exit as Exit
from hactl.protocol import client

T = TypeVar("T")
POLL_S = 0.1
ANSWER_SLACK_S = 10.0


class HasName(Protocol):
    @property
    def name(self) -> str: ...


N = TypeVar("N", bound=HasName)


def fail(text: str, code: Exit) -> NoReturn:
    raise CommandFailed(text, code)


def stream(verb: str, timeout_s: float | None = None, /, **args: str) -> Iterator[Any]:
    return client.exchange(verb, args, timeout_s)


def ask(verb: str, timeout_s: float = 30, /, **args: str) -> Any:
    """The one answer of a verb."""
    for result in stream(verb, timeout_s, **args):
        return result
    fail("hactld closed the connection without an answer; see `journalctl -u hactld`", Exit.UNKNOWN)


def trial(session: str, node: str, act: str, wwid: str, args: Mapping[str, str], timeout_s: float) -> dict[str, Any]:
    """One action of a preflight on a node (`storage_checks/relay.py`). Raises RequestRefused if it failed there."""
    words = {"node": node, "session": session, "act": act, "wwid": wwid, "args": json.dumps(dict(args))}
    return dict(ask("trial", timeout_s + ANSWER_SLACK_S, timeout_s=f"{timeout_s:g}", **words))


def find(kind: str, name: str, rows: list[dict[str, Any]]) -> dict[str, Any]:
    """The volume or node (`kind`) of that name."""
    found = [row for row in rows if row["name"] == name]
    if not found:
        fail(f"no {kind} {name!r}; there are: {', '.join(row['name'] for row in rows) or 'none'}", Exit.USAGE)
    return found[0]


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
