"""Command lines of release e040837 that later releases write differently. They work, and no help text shows them.

`show/history.py` has `history VOLUME`, and `hactl/api/aliases.py` has the JSON fields of that release.
docs/reference/compatibility.md lists what could not be kept.
"""

from __future__ import annotations

from functools import cache
from pathlib import Path
from typing import Any

import click

from hactl.cli.options import DISK


@cache
def with_aliases(command: click.Command) -> click.Command:
    """Returns a command of the top level that also accepts its earlier forms."""
    if command.name == "init":
        _init(command)
    elif command.name == "volume" and isinstance(command, click.Group):
        _option_for_argument(command.commands["add"], "--device", "disks", type=DISK, multiple=True)
        _option_for_argument(command.commands["move"], "--to", "node")
    return command


def _init(command: click.Command) -> None:
    """`init --cluster NAME`. With `--engine corosync`, this form also writes the files of corosync."""
    from hactl.cli.hosts.init import corosync_conf, refuse_foreign_conf

    command.params += [
        click.Option(["--corosync-dir"], type=click.Path(path_type=Path), default=Path("/etc/corosync"), hidden=True),
        click.Option(["--force"], is_flag=True, hidden=True),
    ]
    init = command.callback
    assert init is not None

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
    callback = command.callback
    assert callback is not None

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
