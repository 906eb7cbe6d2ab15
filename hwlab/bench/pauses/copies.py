"""The part `copy`: a verified full copy to a new local disk, beside that of the previous release on the same hosts."""

import re
from functools import partial

from hwlab.bench.figures import ratio, spread
from hwlab.bench.measurement import BenchRecord, Measurement
from hwlab.bench.pauses import events
from hwlab.bench.pauses.cluster import BenchCluster
from hwlab.cluster import setup
from hwlab.errors import LabError
from hwlab.image.package import PREVIOUS_VERSION, ensure_package, ensure_previous

THIS_BUILD = "This build"
BUILDS = {PREVIOUS_VERSION: ensure_previous, THIS_BUILD: ensure_package}
KERNELS = {"n1": "6.1", "n2": "7.2"}
"""The primary's kernel matters, because md copies differently on Linux 7."""
SPEED, COPY_PAUSE = "MB/s", "pause during the copy, ms"
VOLUME, DISKS, DISK_BYTES = "v1", ("/dev/ubdb", "/dev/ubdc"), 1 << 30
_UNLIMITED_MB_S = "1000"
_LEG_CHANGE = re.compile(r"^([\d.]+) .* is (copying|complete)$", re.MULTILINE)


def measure(measurement: Measurement) -> None:
    """The builds take turns, so that a change in the machine's speed affects both."""
    with measurement.new_lab("copybench") as lab:
        cluster, used = BenchCluster(lab, measurement), dict.fromkeys(KERNELS, 0)
        setup.allow_older_releases(lab, measurement.log)
        cluster.hactl("volume", "set-mirror", VOLUME, "--copy-mb-s", _UNLIMITED_MB_S)
        for _ in range(measurement.runs):
            for build, release in BUILDS.items():
                setup.install(cluster.nodes, measurement.log, release)
                for primary, backup in zip(KERNELS, reversed(KERNELS), strict=True):
                    used[backup] = 1 - used[backup]
                    _copy(measurement, cluster, _row(build, primary), primary, f"{backup}:{DISKS[used[backup]]}")


def _copy(measurement: Measurement, cluster: BenchCluster, row: str, server: str, disk: str) -> None:
    """The time runs from the label that calls the new leg `copying` to the one that calls it `complete`."""
    primary = cluster.gather([VOLUME], cluster.lab.hosts[server])
    cluster.settled()
    cluster.hactl("volume", "compare", VOLUME, "--cancel")
    replace = partial(cluster.hactl, "volume", "replace-lun", VOLUME, disk.partition(":")[0], disk, "--force")
    with cluster.loaded([VOLUME]) as feed:
        run = events.observe(feed, partial(replace, on=cluster.nodes[-1]))
        changes = _LEG_CHANGE.findall(primary.sh("journalctl -t hactld -o short-unix -n 200 --no-pager"))[-2:]
        if [state for _, state in changes] != ["copying", "complete"]:
            raise LabError(f"the journal of {server} shows no finished copy")
        began_s, ended_s = (float(unix_s) for unix_s, _ in changes)
        during = events.ask(feed, f"between {began_s} {ended_s}", "between")
    events.record(measurement, row, run)
    if not run["problems"]:
        measurement.add(row, SPEED, DISK_BYTES / 1e6 / (ended_s - began_s))
        measurement.add(row, COPY_PAUSE, *during["pauses_ms"])


def _row(build: str, primary: str) -> str:
    return f"{build} on Linux {KERNELS[primary]}"


def table(record: BenchRecord) -> list[str]:
    head = "| Full copy | Speed, MB/s | Ratio | Pause during the copy, ms | Pause during the command, ms | Valid runs |"
    lines = [head, "|---|---|---|---|---|---|"]
    for primary in KERNELS:
        for row in (rows := [_row(build, primary) for build in (record.previous, THIS_BUILD)]):
            speeds, before = record.of(row, SPEED), record.of(rows[0], SPEED)
            cells = (row, spread(speeds), ratio(speeds, before), spread(record.of(row, COPY_PAUSE)))
            lines.append(f"| {' | '.join(cells)} | {spread(record.of(row))} | {record.valid_runs(row)} |")
    return lines
