"""The command line as a whole."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from hactl.cli.main import main
from hactl.protocol import client
from tests.hactl.cli.examples import run


@pytest.mark.parametrize("command", list(main.commands))
def test_each_command_is_found_in_its_module(command: str) -> None:
    shown = run(command, "--help")
    assert shown.exit_code == 0 and f"Usage: main {command} " in shown.stdout


READING = (
    "status,history,explain,volume list,volume show,volume snapshot list,volume backup show,export list,disk list,"
    "client list,node list,node show,witness show,notify show,config show,config check,timing,top,volume usage"
)
COSTLY = {"asyncio", "cattrs", "cryptography", "pyroute2", "pyudev", "tomlkit", "hactl.volume", "hactl.cluster.members"}


def imported_by(code, *arguments):
    code = f"import sys; from hactl.cli.main import main\n{code}\nprint(*sys.modules, file=sys.stderr)"
    done = subprocess.run([sys.executable, "-c", code, *arguments], capture_output=True, text=True, check=True)
    return set(done.stderr.split())


def test_commands_that_only_read_do_not_import_what_the_others_need() -> None:
    """In a guest of the lab, and on a busy node, that costs a second of processor time at each call."""
    load = "for path in sys.argv[1:]:\n group = main\n for name in path.split(): group = group.commands[name]"
    assert not {"fencing.label", "fs", "nodewatch", *COSTLY} & imported_by(load, "status")
    loaded = imported_by(load, *READING.split(","))
    assert "hactl.cli.volume.show" in loaded and not COSTLY & loaded
    assert not {"logging", "zoneinfo", "fs.model"} & imported_by(load, "timing", "config show", "config check")
    assert "hactl.protocol.status" not in imported_by(load, "config show", "config check")  # The parser takes its time.


def test_commands_that_hactld_carries_out_do_not_import_the_code_that_uses_disks():
    load = "for path in sys.argv[1:]:\n group = main\n for name in path.split(): group = group.commands[name]"
    orders = "volume move,volume start,volume snapshot create,volume snapshot protect,export add,maintenance,node drain"
    loaded = imported_by(load, *orders.split(","))
    assert "hactl.cli.volume.change" in loaded and not (COSTLY - {"hactl.volume"}) & loaded


def test_commands_for_the_legs_of_a_mirror_do_not_import_the_code_that_serves_a_volume():
    loaded = imported_by("main.commands['volume'].commands['add-leg']")
    assert "hactl.cli.volume.mirror" in loaded and not {"fs._service", "pyroute2"} & loaded


@pytest.mark.skipif(sys.version_info < (3, 15), reason="it needs lazy imports")
def test_no_help_text_imports_what_its_command_needs() -> None:
    walk = "def walk(c): c.main(standalone_mode=False), [*map(walk, getattr(c, 'commands', {}).values())]"
    loaded = imported_by(f"{walk}\nwalk(main)", "--help")
    assert "hactl.cli.volume.change" in loaded and not (COSTLY - {"asyncio"}) & loaded


def test_the_package_prints_the_same_help_without_starting_python(tmp_path) -> None:
    top = Path(__file__).parents[3]
    subprocess.run([sys.executable, top / "deploy/debian/write_help.py", tmp_path], env={"PYTHONPATH": top}, check=True)
    script = (top / "deploy/bin/hactl").read_text().replace("/usr/share/hactl/help", str(tmp_path))
    script = script.replace("/usr/bin/python3", "echo")

    def printed(*words):
        return subprocess.run(["sh", "-c", script, "hactl", *words], capture_output=True, text=True, check=True).stdout

    # A new process is needed, because click remembers a command without -h once a test has used it without its group.
    fresh = [sys.executable, "-c", "from hactl.cli.main import main; main(prog_name='hactl', terminal_width=78)"]
    for words in (["--help"], ["volume", "add", "-h"], ["volume", "snapshot", "list", "--help"]):
        assert printed(*words) == subprocess.check_output([*fresh, *words], cwd=top, text=True)
    for words in (["status"], ["volume", "show", "v1", "--help"], ["lock", "a_b", "ls", "-h"], ["../hactl", "-h"]):
        assert printed(*words) == f"-P -m hactl.cli.main {' '.join(words)}\n"


def test_without_a_daemon_every_command_says_so_with_its_own_exit_code(tmp_path: Path, monkeypatch: Any) -> None:
    monkeypatch.setattr(client, "SOCKET", str(tmp_path / "none"))
    for args in (
        ["status"],
        ["volume", "list"],
        ["node", "list"],
        ["node", "show", "n1"],
        ["keys"],
        ["history"],
    ):
        result = run(*args)
        assert result.exit_code == 4
        assert "systemctl start hactld" in result.output
