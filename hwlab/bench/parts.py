"""The parts of `hwlab bench`. A new part needs an entry in PARTS, and its two markers in docs/measurements.md."""

import os
import re
import traceback
from collections.abc import Callable, Collection
from dataclasses import dataclass
from datetime import date
from functools import partial
from pathlib import Path

from hwlab.bench import headline, page, slowdown, snapshots, throughput
from hwlab.bench.local import outages, rates
from hwlab.bench.measurement import BenchRecord, Measurement
from hwlab.bench.pauses import cases, many_volumes
from hwlab.bench.site import cycles, results
from hwlab.errors import LabError
from hwlab.paths import LogFunction
from hwlab.report.ledger import commit


@dataclass(frozen=True, slots=True, kw_only=True)
class BenchPart:
    measure: Callable[[Measurement], None]
    table: page.TableFunction


PARTS = {
    "headline": BenchPart(measure=headline.measure, table=headline.table),
    "slowdown": BenchPart(measure=slowdown.measure, table=slowdown.table),
    "drbd": BenchPart(measure=partial(rates.measure, (rates.COUNTED, rates.DELAYED)), table=rates.table),
    "drbd-6.1": BenchPart(measure=partial(rates.measure, (rates.OLDEST,)), table=rates.table),
    "site": BenchPart(measure=cycles.measure, table=results.table),
    "volumes": BenchPart(measure=many_volumes.measure_failovers, table=many_volumes.failover_table),
    "many-local": BenchPart(measure=many_volumes.measure_idle, table=many_volumes.idle_table),
    "clients": BenchPart(measure=cases.measure_clients, table=cases.clients_table),
    "throughput": BenchPart(measure=throughput.measure, table=throughput.table),
    "local": BenchPart(measure=outages.measure, table=outages.table),
    "snapshots": BenchPart(measure=snapshots.measure, table=snapshots.table),
}


def run(only: Collection[str], lab_name: str, out_dir: Path, log: LogFunction, *, runs: int) -> list[BenchRecord]:
    """Measures the named parts, or all. A part that fails keeps the values it has, and the next part still runs."""
    if unknown := sorted(set(only) - set(PARTS)):
        raise LabError(f"the benchmark has no part {unknown[0]!r}: choose one of {', '.join(PARTS)}")
    measured_commit = commit()  # Publishing the first part modifies the checkout.
    records = []
    for name in (name for name in PARTS if name in only or not only):
        measurement = Measurement(lab_name=lab_name, out_dir=out_dir / name, log=log, runs=runs)
        error: str | None = "interrupted"
        try:
            PARTS[name].measure(measurement)
            error = None
        except Exception as failure:
            error = f"{type(failure).__name__}: {failure}"
            log(f"{name}: {failure if isinstance(failure, LabError) else traceback.format_exc()}")
        finally:
            records.append(_record(name, measured_commit, measurement, error))
            if measurement.values:
                page.publish(records[-1], PARTS[name].table)
    return records


def _record(part: str, measured_commit: str, measurement: Measurement, error: str | None) -> BenchRecord:
    return BenchRecord(
        part=part,
        date=str(date.today()),
        commit=measured_commit,
        machine=_machine(),
        values=measurement.values,
        attempts=measurement.attempts,
        details=measurement.details,
        error=error,
    )


def _machine() -> str:
    model = re.search(r"^model name\s*: (.*)$", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    return f"{len(os.sched_getaffinity(0))} cores ({model[1] if model else 'unknown model'})"
