"""Keeps the benchmark's records, and writes their tables to docs/measurements.md and to the README."""

import json
from collections.abc import Callable
from dataclasses import asdict, fields

from hwlab.bench import summary
from hwlab.bench.figures import medians
from hwlab.bench.measurement import BenchRecord
from hwlab.errors import LabError
from hwlab.paths import PROJECT_DIR

RECORD = PROJECT_DIR / "records" / "bench.jsonl"
PAGE = PROJECT_DIR / "docs" / "measurements.md"
README = PROJECT_DIR / "README.md"
SUMMARY = "<!-- written by `make bench` -->\n"
END = "<!-- end of what `make bench` writes -->\n"

TableFunction = Callable[[BenchRecord], list[str]]
"""Returns the lines of Markdown that show a record, which may be incomplete."""


def begin(part: str) -> str:
    return f"<!-- written by `hwlab bench --only {part}` -->\n"


def publish(record: BenchRecord, table: TableFunction) -> None:
    with RECORD.open("a") as file:
        print(json.dumps({**asdict(record), "medians": medians(record.values)}), file=file)
    PAGE.write_text(with_table(PAGE.read_text(), record, table))
    if record.part in summary.PARTS:
        README.write_text(with_summary(README.read_text()))


def newest(part: str) -> BenchRecord | None:
    for line in map(json.loads, reversed(RECORD.read_text().splitlines())):
        if line["part"] == part:
            return BenchRecord(**{field.name: line[field.name] for field in fields(BenchRecord) if field.name in line})
    return None


def with_table(page: str, record: BenchRecord, table: TableFunction) -> str:
    lines = [f"Commit {record.commit} was measured on {record.date}.", f"The machine has {record.machine}."]
    lines += ["The measurement ended early because of an error."] if record.error else []
    return _replaced(page, begin(record.part), [*lines, "", *table(record)])


def with_summary(readme: str) -> str:
    """The table stays as it is while one of its parts has no complete record."""
    records = [record for part in summary.PARTS if (record := newest(part)) and not record.error]
    return _replaced(readme, SUMMARY, summary.table(*records)) if len(records) == len(summary.PARTS) else readme


def _replaced(page: str, marker: str, lines: list[str]) -> str:
    head, _, rest = page.partition(marker)
    if END not in rest:
        raise LabError(f"the page has no place for a table: add {marker!r} and {END!r}")
    return head + marker + "\n".join([*lines, END]) + rest.partition(END)[2]
