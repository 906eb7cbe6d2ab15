"""The parts of the benchmark that play drills: the comparison with the last release, and two nodes with a witness."""

import contextlib
import json
import sys
from collections.abc import Sequence

from hwlab.bench.figures import meter, ratio, spread, whole_hosts
from hwlab.bench.local.builds import PREVIOUS, builds_in, in_turns
from hwlab.bench.measurement import BenchRecord, Measurement
from hwlab.cluster.stage import LabStage
from hwlab.errors import LabError
from hwlab.image.package import ensure_package, ensure_previous
from hwlab.machines.open import open_lab
from hwlab.machines.protocols import Lab, Stage
from hwlab.machines.topology import HostRole
from hwlab.runner.drillfile import load_drill
from hwlab.runner.series import DrillExit, run_drill

KILL = "kill-primary"
DRILLS = (KILL, "planned-move", "hang-daemon")
FAULT_DRILLS = ("client-network-down", "nfsd-stopped")
UNITS = ("hactld", "hactl-nodewatch", "hactl-metrics")
IDLE_S = 20
THIS_BUILD, LAST_RELEASE = BUILDS = "this build", "last release"
IDLE = {
    "resident, MB": "Memory of all hactl processes (PSS), MB",
    "whole host, %": "CPU of the whole guest, as the host counts it, % of a core",
    "CPU, %": "CPU of all hactl processes, as the guest counts it, % of a core",
}
HANG = "hang-controller"
WITH_WITNESS = f"{KILL}: with a witness"


def measure_witness(measurement: Measurement) -> None:
    with measurement.new_lab("two") as lab:
        play(measurement, WITH_WITNESS, KILL, LabStage(lab), runs=measurement.runs)


def witness_table(record: BenchRecord) -> list[str]:
    return [
        "| Two nodes and a quorum witness | Client pause, ms | Valid runs |",
        "|---|---|---|",
        f"| `{KILL}` | {spread(record.of(WITH_WITNESS))} | {record.valid_runs(WITH_WITNESS)} |",
    ]


def measure_service_faults(measurement: Measurement) -> None:
    for build, release in ((LAST_RELEASE, ensure_previous), (THIS_BUILD, ensure_package)):
        with measurement.new_lab("clientnet") as lab:
            # The drills take turns, because a fourth stop of one node's nfsd within a minute moves the volume.
            for drill in FAULT_DRILLS * measurement.runs:
                play(measurement, f"{drill}: {build}", drill, LabStage(lab, release), runs=1)


def service_faults_table(record: BenchRecord) -> list[str]:
    lines = ["| Client pause, ms | This build | Last release | Ratio | Valid runs |", "|---|---|---|---|---|"]
    for drill in FAULT_DRILLS:
        rows = [f"{drill}: {build}" for build in BUILDS]
        valid = " and ".join(map(record.valid_runs, rows))
        lines.append(f"| `{drill}` | {_compared(*map(record.of, rows))} | {valid} |")
    return lines


def measure_hang(measurement: Measurement) -> None:
    with measurement.new_lab("default") as lab:
        LabStage(lab, PREVIOUS.release).heal(measurement.log)  # Both builds can serve the volume that it creates.
        for build in in_turns(measurement.runs):
            play(measurement, HANG + build.suffix, HANG, LabStage(lab, build.release), runs=1)


def hang_table(record: BenchRecord) -> list[str]:
    rows = [HANG + build.suffix for build in builds_in(record)]
    return [
        f"| Client pause, ms | This build | {record.previous} | Ratio | Valid runs |",
        "|---|---|---|---|---|",
        f"| `{HANG}` | {_compared(*map(record.of, rows))} | {record.valid_runs(*rows)} |",
    ]


def measure_release(measurement: Measurement) -> None:
    """Measures this build, and then the last release on the same hosts. It uses the lab of `--lab` if that exists."""
    given = open_lab(measurement.lab_name)
    with contextlib.nullcontext(given) if given.exists() else measurement.new_lab("default") as lab:
        _measure_build(measurement, THIS_BUILD, lab, LabStage(lab))
        _measure_build(measurement, LAST_RELEASE, lab, LabStage(lab, ensure_previous))


def release_table(record: BenchRecord) -> list[str]:
    lines = ["| Client pause, ms | This build | Last release | Ratio | Valid runs |", "|---|---|---|---|---|"]
    for drill in DRILLS:
        rows = [f"{drill}: {build}" for build in BUILDS]
        if valid := " and ".join(record.valid_runs(row) for row in rows if row in record.attempts):
            lines.append(f"| `{drill}` | {_compared(*map(record.of, rows))} | {valid} |")
    lines += ["", "| Idle node | This build | Last release | Ratio |", "|---|---|---|---|"]
    for quantity, title in IDLE.items():
        lines.append(f"| {title} | {_compared(*(record.of(f'idle node: {build}', quantity) for build in BUILDS))} |")
    return lines


def _compared(now: Sequence[float], before: Sequence[float]) -> str:
    return f"{spread(now)} | {spread(before)} | {ratio(now, before)}"


def _measure_build(measurement: Measurement, build: str, lab: Lab, stage: Stage) -> None:
    stage.heal(measurement.log)
    _measure_idle(measurement, build, stage)
    for quantity, values in whole_hosts(lab.with_role(HostRole.NODE), IDLE_S).items():
        measurement.add(f"idle node: {build}", quantity, *values)
    for drill in DRILLS:
        play(measurement, f"{drill}: {build}", drill, stage, runs=measurement.runs)


def play(measurement: Measurement, row: str, drill: str, stage: Stage, *, runs: int) -> None:
    """Adds the pauses of a drill to a row. Each run's timeline goes to stderr, and its report below `out_dir`."""
    out_dir = measurement.out_dir / row.replace(": ", "/").replace(" ", "-")
    report = out_dir / "latest/report.json"
    report.unlink(missing_ok=True)
    try:
        with contextlib.redirect_stdout(sys.stderr):
            if run_drill(load_drill(drill), runs=runs, stage=stage, out_dir=out_dir) is DrillExit.PRECONDITION:
                raise LabError(f"{drill} could not begin")
    finally:
        for run in json.loads(report.read_text())["runs"] if report.exists() else ():
            measurement.add_run(row, run["stall_ms"] if run["verdict"] == "valid" else None)


def _measure_idle(measurement: Measurement, build: str, stage: Stage) -> None:
    """One node after another: measuring costs CPU itself, and the lab's machine is shared."""
    for node in stage.nodes.values():
        measurement.log(f"{node}: idle cost of the daemons, {IDLE_S} s")
        done = stage.exec(node, meter("lan", IDLE_S, *UNITS), timeout_s=IDLE_S + 60)
        rows = json.loads(done.stdout)
        rows["idle node"] = {name: sum(row[name] for row in rows.values()) for name in ("CPU, %", "resident, MB")}
        for unit, row in rows.items():
            for quantity, value in row.items():
                measurement.add(f"{unit}: {build}", quantity, value)
