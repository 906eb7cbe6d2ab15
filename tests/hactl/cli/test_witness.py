"""`hactl witness`."""

from __future__ import annotations

from typing import Any

from click.testing import CliRunner

from hactl.cli.main import main
from tests.hactl.cli.examples import STATE, run


def test_force_asks_first_and_says_what_it_means(daemon: dict[str, Any]) -> None:
    daemon["force-witness"] = {"ok": True, "result": {}}
    result = CliRunner().invoke(main, ["witness", "force"], input="n\n")
    assert result.exit_code == 1
    assert "Make sure that every unreachable node is powered off" in result.output
    assert run("witness", "force", "--yes").exit_code == 0


def test_witness_show_says_who_uses_it(daemon: dict[str, Any]) -> None:
    lun = {"wwid": "naa.6001", "device": "/dev/sdb", "reachable": True, "epoch": 4, "claimed_by": "n2", "why": ""}
    daemon["status"] = {"ok": True, "result": STATE | {"witness": {"state": "idle", "used_by": ["n2"], "luns": [lun]}}}
    result = run("witness", "show")
    assert result.exit_code == 0, result.output
    assert "used by n2" in result.output
    daemon["status"] = {"ok": True, "result": STATE | {"witness": None}}
    assert run("witness", "show").exit_code == 2
