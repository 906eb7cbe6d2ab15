"""The parts `drbd` and `drbd-6.1`: everyday loads on a mirror on local disks, in turns with a plain NFS server on DRBD.

A volume with snapshots is compared with DRBD below an LVM thin pool. Both get a snapshot before each turn.
"""

import json
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from hwlab.bench import snapshots, throughput
from hwlab.bench.local import drbd, fsync
from hwlab.bench.local.builds import PREVIOUS, THIS, MirrorBuild, builds_in
from hwlab.bench.measurement import BenchRecord, Measurement
from hwlab.bench.pauses import events
from hwlab.bench.pauses.cluster import BenchCluster
from hwlab.bench.throughput import HACTL, PLAIN
from hwlab.cluster.client import degraded
from hwlab.cluster.setup import wait_until
from hwlab.errors import LabError
from hwlab.machines.topology import MGMT, SAN

KINDS = WITHOUT, WITH = "without snapshots", "with snapshots"
_SIZES = ("1GiB", "6GiB")
"""Of the partitions for each kind. A pool with less than 4 GiB of free space would limit its writers."""
_OWNERS = (PLAIN, THIS, PREVIOUS)
LOADS = {
    "read": "Cold read, MiB/s",
    "append": "4 KiB appends with `O_DSYNC` per second",
    "append16": "The same with 16 writers",
    "overwrite": "Random 8 KiB overwrites with `O_DSYNC` per second",
    "unpack": "Files of 6 kB unpacked per second",
    "unpack8": "The same with 8 processes",
    "clone": "`git clone` of 100 files, per minute",
    "stream": "Sequential write, MiB/s",
}
_CREATING = ("unpack", "unpack8", "clone")
"""The plain server grants delegations during these loads. That setting applies to the whole host."""
UNDISTURBED, COMPARING = "appends without a comparison", "appends during a comparison"
DISK_MS, ROUND_TRIP_MS = 2, 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Setting:
    kernel: str
    is_delayed: bool = False

    @property
    def title(self) -> str:
        return f"Linux {self.kernel}{' with delays' * self.is_delayed}"

    @property
    def disk(self) -> str:
        return "/dev/nbd0" if self.is_delayed else "/dev/ubdb"

    def partitions(self, owner: MirrorBuild | str) -> list[str]:
        first = _OWNERS.index(owner) * len(KINDS) + 1
        return [f"{self.disk}{'p' * self.is_delayed}{first + place}" for place in range(len(KINDS))]

    def row(self, kind: str, build: MirrorBuild, server: str) -> str:
        return f"{self.title} {kind}{build.suffix}: {server}"


SETTINGS = COUNTED, DELAYED, OLDEST = (
    Setting(kernel="6.12"),
    Setting(kernel="6.12", is_delayed=True),
    Setting(kernel="6.1"),
)
_AFTER_FAILOVER = "hactl after a failover"


def measure(settings: Iterable[Setting], measurement: Measurement) -> None:
    for setting in settings:
        with measurement.new_lab("ratesdelay" if setting.is_delayed else "rates", [setting.kernel]) as lab:
            contest = Contest(measurement, BenchCluster(lab, measurement, PREVIOUS.release), setting)
            for build in (PREVIOUS, THIS):
                with contest.mounted(build) as ours:
                    for _ in range(measurement.runs):
                        contest.take_turns(build, ours)
                    if build is THIS and not setting.is_delayed:
                        contest.measure_comparisons(ours[WITH])
                    if setting is COUNTED:
                        contest.count(build, ours)
            if setting is COUNTED:
                contest.count_after_failover()


