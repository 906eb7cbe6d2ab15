"""The commands and their options, from the parsers of the installed programs.

The page is not made from the output of `--help`, which depends on the terminal and on the version of click.
"""

from __future__ import annotations

import argparse
import inspect
import re
import textwrap
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from unittest import mock

import click

from deploy.reference.text import code, document, sentence, table, wrap
from hactl.clerk.main import main as clerk
from hactl.cli.main import main as hactl
from hactl.monitor import probe
from hwlab.cli import cli as hwlab

PROGRAMS: Mapping[str, click.Command] = {"hactl": hactl, "hactl-clerk": clerk, "hwlab": hwlab}
INTRODUCTION = """This page lists the commands of [`hactl`](#hactl), which administers a cluster,
[`hactl-clerk`](#hactl-clerk), which runs on NFS clients, and [`hwlab`](#hwlab), which runs the test lab. It ends with
the options of [`hactl-probe`](#hactl-probe). Every command also accepts `--help`. See also the
[exit codes](exit-codes.md) and the [JSON output](json.md)."""


def _subcommands(command: click.Command) -> dict[str, click.Command]:
    found = command.commands if isinstance(command, click.Group) else {}
    return {name: found[name] for name in sorted(found) if not found[name].hidden}


def walk(path: str, command: click.Command) -> Iterator[tuple[str, click.Command]]:
    """Yields the command and all commands below it, each with its full name."""
    yield path, command
    for name, subcommand in _subcommands(command).items():
        yield from walk(f"{path} {name}", subcommand)


def page() -> str:
    blocks = [wrap(INTRODUCTION)]
    for name, program in PROGRAMS.items():
        for path, command in walk(name, program):
            blocks += _command(path, command)
    return document("Command reference", [*blocks, *_probe()])


def _command(path: str, command: click.Command) -> Iterator[str]:
    yield f"{'###' if ' ' in path else '##'} {path}"
    options = [param for param in command.params if isinstance(param, click.Option) and not param.hidden]
    words = [_argument(param) for param in command.params if isinstance(param, click.Argument)]
    if isinstance(command, click.Group):
        words.append("[COMMAND]" if command.invoke_without_command else "COMMAND")
    yield code(" ".join(["Usage:", path, *(["[OPTIONS]"] if options else []), *words]))
    yield from _paragraphs(command.help)
    if options:
        yield table(["Option", "Meaning"], [(f"`{_flags(option)}`", _meaning(option)) for option in options])
    yield from _paragraphs(command.epilog)
    if subcommands := _subcommands(command):
        rows = [
            (f"[`{name}`](#{path.replace(' ', '-')}-{name})", subcommand.get_short_help_str(limit=200))
            for name, subcommand in subcommands.items()
        ]
        yield table(["Command", "Purpose"], rows)


def _paragraphs(text: str | None) -> Iterator[str]:
    """In a help text, a backspace character marks a paragraph that must not be wrapped."""
    for paragraph in filter(None, inspect.cleandoc(text or "").partition("\f")[0].split("\n\n")):
        first, _, rest = paragraph.partition("\n")
        verbatim = first.strip() == "\b"
        text = textwrap.dedent(rest) if verbatim else " ".join(paragraph.split())
        if example := re.fullmatch(r"(Examples?:)[ \n](.*)", text, re.DOTALL):
            yield from (example[1], code(textwrap.dedent(example[2]), "sh"))
        else:
            yield code(text) if verbatim else wrap(text)


def _argument(argument: click.Argument) -> str:
    if argument.metavar:
        return argument.metavar
    name = argument.human_readable_name
    return (name if argument.required else f"[{name}]") + ("" if argument.nargs == 1 else "...")


def _flags(option: click.Option) -> str:
    flags = ", ".join([*option.opts, *option.secondary_opts])
    if option.is_flag or option.count:
        return flags
    if isinstance(option.type, click.Choice):
        return f"{flags} {option.metavar or '|'.join(option.type.choices)}"
    return f"{flags} {option.metavar or option.type.name.removesuffix(' range').upper()}"


def _meaning(option: click.Option) -> str:
    parts = [sentence(option.help)] if option.help else []
    if isinstance(option.type, click.IntRange | click.FloatRange):
        low, high = option.type.min, option.type.max
        lower = f"{'More than' if option.type.min_open else 'At least'} {low}."
        parts.append(lower if high is None else f"At most {high}." if low is None else f"Range: {low} to {high}.")
    default = option.show_default if isinstance(option.show_default, str) else option.to_info_dict()["default"]
    if option.show_default and default is not None:
        parts.append(f"Default: `{', '.join(map(str, default)) if isinstance(default, tuple | list) else default}`.")
    if option.multiple and "repeat" not in (option.help or "").lower():
        parts.append("Can be repeated.")
    return " ".join([*parts, *(["Required."] if option.required else [])])


def _probe() -> Iterator[str]:
    parser = _parser_of(probe.main)
    yield "## hactl-probe"
    yield wrap("""`hactl-probe.service` uses volumes as an NFS client does, and exports [metrics](metrics.md) about
        them. Set its arguments in `/etc/default/hactl-probe`.""")
    rows = [
        (f"`{', '.join(action.option_strings) or action.metavar}`", sentence(action.help[0].upper() + action.help[1:]))
        for action in parser._actions
        if action.help and action.dest != "help"
    ]
    yield table(["Argument", "Meaning"], rows)


def _parser_of(main: Callable[[], object]) -> argparse.ArgumentParser:
    """Runs `main` only until it starts to parse its arguments."""
    stop = mock.patch.object(argparse.ArgumentParser, "parse_args", autospec=True, side_effect=SystemExit)
    with stop as parse_args, suppress(SystemExit):
        main()
    parser: argparse.ArgumentParser = parse_args.call_args.args[0]
    return parser
