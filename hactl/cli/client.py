"""What commands share: their group class, failing with an exit code, finding a name, and waiting for hactld."""

from __future__ import annotations

import time
from collections import UserDict
from collections.abc import Callable, Mapping, Sequence
from importlib import import_module
from inspect import cleandoc
from typing import Any, NoReturn, Protocol, TypeVar, cast

import click

from hactl.errors import CommandFailed
from hactl.errors import Exit as Exit

T = TypeVar("T")
POLL_S, SLOW_POLL_S = 0.1, 1.0
POLL_REST_FACTOR = 20
"""Polling takes CPU time from hactld, for which clients may be waiting. A slow reply is therefore asked for rarely."""


class HasName(Protocol):
    @property
    def name(self) -> str: ...


N = TypeVar("N", bound=HasName)


class _Subcommands(UserDict[str, Any]):
    """An entry is a command, or the name of the module that has it."""

    def __getitem__(self, name: str) -> click.Command:
        command = self.data[name]
        if isinstance(command, str):
            found = vars(import_module(command)).values()
            (command,) = (each for each in found if isinstance(each, click.Command) and each.name == name)
        # click would otherwise truncate the summary in lists and man pages, and click 8.1 would keep the indentation.
        command.help = cleandoc(command.help or "")
        command.short_help = command.help.partition("\n")[0]
        return cast(click.Command, command)


class CommandGroup(click.Group):
    """Suggests the nearest command after a typing mistake, which click 8.1 does not do.

    `modules` has the names of further subcommands, by their module. Such a module is imported only when one of them is
    used, because importing all that changes a volume takes five times as long as `hactl status`."""

    def __init__(self, *args: Any, modules: Mapping[str, str] | None = None, **settings: Any) -> None:
        super().__init__(*args, **settings)
        elsewhere = {name: module for module, names in (modules or {}).items() for name in names.split()}
        self.commands = _Subcommands({**self.commands, **elsewhere})

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if not (ctx.resilient_parsing or args[0].startswith("-") or self.get_command(ctx, args[0])):
            self.refuse_unknown(ctx, args[0])
        return super().resolve_command(ctx, args)

    def refuse_unknown(self, ctx: click.Context, name: str) -> NoReturn:
        from difflib import get_close_matches

        nearest = [each for each in get_close_matches(name.lower(), self.commands) if not self.commands[each].hidden]
        hint = f" Did you mean `{ctx.command_path} {nearest[0]}`?" if nearest else ""
        ctx.fail(f"No such command {name!r}.{hint}")


def harmless(text: str, *, keep: str = "\n") -> str:
    """Escapes what a terminal would act on. Names of disks, the output of other hosts and the like may contain that."""
    return "".join(each if each.isprintable() or each in keep else ascii(each)[1:-1] for each in text)


def fail(text: str, code: Exit) -> NoReturn:
    raise CommandFailed(text, code)


def named(kind: str, name: str, rows: Sequence[N]) -> N:
    """Returns the volume or node (`kind`) of that name, or ends the command."""
    found = [row for row in rows if row.name == name]
    if not found:
        fail(f"no {kind} {name!r}; there are: {', '.join(row.name for row in rows) or 'none'}", Exit.USAGE)
    return found[0]


def progress(step: str) -> None:
    """Prints a step, unless it repeats the last one, with the time since the command's first step.

    Steps go to stderr, because scripts read the result from stdout.
    """
    context, now = click.get_current_context(), time.monotonic()
    after_s = now - context.meta.setdefault("hactl.first_step_at", now)
    if step != context.meta.get("hactl.last_step"):
        click.echo(f"  {after_s:4.1f} s  {harmless(step)}", err=True)
    context.meta["hactl.last_step"] = step


def wait_until(
    done: Callable[[T], bool],
    read: Callable[[], T],
    show: Callable[[T], str],
    *,
    what: str,
    timeout_s: float,
    hint: Callable[[T], str] = lambda state: "See `hactl status`",
    began: float | None = None,
    slowly: Callable[[T], bool] = lambda state: False,
) -> T:
    """Polls until `done`, and prints each state before the final one. The caller prints the result.

    The timeout counts from `began`, or from now. Polling is rare where `slowly`."""
    began = time.monotonic() if began is None else began
    while True:
        asked = time.monotonic()
        state = read()
        rest_s = min(max(POLL_S, POLL_REST_FACTOR * (time.monotonic() - asked)), SLOW_POLL_S)
        if done(state):
            return state
        text = show(state)
        progress(text)
        if time.monotonic() - began > timeout_s:
            fail(f"{what}: not done after {timeout_s:g} s: {text}. {hint(state)}", Exit.UNKNOWN)
        time.sleep(SLOW_POLL_S if slowly(state) else rest_s)