class Contest:
    """DRBD and the builds of hactl on the same hosts."""

    def __init__(self, measurement: Measurement, cluster: BenchCluster, setting: Setting) -> None:
        self._measurement, self.cluster, self._setting = measurement, cluster, setting
        cluster.serve_only([])
        table = "label: gpt\n" + "".join(f"size={size}\n" for size in _SIZES * len(_OWNERS))
        for node in drbd.servers(cluster):
            node.sh('printf %s "$2" | sfdisk --quiet "$1" && udevadm settle', setting.disk, table)
        self.plain = dict(zip(KINDS, drbd.serve(cluster, setting.partitions(PLAIN)), strict=True))
        self._warm_up(self.plain)

    @contextmanager
    def mounted(self, build: MirrorBuild) -> Iterator[dict[str, str]]:
        """Installs the build, creates its volumes, and yields the client's mount point of each kind."""
        cluster, names = self.cluster, _volumes(build)
        cluster.serve_only([])
        cluster.install(build.release)
        for kind, partition in zip(KINDS, self._setting.partitions(build), strict=True):
            snapshots.add_volume(cluster, names[kind], partition, *["--snapshots"] * (kind == WITH))
        cluster.gather([*names.values()], drbd.servers(cluster)[0])
        before = cluster.settled()
        with events.mounted(cluster.client, [cluster.addresses[name] for name in names.values()]) as points:
            self._warm_up(ours := dict(zip(KINDS, points, strict=True)))
            with self._delays():
                yield ours
        drbd.check(cluster)
        for after in (volume for volume in cluster.volumes() if volume["name"] in before):
            if after["epoch"] != before[after["name"]]["epoch"] or degraded(after):
                raise LabError(f"volume {after['name']} failed over or lost a leg during the measurement")

    @contextmanager
    def _delays(self) -> Iterator[None]:
        """Each end of a network delays what it sends."""
        cluster, half_ms = self.cluster, ROUND_TRIP_MS / 2
        clients = cluster.lab.topology.client_network
        links = [(cluster.client, clients, half_ms)]
        for node in drbd.servers(cluster):
            links += [(node, clients, half_ms), (node, SAN, half_ms), (node, MGMT, DISK_MS)]
        links *= self._setting.is_delayed
        for host, network, delay_ms in links:
            host.sh(f"tc qdisc replace dev {network} root netem delay {delay_ms}ms limit 100000")
        yield
        for host, network, _ in links:
            host.sh(f"tc qdisc del dev {network} root")

    def _warm_up(self, points: Mapping[str, str]) -> None:
        """The first run pays for nfsd's threads, and for memory that the guests have not touched yet."""
        self.run(points.values(), "prepare", "append16", "stream")

    def take_turns(self, build: MirrorBuild, ours: Mapping[str, str]) -> None:
        """The two rates of a pair directly follow each other, because the speed of the machine drifts."""
        primary, _ = drbd.servers(self.cluster)
        for kind in KINDS:
            points = {HACTL: ours[kind], PLAIN: self.plain[kind]}
            for server in points:
                self._take_snapshot(build, kind, server)
            primary.sh("sync; echo 1 > /proc/sys/vm/drop_caches")
            rates = self.run(points.values(), *(load for load in LOADS if load not in _CREATING))
            for server in throughput.turns(points):
                primary.sh(throughput.ALLOW_DELEGATIONS if server == PLAIN else "")
                rates[points[server]] |= self.run([points[server]], *_CREATING)[points[server]]
                primary.sh(throughput.REFUSE_DELEGATIONS if server == PLAIN else "")
            for server, point in points.items():
                self._add(self._setting.row(kind, build, server), {LOADS[load]: rates[point][load] for load in LOADS})

    def _take_snapshot(self, build: MirrorBuild, kind: str, server: str) -> None:
        if kind == WITH and server == PLAIN:
            drbd.take_snapshot(self.cluster)
        elif kind == WITH:
            snapshots.take_snapshot(self.cluster, _volumes(build)[WITH], 1)

    def run(self, points: Iterable[str], *loads: str) -> dict[str, dict[str, float]]:
        argv = ["python3", "-c", Path(__file__).with_name("loads.py").read_text(), " ".join(points), *loads]
        return dict(json.loads(self.cluster.client.command.run(argv, timeout_s=300).stdout))

    def _add(self, row: str, values: Mapping[str, float]) -> None:
        self._measurement.log(f"{row}: {', '.join(f'{value:.1f}' for value in values.values())}")
        for name, value in values.items():
            self._measurement.add(row, name, value)

    def measure_comparisons(self, point: str) -> None:
        """A volume without clients is compared within seconds, so the writer starts as soon as the comparison has."""
        cluster, name = self.cluster, _volumes(THIS)[WITH]

        def is_running() -> bool:
            return any(each["name"] == name and each["comparison"]["percent"] is not None for each in cluster.volumes())

        for _ in range(self._measurement.runs):
            undisturbed = self.run([point], "steady")[point]["steady"]
            cluster.nodes[-1].sh('systemd-run --collect --quiet hactl volume compare "$1"', name)
            wait_until(is_running, "the comparison to begin", every_s=0.1)
            comparing = self.run([point], "steady")[point]["steady"]
            if not is_running():
                raise LabError("the comparison ended during the measurement")
            cluster.hactl("volume", "compare", name, "--cancel")
            self._add(self._setting.title, {UNDISTURBED: undisturbed, COMPARING: comparing})

    def count(self, build: MirrorBuild, ours: Mapping[str, str]) -> None:
        """Each count directly follows a snapshot."""
        for server, points in ((HACTL, ours), (PLAIN, self.plain))[: 1 + (build is THIS)]:
            for kind in KINDS:
                self._take_snapshot(build, kind, server)
                counts = fsync.count(self.cluster.client, points[kind], *drbd.servers(self.cluster), COUNTED.disk)
                self._add(_counted(build.title if server == HACTL else "DRBD", kind), counts)

    def count_after_failover(self) -> None:
        cluster, names = self.cluster, _volumes(THIS)
        old, new = drbd.servers(cluster)
        cluster.client.sh('umount --lazy "$1"', self.plain[WITHOUT])
        old.power.off()
        wait_until(lambda: all(each["server"] != old.name for each in cluster.volumes()), "the failover")
        cluster.settled()
        with events.mounted(cluster.client, [cluster.addresses[name] for name in names.values()]) as points:
            for kind, point in zip(KINDS, points, strict=True):
                self.run([point], "steady")
                self._take_snapshot(THIS, kind, HACTL)
                self._add(_counted(_AFTER_FAILOVER, kind), fsync.count(cluster.client, point, new, old, COUNTED.disk))


