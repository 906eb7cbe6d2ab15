"""`hactl fence` and `hactl timing`."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from hactl.cli.main import main
from hactl.cli.show.timing import mode_rows
from nodewatch.config.timing import Timing
from nodewatch.engines._interface import EngineUnreachable
from nodewatch.ipc.details import FallbackView
from tests.hactl.api.examples import node_metrics, typed_status
from tests.hactl.cli.examples import INIT, STATE, run
from tests.hactl.cluster.examples import SERVED


def test_fencing_shows_its_plan_and_asks_first(daemon: dict[str, Any]) -> None:
    daemon["status"] = {"ok": True, "result": STATE}
    result = CliRunner().invoke(main, ["fence", "n1"], input="n\n")
    assert result.exit_code == 1
    assert "volume v1 will move to n2" in result.output


@pytest.mark.parametrize("level", ["reservation", "power", "watchdog"])
def test_fencing_by_a_level_waits_until_it_is_confirmed(daemon: dict[str, Any], level: str) -> None:
    revoked = {**STATE["nodes"][0], "state": "revoked", "fenced": {level: "confirmed"}}
    daemon.update(status={"ok": True, "result": {**STATE, "nodes": [revoked]}}, fence={"ok": True, "result": {}})
    done = run("fence", "n1", "--level", level, "--yes")
    assert done.exit_code == 0 and f"{level}=confirmed" in done.output, done.output
    assert ("powered OFF" in done.output) == (level == "power")
    for fenced, shown in ((None, "not revoked yet"), ({level: "failed: confirmed"}, f"{level}=failed: confirmed")):
        daemon["status"]["result"]["nodes"] = [{**revoked, "fenced": fenced}]
        late = run("fence", "n1", "--level", level, "--yes", "--timeout", "0.1")
        assert late.exit_code == 3 and f"fencing n1 by {level}: not done after 0.1 s: {shown}" in late.output


def test_timing_is_printed_from_the_configuration_alone(tmp_path: Path) -> None:
    assert run(*INIT, "--timing=physical", "--dir", str(tmp_path)).exit_code == 0
    config = tmp_path / "hactl.toml"
    rows = json.loads(run("timing", "--config", str(config), "--json").output)
    assert {"detect", "revocation confirmed", "volume withdrawn from a node that hangs"} <= {
        row["phase"] for row in rows
    }
    assert all(0 <= row["best_ms"] <= row["worst_ms"] for row in rows)
    config.write_text(config.read_text() + "\n[timing]\nlease_ms = 300\n")
    result = run("timing", "--config", str(config))
    assert result.exit_code == 2
    assert "300" in result.output


def test_timing_names_the_patient_nodes_and_the_fallbacks_of_this_one() -> None:
    metrics, timing = node_metrics(typed_status(**SERVED)), Timing()
    fallbacks = FallbackView(counts={"stall": 2, "loss": 1}, total_ms=61_000, cause="did not run for 450 ms")
    (row,) = mode_rows(timing, replace(metrics, quick={"n1": False, "n2": True}, fallbacks=fallbacks))
    assert (row.best_ms, row.worst_ms) == (timing.quick_overdue_ms, timing.guard_ms)
    assert row.because == (
        "patient: n1; fallbacks of n1 to patient mode: 3, for 61 s in all (the last one: did not run for 450 ms)"
    )
    (row,) = mode_rows(timing, replace(metrics, quick={"n1": True, "n2": True}, fallbacks=fallbacks))
    assert row.worst_ms == row.best_ms and row.because.startswith("all nodes are quick;")


def test_timing_of_the_corosync_engine_has_its_own_table(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def away() -> None:
        raise EngineUnreachable("no corosync here")

    monkeypatch.setattr("nodewatch.engines._cpg.read_facts", away)
    own = tmp_path / "hactl"
    init = ["init", "demo", "--node", "n1=1,192.0.2.11", "--engine", "corosync", "--dir", str(own)]
    assert run(*init).exit_code == 0
    result = CliRunner().invoke(main, ["timing", "--json", "--config", str(own / "hactl.toml")])
    assert result.exit_code == 0 and "no corosync here" in result.stderr
    rows = {row["phase"]: row for row in json.loads(result.stdout)}
    assert rows["detect a node that is lost"]["worst_ms"] == 980
