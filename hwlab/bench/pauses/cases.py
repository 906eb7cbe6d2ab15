"""The part `clients`, and the table of the parts that compare pauses with each other."""

import time
from collections.abc import Mapping, Sequence
from contextlib import closing

from hwlab.bench.figures import ratio, spread
from hwlab.bench.measurement import BenchRecord, Measurement
from hwlab.bench.pauses import events
from hwlab.bench.pauses.cluster import BenchCluster

CROWD = "failover: 200 clients"
CROWD_QUIET_S = 10.0
"""The clients are checked only after this time, because the check would slow their recovery down."""
CROWD_SIZE = {"count": 200, "opens": 50, "locks": 2}


def table(record: BenchRecord, rows: Sequence[str], baselines: Mapping[str, str]) -> list[str]:
    """`baselines` has the row by which the pause of another row is divided."""
    lines = ["| Event | Pause, ms | Valid runs | Ratio, and its base |", "|---|---|---|---|"]
    for row in (row for row in rows if row in record.attempts):
        base = baselines.get(row)
        compared = f"{ratio(record.of(row), record.of(base))} ({base})" if base else "-"
        cells = row[0].upper() + row[1:], spread(record.of(row)), record.valid_runs(row), compared
        lines.append(f"| {' | '.join(cells)} |")
    return lines


def clients_table(record: BenchRecord) -> list[str]:
    return table(record, [CROWD], {})


def measure_clients(measurement: Measurement) -> None:
    with measurement.new_lab("crowd") as lab:
        cluster = BenchCluster(lab, measurement)
        with closing(events.start_crowd(cluster.client, cluster.gather(["v1"]), **CROWD_SIZE)) as feed:
            for _ in range(measurement.runs):
                before = cluster.settled()["v1"]
                events.ask(feed, "check", "checked")
                time.sleep(events.SETTLE_S)
                lab.hosts[before["server"]].power.off()
                time.sleep(CROWD_QUIET_S)
                rows = events.ask(feed, "check", "checked")["rows"]
                lost = sum(each["errors"] + each["stolen"] for each in rows)
                run = {"problems": [f"{lost} writes failed or locks were lost"] if lost else []}
                cluster.record(CROWD, {"pauses_ms": [max(each["stall_ms"] for each in rows)], **run}, [before])