def _volumes(build: MirrorBuild) -> dict[str, str]:
    return {WITHOUT: build.mirror, WITH: f"{build.mirror}-thin"}


def _counted(server: str, kind: str) -> str:
    return f"{server}, {kind}"


def ratios(ours: list[float], reference: list[float]) -> str:
    found = sorted(one / other for one, other in zip(ours, reference, strict=False))
    return f"{median(found):.2f} ({found[0]:.2f} to {found[-1]:.2f})" if found else "-"


def pair(record: BenchRecord, setting: Setting, kind: str, build: MirrorBuild, load: str) -> list[list[float]]:
    """Returns the rates of hactl and of the reference, in the order of their turns."""
    return [list(record.of(setting.row(kind, build, server), LOADS[load])) for server in (HACTL, PLAIN)]


def table(record: BenchRecord) -> list[str]:
    lines, (this, previous) = list[str](), builds_in(record)
    for setting in (each for each in SETTINGS if each.row(WITH, this, PLAIN) in record.values):
        heads = (f"{kind.capitalize()} | Ratio to DRBD | Ratio of {record.previous}" for kind in reversed(KINDS))
        lines += [f"| {setting.title} | {' | '.join(heads)} |", "|---" * 7 + "|"]
        for load, title in LOADS.items():
            cells = [title]
            for kind in reversed(KINDS):
                ours, released = (pair(record, setting, kind, build, load) for build in (this, previous))
                cells += [f"{median(ours[0]):.0f}", ratios(*ours), ratios(*released)]
            lines.append(f"| {' | '.join(cells)} |")
        lines.append("")
        if setting.title in record.values:
            kept = ratios(*(list(record.of(setting.title, each)) for each in (COMPARING, UNDISTURBED)))
            lines += [f"During a comparison of the legs, one writer keeps {kept} of its rate.", ""]
    return lines + _count_table(record, (this.title, _AFTER_FAILOVER, previous.title, "DRBD"))


def _count_table(record: BenchRecord, servers: tuple[str, ...]) -> list[str]:
    rows = [row for kind in reversed(KINDS) for server in servers if (row := _counted(server, kind)) in record.values]
    if not rows:
        return []
    columns = [*record.values[rows[0]]]
    lines = [f"| For each append on {COUNTED.title} | {' | '.join(columns)} |", "|---" * (len(columns) + 1) + "|"]
    return lines + [f"| {row} | {' | '.join(f'{record.of(row, each)[0]:.1f}' for each in columns)} |" for row in rows]
