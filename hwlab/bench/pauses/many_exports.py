"""The part `views`: two volumes with the same snapshots take turns. One has a single export, and the other has many."""

from hwlab.bench import snapshots
from hwlab.bench.figures import ratio, spread
from hwlab.bench.measurement import BenchRecord, Measurement
from hwlab.bench.pauses import events
from hwlab.bench.pauses.cluster import BenchCluster

EXPORTS, SNAPSHOTS = 300, 37
ONE, MANY, STARTED = "one export", f"{EXPORTS} exports", f"{EXPORTS} exports, directly after the volume's start"
COMMAND_MS = "command, ms"


def measure(measurement: Measurement) -> None:
    with measurement.new_lab("snapbench") as lab:
        cluster = BenchCluster(lab, measurement)
        prepare(cluster)
        for _ in range(measurement.runs):
            move_each(cluster, measurement)


def prepare(cluster: BenchCluster) -> None:
    cluster.serve_only([])
    for name, device, count in (("one", "/dev/ubdc", 1), ("many", "/dev/ubdd", EXPORTS)):
        snapshots.add_volume(cluster, name, device, "--snapshots")
        # hactl would flush each directory that it creates, which can outlast the command on a busy machine.
        cluster.gather([name]).sh(f"cd /srv/{name}/export && mkdir $(seq -f e%g 0 {count - 1})", timeout_s=60)
        lines = "".join(f"/e{number} *(rw,no_root_squash)\n" for number in range(count))
        cluster.nodes[-1].command.put({"/run/exports": lines.encode()})
        cluster.hactl("export", "import", name, "/run/exports", "--replace", on=cluster.nodes[-1])
        for _ in range(SNAPSHOTS):
            snapshots.take_snapshot(cluster, name, SNAPSHOTS)


def move_each(cluster: BenchCluster, measurement: Measurement) -> None:
    for name, rows in (("one", [ONE]), ("many", [STARTED, MANY])):
        cluster.serve_only([name])
        with (
            events.mounted(cluster.client, [cluster.addresses[name]]) as [point],
            events.load(cluster.client, [f"{point}/e0"]) as feed,
        ):
            for row in rows:
                snapshots.await_snapshots(cluster, SNAPSHOTS)
                if row != STARTED:  # A listing mounts all snapshots, as the primary would within a few minutes.
                    cluster.client.sh('test "$(ls "$1" | wc -l)" = "$2"', f"{point}/e0/.snapshots", str(SNAPSHOTS))
                    cluster.gather([name]).sh("udevadm settle", timeout_s=120)
                cluster.move(row, name, feed)
                if not measurement.details[-1]["problems"]:
                    measurement.add(row, COMMAND_MS, measurement.details[-1]["command_ms"])


def table(record: BenchRecord) -> list[str]:
    lines = ["| Volume | Pause, ms | Ratio | Command, ms | Ratio | Valid runs |", "|---|---|---|---|---|---|"]
    for row in (row for row in (ONE, MANY, STARTED) if row in record.attempts):
        cells = [f"{row[0].upper()}{row[1:]}"]
        for ours, base in ((record.of(row), record.of(ONE)), (record.of(row, COMMAND_MS), record.of(ONE, COMMAND_MS))):
            cells += spread(ours), "-" if row == ONE else ratio(ours, base)
        lines.append(f"| {' | '.join(cells)} | {record.valid_runs(row)} |")
    return lines
