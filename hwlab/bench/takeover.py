"""The numbers that hactl promises, measured: stalls of a takeover and of a move, and what its daemons cost idle."""

import contextlib
import json
import os
import re
import sys
from collections.abc import Sequence
from datetime import date
from pathlib import Path

from hwlab.bench import page
from hwlab.bench.figures import Figures, meter, whole_hosts
from hwlab.cluster.stage import LabStage
from hwlab.errors import LabError
from hwlab.image.package import ensure_previous
from hwlab.machines.protocols import Lab, Stage
from hwlab.machines.topology import HostRole
from hwlab.paths import LogFunction
from hwlab.report.ledger import commit
from hwlab.runner.drillfile import load_drill
from hwlab.runner.series import DrillExit, run_drill

DRILLS = ("kill-primary", "planned-move", "hang-daemon")
SERVICE_DRILLS = ("nfsd-stopped",)
"""The last release does not recover from these faults, so it does not play them."""
UNITS = ("hactld", "hactl-nodewatch", "hactl-metrics")
IDLE_S = 20
PROMISED = "goals: stalls of 1000, 250 and 1500 ms; an idle node 110 MB and 3 %"


def compare(lab: Lab, out_dir: Path, log: LogFunction, *, runs: int) -> Figures:
    """Measures this build, then the last release on the same hosts, and updates the record and the page."""
    stage, made = LabStage(lab), commit()
    now = run(lab, stage, out_dir, log, runs=runs) | pauses(SERVICE_DRILLS, stage, out_dir, runs=min(runs, 3))
    before = run(lab, LabStage(lab, ensure_previous), out_dir / "previous", log, runs=runs)
    figures = {f"{name}: {page.THIS_BUILD}": row for name, row in now.items()}
    figures |= {f"{name}: {page.LAST_RELEASE}": row for name, row in before.items()}
    page.publish(page.BenchRecord(date=str(date.today()), commit=made, machine=_machine(), values=figures))
    return dict(sorted(figures.items()))


def _machine() -> str:
    model = re.search(r"^model name\s*: (.*)$", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    return f"{len(os.sched_getaffinity(0))} cores ({model[1] if model else 'unknown model'})"


def run(lab: Lab, stage: Stage, out_dir: Path, log: LogFunction, *, runs: int) -> dict[str, dict[str, list[float]]]:
    stage.heal(log)
    figures = idle(stage, log)
    figures["idle node"] |= whole_hosts(lab.with_role(HostRole.NODE), IDLE_S)
    return figures | pauses(DRILLS, stage, out_dir, runs=runs)


def pauses(drills: Sequence[str], stage: Stage, out_dir: Path, *, runs: int) -> dict[str, dict[str, list[float]]]:
    """Only valid runs count. Each run's timeline goes to stderr, and its report below `out_dir`."""
    figures = {}
    for name in drills:
        with contextlib.redirect_stdout(sys.stderr):
            done = run_drill(load_drill(name), runs=runs, stage=stage, out_dir=out_dir / name)
        if done is DrillExit.PRECONDITION:
            raise LabError(f"{name} could not begin")
        played = json.loads((out_dir / name / "latest/report.json").read_text())["runs"]
        valid = [each["stall_ms"] for each in played if each["verdict"] == "valid"]
        figures[f"{name}, {len(valid)} of {runs} runs valid"] = {"stall, ms": valid}
    return figures


def idle(stage: Stage, log: LogFunction) -> dict[str, dict[str, list[float]]]:
    """One node after another: measuring costs CPU itself, and the lab's machine is shared."""
    figures: dict[str, dict[str, list[float]]] = {unit: {} for unit in (*UNITS, "idle node")}
    for node in stage.nodes.values():
        log(f"{node}: idle cost of the daemons, {IDLE_S} s")
        done = stage.exec(node, meter("lan", IDLE_S, *UNITS), timeout_s=IDLE_S + 60)
        rows = json.loads(done.stdout)
        rows["idle node"] = {name: sum(row[name] for row in rows.values()) for name in ("CPU, %", "resident, MB")}
        for unit, row in rows.items():
            for quantity, value in row.items():
                figures[unit].setdefault(quantity, []).append(value)
    return figures
