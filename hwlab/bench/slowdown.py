"""The part `slowdown`: the headline pauses of this build beside those of the last release, in one run."""

from hwlab.bench.figures import ratio, spread
from hwlab.bench.headline import STORAGE, measure_pauses
from hwlab.bench.local.builds import BUILDS, builds_in, in_turns
from hwlab.bench.measurement import BenchRecord, Measurement
from hwlab.bench.pauses.cluster import BenchCluster

MOVES = 4
"""A planned move is cheap to repeat, and its pause varies more than that of a failover."""


def measure(measurement: Measurement) -> None:
    with measurement.new_lab("headline") as lab:
        cluster = BenchCluster(lab, measurement)
        for build in reversed(BUILDS):
            build.add_mirror(cluster, "--snapshots")
            cluster.settled()
            cluster.hactl("volume", "snapshot", "protect", build.mirror, "--days", "7")  # Both builds can read that.
        for build in in_turns(measurement.runs):
            measure_pauses(cluster, build, build.suffix, MOVES)


def table(record: BenchRecord) -> list[str]:
    _, previous = builds_in(record)
    head = f"| Client pause | This build, ms | {previous.title}, ms | Ratio to {record.previous} | Valid runs |"
    lines = [head, "|---" * 5 + "|"]
    for storage, rows in STORAGE.items():
        for event, row in zip(("Failover", "Planned move"), rows, strict=True):
            ours, released = record.of(row), record.of(row + previous.suffix)
            figures = f"{spread(ours)} | {spread(released)} | {ratio(ours, released)}"
            lines.append(f"| {event} on {storage} | {figures} | {record.valid_runs(row, row + previous.suffix)} |")
    return lines
