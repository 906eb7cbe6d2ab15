"""The documents agree with the programs and with each other: commands parse, links resolve, and pages are short."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
import pytest

from hactl.clerk.main import main as clerk
from hactl.cli.main import main as hactl
from hactl.cli.options import DiskName
from hwlab.cli import cli as hwlab
from tests.markdown import Page

TOP = Path(__file__).parent.parent
SOURCES = ("deploy", "fencing", "fs", "hactl", "hwlab", "nodewatch", "tests")
PAGES = sorted([*TOP.glob("*.md"), *(path for name in ("docs", *SOURCES) for path in (TOP / name).rglob("*.md"))])
PROGRAMS = {"hactl": hactl, "hactl-clerk": clerk, "hwlab": hwlab}
PREFIX = re.compile(r"((sudo|do|then|if|until|while|!|time|watch|exec|ssh \S+|\w+=\S*|\S*python3? -m|.* --) )*")
"""What may precede a program in a command."""
PLACEHOLDER = re.compile(r"[A-Z][A-Z_0-9]*|.*[$…].*")
WORDS_MAX = 2000
"""A longer page has more than one topic."""


def name_of(path: Path) -> str:
    return str(path.relative_to(TOP))


def commands(line: str) -> Iterator[list[str]]:
    """Yields the arguments of each of our programs that a line of shell runs, beginning with the program's name."""
    if re.match(r"\S+  ", line):  # The first column of a table.
        return
    line = re.sub(r"^Exec\w+=[-+]?|(?<= )\d(?=>)", "", line)
    lexer = shlex.shlex(line, posix=True, punctuation_chars=True)
    lexer.whitespace_split = True
    try:
        tokens = list(lexer)
    except ValueError:  # An open quotation mark: prose, or a command that continues on the next line.
        tokens = line.split()
    simple: list[list[str]] = [[]]
    for token in tokens:
        if token and set(token) <= set(lexer.punctuation_chars):
            simple.append([token] if token in ("<", ">", ">>") else [])
        else:
            simple[-1].append(token)
    for words in simple:
        for at, word in enumerate(words):
            program = word.rpartition("bin/")[2]
            if program in PROGRAMS and PREFIX.fullmatch("".join(f"{before} " for before in words[:at])):
                yield [program, *(word.strip("[]") for word in words[at + 1 :] if word not in ("...", "…"))]


def parse(command: click.Command, args: list[str], parent: click.Context | None = None, *, complete: bool) -> None:
    """Raises click.UsageError as the program would, but runs no callback and looks for no file or disk.

    Unless the command must be `complete`, arguments and the value of the last option may be missing.
    """
    context = click.Context(command, parent, **command.context_settings)
    try:
        values, rest, _ = command.make_parser(context).parse_args(list(args))
    except click.BadOptionUsage as error:
        if complete or error.option_name != args[-1]:
            raise
        values, rest, _ = command.make_parser(context).parse_args(args[:-1])
    complete = complete and not any(values.get(name) is True for name in ("help", "version"))
    for param in command.params:
        given = given_values(values.get(param.name))
        if complete and param.required and not given:
            raise click.MissingParameter(ctx=context, param=param)
        for value in given:
            if not isinstance(param.type, click.Path | DiskName) and not PLACEHOLDER.fullmatch(value):
                param.type.convert(value, param, context)
    if rest and not isinstance(command, click.Group):
        raise click.UsageError(f"unexpected arguments: {rest}")
    if rest and isinstance(command, click.Group) and not PLACEHOLDER.fullmatch(rest[0]):
        subcommand = command.get_command(context, rest[0])
        if subcommand is None:
            raise click.UsageError(f"no such command: {rest[0]}")
        parse(subcommand, rest[1:], context, complete=complete)


def given_values(value: Any) -> list[str]:
    return [item for item in (value if isinstance(value, list | tuple) else [value]) if isinstance(item, str)]


def rejected_commands(page: Page) -> list[str]:
    """Inline code may only name a command, whereas a block must show all that the command needs."""
    rejected = []
    for code in page.code():
        for program, *args in commands(code.text):
            try:
                parse(PROGRAMS[program], args, complete=not code.inline)
            except click.UsageError as error:
                rejected.append(f"{code.text}: {error.format_message()}")
    return rejected


def broken_links(path: Path) -> list[str]:
    return [link for link in Page.read(path).relative_links() if not resolves(link, path.parent, path)]


def resolves(link: str, directory: Path, page: Path | None = None) -> bool:
    name, _, anchor = link.partition("#")
    target = directory / name if name or page is None else page
    return target.exists() and (not anchor or target.suffix != ".md" or anchor in Page.read(target).anchors())


@pytest.mark.parametrize("path", PAGES, ids=name_of)
def test_every_command_parses(path: Path) -> None:
    assert rejected_commands(Page.read(path)) == []


@pytest.mark.parametrize("path", PAGES, ids=name_of)
def test_every_link_resolves(path: Path) -> None:
    assert broken_links(path) == []


def test_every_document_that_a_file_names_exists() -> None:
    """The package installs docs/ as /usr/share/doc/hactl."""
    named = re.compile(
        r"(?:(?<![\w/.-])docs|/usr/share/doc/hactl)/((?!prometheus)[\w/.-]*\w(?:#[\w-]+)?)(?![\w/]*[{*])"
    )
    sources = [path for name in SOURCES for path in (TOP / name).rglob("*") if "__pycache__" not in path.parts]
    files = {TOP / "Makefile", TOP / "pyproject.toml", *PAGES, *filter(Path.is_file, sources)}
    missing = [
        f"{name_of(path)}: {link}"
        for path in sorted(files)
        for link in named.findall(path.read_text(errors="replace"))
        if not resolves(link, TOP / "docs")
    ]
    assert missing == []


def test_no_row_of_a_table_is_wrapped():
    rows = (row for path in PAGES for row in re.findall(r"(?m)^ *\| .*", path.read_text()))
    assert [row for row in rows if not row.endswith("|")] == []


def test_no_page_of_the_manual_is_too_long() -> None:
    words = {path.name: Page.read(path).words() for path in (TOP / "docs/manual").rglob("*.md")}
    del words["limits.md"]  # It is a list to search in, and must be complete.
    assert {name: count for name, count in words.items() if count > WORDS_MAX} == {}


@pytest.mark.parametrize(
    "text",
    [
        "Run `hactl stauts`.",
        "Run `hactl node\ndrain n1 n2`.",
        "| `hwlab drill kill-primary --runs many` |",
        "Run this:\n\n    sudo hactl status --chek  # comment\n",
        "```console\n$ hactl volume stop\n```",
        "1. Step\n\n   ```sh\n   true && ssh n1 hactl volume list \\\n     --all | less\n   ```",
        "```ini\nExecStart=/usr/bin/hactl volume mvoe %i\n```",
    ],
)
def test_a_wrong_command_is_found(text: str) -> None:
    assert len(rejected_commands(Page(text))) == 1


def test_output_and_names_of_commands_are_not_rejected() -> None:
    text = "See `hactl volume stop`.\n\n```console\n$ hactl --version 2>&1 >log\nhactl 0.2.0\n```"
    assert rejected_commands(Page(text)) == []


def test_a_broken_link_is_found(tmp_path: Path) -> None:
    page = tmp_path / "a.md"
    page.write_text("# The `[x]` key\n[a](#the-x-key) [`b`](a.md#other) [c](b.md) [d](https://example.org) `[e](f)`")
    assert broken_links(page) == ["a.md#other", "b.md"]
