"""The help texts, and the suggestion after a typing mistake."""

from __future__ import annotations

import re
import shlex
import subprocess
import sys
from collections.abc import Iterator

import click
import pytest

from hactl.clerk.main import main as clerk
from hactl.cli.main import TASKS, main
from hactl.errors import Exit
from tests.hactl.cli.examples import run


def walk(path: str, command: click.Command) -> Iterator[tuple[str, click.Command]]:
    if not command.hidden:
        yield path, command
        for name, subcommand in getattr(command, "commands", {}).items():
            yield from walk(f"{path} {name}", subcommand)


ALL = dict(pair for name in main.commands for pair in walk(name, main.commands[name]))


def shown(path: str) -> str:
    return " ".join(run(*path.split(), "--help").stdout.split())


def test_the_main_help_groups_the_commands_by_task_and_says_where_to_start() -> None:
    text = shown("")
    assert "To start, create a cluster with `hactl init`" in text
    for task, commands in TASKS.items():
        rows = [f"{name} {ALL[name].short_help}" for name in commands]
        assert " ".join([f"{task}:", *rows]) in text


def test_the_main_help_lists_every_exit_code_and_every_command_that_exits_with_5() -> None:
    assert re.findall(r"^ +(\d)  ", run("--help").stdout, re.MULTILINE) == [str(int(code)) for code in Exit]
    found_by = shown("").partition("5 A problem")[2]
    for command in ("status --check", "doctor", "preflight", "check", "volume check", "upgrade --check"):
        assert f"`{command}`" in found_by


def test_the_main_help_imports_no_command() -> None:
    code = "import sys; from hactl.cli.main import main; main(['-h'], standalone_mode=False); print(*sys.modules)"
    output = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout
    ours = {name for name in output.splitlines()[-1].split() if re.match(r"(hactl|fencing|fs|nodewatch)\b", name)}
    assert ours == {"hactl", "hactl.cli", "hactl.cli.main", "hactl.cli.client", "hactl.errors"}


@pytest.mark.parametrize("path", ALL)
def test_a_summary_is_a_whole_sentence_and_every_option_is_described(path: str) -> None:
    command = ALL[path]
    summary = command.get_short_help_str()
    assert re.fullmatch(r"[A-Z].{10,62}[^.]\.", summary)
    assert f"{command.name} {summary}" in shown(path.rpartition(" ")[0])
    options = [param for param in command.params if isinstance(param, click.Option) and not param.hidden]
    assert [option.name for option in options if not option.help] == []


def test_no_summary_of_the_client_agent_is_truncated() -> None:
    assert [name for name, each in clerk.commands.items() if each.get_short_help_str().endswith("...")] == []


@pytest.mark.parametrize("path", ["doctor", "preflight", "check", "volume check"])
def test_each_check_points_to_the_page_that_compares_them(path: str) -> None:
    assert "/usr/share/doc/hactl/manual/checks.md" in shown(path)


def test_important_commands_have_examples_and_all_examples_parse() -> None:
    with_example = set()
    for path, command in ALL.items():
        for example in re.findall(r"hactl (.*)", (command.help or "").partition("Example")[2]):
            assert example.startswith(path)
            context = click.Context(command)
            _, extra, _ = command.make_parser(context).parse_args(shlex.split(example.removeprefix(path)))
            assert extra == [], example
            with_example.add(path)
    volume = {f"volume {verb}" for verb in ("add", "move", "set", "stop", "start", "grow", "check", "remove")}
    assert with_example >= volume | {"init", "join", "doctor", "preflight", "status", "fence", "upgrade", "node add"}


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("stauts", "status"),
        ("volumes list", "volume"),
        ("volume mvoe v1", "volume move"),
        ("volume snapshot craete v1", "volume snapshot create"),
        ("node drian", "node drain"),
        ("client lst", "client list"),
        ("key rotat", "key rotate"),
        ("witness shw", "witness show"),
        ("history shwo 3fa2", "history show"),
    ],
)
def test_a_mistyped_command_gets_a_suggestion(typed: str, meant: str) -> None:
    result = run(*typed.split())
    assert result.exit_code == 2 and f"Did you mean `{main.name} {meant}`?" in result.output


@pytest.mark.parametrize("typed", ["xyzzy", "volume record-sto"])
def test_no_distant_or_hidden_command_is_suggested(typed: str) -> None:
    result = run(*typed.split())
    assert result.exit_code == 2 and "No such command" in result.output
    assert "record-stop" not in result.output and "Did you mean" not in result.output
