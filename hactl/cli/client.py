"""What commands share: their group class, failing with an exit code, finding a name, and waiting for hactld."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import NoReturn, Protocol, TypeVar

import click

from hactl.errors import CommandFailed
from hactl.errors import Exit as Exit

T = TypeVar("T")
POLL_S, SLOW_POLL_S = 0.1, 1.0


class HasName(Protocol):
    @property
    def name(self) -> str: ...


N = TypeVar("N", bound=HasName)


class CommandGroup(click.Group):
    """Suggests the nearest command after a typing mistake, which click 8.1 does not do."""

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if not (ctx.resilient_parsing or args[0].startswith("-") or self.get_command(ctx, args[0])):
            self.refuse_unknown(ctx, args[0])
        return super().resolve_command(ctx, args)

    def refuse_unknown(self, ctx: click.Context, name: str) -> NoReturn:
        from difflib import get_close_matches

        visible = [each for each in self.list_commands(ctx) if not getattr(self.commands.get(each), "hidden", False)]
        nearest = get_close_matches(name.lower(), visible, n=1)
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

    The timeout counts from `began`, or from now. Polling takes CPU time from hactld, so it is rare where `slowly`."""
    began = time.monotonic() if began is None else began
    while True:
        state = read()
        if done(state):
            return state
        text = show(state)
        progress(text)
        if time.monotonic() - began > timeout_s:
            fail(f"{what}: not done after {timeout_s:g} s: {text}. {hint(state)}", Exit.UNKNOWN)
        time.sleep(SLOW_POLL_S if slowly(state) else POLL_S)
