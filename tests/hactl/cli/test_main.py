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


def test_the_status_is_shown_without_what_other_commands_import() -> None:
    """In a guest of the lab, and on a busy node, the rest costs a second of processor time at each call."""
    code = "import sys; from hactl.cli.main import main; main.get_command(None, 'status'); print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split()
    assert "hactl.cli.show.status" in loaded
    assert not {"fencing", "fs", "nodewatch", "cryptography"} & set(loaded)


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
