"""Writes the tables of docs/measurements.md from the newest line of the benchmark's record."""

import json
import re
import statistics
from collections.abc import Sequence
from dataclasses import asdict, dataclass

from hwlab.bench.figures import Figures, medians, spread
from hwlab.paths import PROJECT_DIR

RECORD = PROJECT_DIR / "records" / "bench.jsonl"
PAGE = PROJECT_DIR / "docs" / "measurements.md"
BEGIN, END = "<!-- written by `make bench` -->\n", "<!-- end of what `make bench` writes -->\n"
THIS_BUILD, LAST_RELEASE = "this build", "last release"
IDLE = {
    "resident, MB": "Memory of all hactl processes (PSS), MB",
    "whole host, %": "CPU of the whole guest, as the host counts it, % of a core",
    "CPU, %": "CPU of all hactl processes, as the guest counts it, % of a core",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class BenchRecord:
    date: str
    commit: str
    machine: str
    values: Figures


def publish(record: BenchRecord) -> None:
    with RECORD.open("a") as file:
        print(json.dumps({**asdict(record), "medians": medians(record.values)}), file=file)
    PAGE.write_text(with_tables(PAGE.read_text(), record))


def newest() -> BenchRecord:
    line = json.loads(RECORD.read_text().splitlines()[-1])
    return BenchRecord(date=line["date"], commit=line["commit"], machine=line["machine"], values=line["values"])


def with_tables(page: str, record: BenchRecord) -> str:
    head, _, rest = page.partition(BEGIN)
    return head + BEGIN + tables(record) + END + rest.partition(END)[2]


def tables(record: BenchRecord) -> str:
    drills: dict[str, dict[str, tuple[str, Sequence[float]]]] = {}
    for name, row in record.values.items():
        if found := re.fullmatch(r"(.+), (\d+ of \d+) runs valid: (.+)", name):
            drills.setdefault(found[1], {})[found[3]] = found[2], row["stall, ms"]
    lines = [f"Commit {record.commit} was measured on {record.date}.", f"The machine has {record.machine}.", ""]
    lines += ["| Client pause, ms | This build | Last release | Ratio | Valid runs |", "|---|---|---|---|---|"]
    for drill, builds in drills.items():
        pauses = (builds.get(build, ("", ()))[1] for build in (THIS_BUILD, LAST_RELEASE))
        valid = " and ".join(builds[build][0] for build in (THIS_BUILD, LAST_RELEASE) if build in builds)
        lines.append(f"| `{drill}` | {_compared(*pauses)} | {valid} |")
    lines += ["", "| Idle node | This build | Last release | Ratio |", "|---|---|---|---|"]
    for quantity, title in IDLE.items():
        costs = (record.values[f"idle node: {build}"].get(quantity, ()) for build in (THIS_BUILD, LAST_RELEASE))
        lines.append(f"| {title} | {_compared(*costs)} |")
    return "\n".join(lines) + "\n"


def _compared(now: Sequence[float], before: Sequence[float]) -> str:
    ratio = f"{statistics.median(now) / statistics.median(before):.2f}" if now and before else "-"
    return f"{spread(now)} | {spread(before)} | {ratio}"
