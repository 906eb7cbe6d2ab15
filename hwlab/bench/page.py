"""Keeps the benchmark's records, and writes the table of each part to docs/measurements.md."""

import json
from collections.abc import Callable
from dataclasses import asdict, fields

from hwlab.bench.figures import medians
from hwlab.bench.measurement import BenchRecord
from hwlab.errors import LabError
from hwlab.paths import PROJECT_DIR

RECORD = PROJECT_DIR / "records" / "bench.jsonl"
PAGE = PROJECT_DIR / "docs" / "measurements.md"
README = PROJECT_DIR / "README.md"
"""It repeats the tables for which it has markers."""
UNLISTED = ("release", "service-faults", "witness", "peer")
"""These parts look for regressions or vary the headline figures, so only the record keeps their results."""
END = "<!-- end of what `make bench` writes -->\n"

TableFunction = Callable[[BenchRecord], list[str]]
"""Returns the lines of Markdown that show a record, which may be incomplete."""


def begin(part: str) -> str:
    return f"<!-- written by `hwlab bench --only {part}` -->\n"


def publish(record: BenchRecord, table: TableFunction) -> None:
    with RECORD.open("a") as file:
        print(json.dumps({**asdict(record), "medians": medians(record.values)}), file=file)
    if record.part not in UNLISTED:
        PAGE.write_text(with_table(PAGE.read_text(), record, table))
    if begin(record.part) in (text := README.read_text()) and not record.error:
        README.write_text(with_table(text, record, table))


def newest(part: str) -> BenchRecord | None:
    """Lines without a part are older than the division into parts, and are ignored."""
    for line in map(json.loads, reversed(RECORD.read_text().splitlines())):
        if line.get("part") == part:
            return BenchRecord(**{field.name: line[field.name] for field in fields(BenchRecord) if field.name in line})
    return None


def with_table(page: str, record: BenchRecord, table: TableFunction) -> str:
    head, marker, rest = page.partition(begin(record.part))
    if END not in rest:
        raise LabError(f"{PAGE} has no place for the part {record.part}: add {begin(record.part)!r} and {END!r}")
    lines = [f"Commit {record.commit} was measured on {record.date}.", f"The machine has {record.machine}."]
    lines += ["The measurement ended early because of an error."] if record.error else []
    return head + marker + "\n".join([*lines, "", *table(record), END]) + rest.partition(END)[2]
