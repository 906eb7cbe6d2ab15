"""Writes the help text of each hactl command into a directory, under the name by which deploy/bin/hactl finds it."""

import sys
from pathlib import Path

import click

from hactl.cli.main import main


def write(directory: Path, command: click.Command, name: str, parent: click.Context | None = None) -> None:
    context = click.Context(command, parent, name, terminal_width=78, **command.context_settings)
    (directory / context.command_path.replace(" ", "_")).write_text(context.get_help() + "\n")
    for each, subcommand in getattr(command, "commands", {}).items():
        write(directory, subcommand, each, context)


write(Path(sys.argv[1]), main, "hactl")
