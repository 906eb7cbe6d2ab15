"""The track record: what was simulated, fuzzed and played on the lab, one JSON line for each run that somebody keeps.

Every tool leaves its result as JSON. `hwlab ledger FILE` adds it to records/track-record.jsonl, and updates the sums in
docs/testing/track-record.md.
"""

import json
import subprocess
from collections import Counter
from collections.abc import Iterable, Sequence
from datetime import date
from pathlib import Path
from typing import Any

from hwlab.cluster.faults import REPAIRS
from hwlab.errors import LabError
from hwlab.paths import PROJECT_DIR

LINES = PROJECT_DIR / "records" / "track-record.jsonl"
PAGE = PROJECT_DIR / "docs" / "testing" / "track-record.md"
BEGIN, END = "<!-- sums: written by `hwlab ledger` -->\n", "<!-- end of sums -->\n"
SIMULATION, FUZZING, DRILL, SOAK = "simulation", "fuzzing", "drill", "soak"
MS_PER_HOUR = 3_600_000
Table = dict[str, Any]


def entry_of(result: Table) -> Table:
    """What is kept of a tool's result; LabError if it is none."""
    match result:
        case {"drill": name, "runs": runs, "commit": commit}:
            marks = [run.get("marks", []) for run in runs]
            done = Counter(mark["what"].split(" ")[0] for each in marks for mark in each if mark["kind"] == "fault")
            marked_ms = sum(each[-1]["at_ms"] - each[0]["at_ms"] for each in marks if each)
            return {
                "what": DRILL,
                "of": name,
                "runs": len(runs),
                "hours": marked_ms / MS_PER_HOUR + sum(run.get("hours", 0) for run in runs),
                "faults": {kind: number for kind, number in sorted(done.items()) if kind not in REPAIRS},
                "failures": sum(run["verdict"] == "invalid" for run in runs),
                "commit": commit,
            }
        case {"soak": seed, "rounds": rounds, "hours": hours, "faults": faults, "failed": failed, "commit": commit}:
            ordered = dict(sorted(faults.items()))
            same = {"runs": rounds, "hours": hours, "faults": ordered, "failures": int(failed), "commit": commit}
            return {"what": SOAK, "of": f"seed {seed}", **same}
        case {"seeds": seeds, "virtual_s": virtual_s, "faults": faults, "failed": failed, "commit": commit}:
            same = {"runs": seeds, "faults": faults, "failures": len(failed), "commit": commit}
            return {"what": SIMULATION, "of": f"{seeds} seeds", "hours": virtual_s / 3600, **same}
        case {"examples": examples, "tests": tests, "failed": failed, "commit": commit}:
            same = {"runs": examples, "hours": 0.0, "faults": {}, "failures": failed, "commit": commit}
            return {"what": FUZZING, "of": f"{tests} tests", **same}
    raise LabError("this is no result of the simulation, the fuzzer, a drill or a soak")


def commit() -> str:
    argv = ["git", "-C", str(PROJECT_DIR), "describe", "--always", "--dirty"]
    return subprocess.run(argv, capture_output=True, text=True, check=False).stdout.strip() or "unknown"


def add(files: Iterable[Path], today: date) -> list[Table]:
    """Results to lines, and the sums anew; without any file only the sums."""
    found = []
    for path in files:
        entry = entry_of(json.loads(path.read_text()))
        found.append({"date": str(today), **entry, "hours": round(entry["hours"], 2)})
    with LINES.open("a") as file:
        file.writelines(json.dumps(entry) + "\n" for entry in found)
    PAGE.write_text(with_sums(PAGE.read_text(), read()))
    return found


def read() -> list[Table]:
    return [json.loads(line) for line in LINES.read_text().splitlines()]


def with_sums(page: str, entries: Sequence[Table]) -> str:
    """The page with its tables as they follow from the lines."""
    head, _, rest = page.partition(BEGIN)
    return head + BEGIN + sums(entries) + END + rest.partition(END)[2]


def sums(entries: Sequence[Table]) -> str:
    rows = ["| | lines | runs | hours | faults | failures |", "|---|---|---|---|---|---|"]
    for what in (SIMULATION, FUZZING, DRILL, SOAK):
        if not (mine := [entry for entry in entries if entry["what"] == what]):
            continue
        faults = sum(number for entry in mine for number in entry["faults"].values())
        runs, failures = sum(entry["runs"] for entry in mine), sum(entry["failures"] for entry in mine)
        rows.append(f"| {what} | {len(mine)} | {runs} | {sum(e['hours'] for e in mine):.1f} | {faults} | {failures} |")
    return "\n".join(rows) + "\n"
