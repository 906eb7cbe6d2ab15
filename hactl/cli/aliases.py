"""Command lines of release e040837 that later releases write differently. They work, and no help text shows them.

`hactl/api/aliases.py` has the JSON fields of that release. docs/manual/compatibility.md lists what could not be kept.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import Any

import click

from hactl.cli import render
from hactl.cli.client import CommandGroup
from hactl.cli.options import DISK, json_option
from hactl.protocol.client import call


@cache
def with_aliases(command: click.Command) -> click.Command:
    """Returns a command of the top level that also accepts its earlier forms."""
    if command.name == "init":
        _init(command)
    elif command.name == "volume" and isinstance(command, click.Group):
        _option_for_argument(command.commands["add"], "--device", "devices", type=DISK, multiple=True)
        _option_for_argument(command.commands["move"], "--to", "node")
    elif command.name == "history" and isinstance(command, click.Group):
        return _History(
            command.name,
            command.commands,
            params=command.params,
            callback=command.callback,
            help=command.help,
            short_help=command.short_help,
            invoke_without_command=True,
        )
    return command


def _init(command: click.Command) -> None:
    """`init --cluster NAME`. With `--engine corosync`, this form also writes the files of corosync."""
    from hactl.cli.hosts.init import corosync_conf, refuse_foreign_conf

    command.params += [
        click.Option(["--corosync-dir"], type=click.Path(path_type=Path), default=Path("/etc/corosync"), hidden=True),
        click.Option(["--force"], is_flag=True, hidden=True),
    ]
    init = _callback(command)

    def init_with_corosync(corosync_dir: Path, force: bool, **values: Any) -> None:
        context = click.get_current_context()
        writes_conf = values["engine"] == "corosync" and context.params["cluster_option"]
        if writes_conf:
            refuse_foreign_conf(corosync_dir, force)
        init(**values)
        if writes_conf:
            config = values["directory"] / "hactl.toml"
            context.invoke(corosync_conf, config=config, directory=corosync_dir, token=values["token"], force=force)

    command.callback = init_with_corosync
    _option_for_argument(command, "--cluster", "cluster")


def _option_for_argument(command: click.Command, flag: str, name: str, **settings: Any) -> None:
    """Adds a hidden option that supplies the value of the argument `name`."""
    argument = next(param for param in command.params if param.name == name)
    required, argument.required = argument.required, False
    command.params.append(click.Option([flag, f"{name}_option"], hidden=True, **settings))
    callback = _callback(command)

    def merged(**values: Any) -> None:
        positional, option = values[name], values.pop(f"{name}_option")
        if argument.nargs == -1:
            values[name] = (*positional, *option)
        elif positional and option and positional != option:
            raise click.UsageError(f"{flag} {option} contradicts the argument {positional}")
        else:
            values[name] = positional or option
        if required and values[name] in (None, ()):
            raise click.MissingParameter(ctx=click.get_current_context(), param=argument)
        callback(**values)

    command.callback = merged


def _callback(command: click.Command) -> Callable[..., Any]:
    assert command.callback is not None
    return command.callback


class _History(CommandGroup):
    """`history VOLUME` lists the takeovers of that volume."""

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        from hactl.cli.show.history import table
        from hactl.protocol.history import GetHistory

        @click.command(cmd_name, hidden=True, context_settings={"allow_extra_args": True})
        @json_option
        def takeovers(json_wanted: bool) -> None:
            if click.get_current_context().args:  # This form has no further argument, so `show ID` was mistyped.
                self.refuse_unknown(ctx, cmd_name)
            found = call(GetHistory(volume=cmd_name))
            text = table(found) if found else f"the history has no failover of a volume {cmd_name!r}"
            render.show(found, text, json_wanted or ctx.params["json_wanted"])

        return super().get_command(ctx, cmd_name) or (None if cmd_name.startswith("-") else takeovers)
