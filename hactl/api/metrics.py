"""The metrics of a node, from hactld's answer to the verb `metrics`. `exporter.py` serves them to scrapers."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import accumulate, product
from typing import TypeVar

from prometheus_client import Metric
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily

from fs.nfs.load.statistics import WAIT_BUCKETS_S, NfsLoad
from hactl.cluster.history.counts import OUTCOME
from hactl.protocol.metrics import NodeMetrics, PlainMetric, VolumeCondition, VolumeShares
from hactl.protocol.status import ClusterStatus, MemberStatus, NfsStatus, NodeStanding, VolumeStatus, Wanted

T = TypeVar("T")
CAUSES = ("failure", "move", "start")
RESULTS = ("serving", "failed")
Samples = Iterable[tuple[Sequence[str], float]]
"""Each has the values of the labels, and the value."""


def families(answer: NodeMetrics) -> Iterator[Metric]:
    """All of a node."""
    status, me = answer.status, answer.status.me
    yield gauges("hactl_build_info", "Always 1", ["node", "version"], [([me, answer.version], 1)])
    yield from _cluster(status)
    yield from _nodes(status.nodes)
    yield from _timing(answer)
    yield from _volumes(status.volumes, [each.name for each in status.missing_volumes], me)
    yield from _disks(answer.disks, me)
    yield from _load({volume: disk.load for volume, disk in answer.disks.items() if disk.load})
    yield from _exports({volume: disk.shares for volume, disk in answer.disks.items() if disk.shares})
    takeovers, steps = answer.takeovers
    yield _takeovers(takeovers, [volume.name for volume in status.volumes])
    yield _histogram(steps)


def gauges(name: str, text: str, labels: Sequence[str], samples: Samples) -> Metric:
    family = GaugeMetricFamily(name, text, labels=labels)
    for values, value in samples:
        family.add_metric(values, value)
    return family


def counters(name: str, text: str, labels: Sequence[str], samples: Samples) -> Metric:
    family = CounterMetricFamily(name, text, labels=labels)
    for values, value in samples:
        family.add_metric(values, value)
    return family


def _cluster(status: ClusterStatus) -> Iterator[Metric]:
    def one(name: str, text: str, value: float) -> Metric:
        return gauges(name, text, [], [([], value)])

    yield one("hactl_quorum", "1 if this node has quorum", status.quorum)
    yield one("hactl_leader", "1 if this node is the leader", status.leader == status.me)
    yield one("hactl_problems", "Number of cluster-wide problems in `hactl status`", len(status.problems))
    began = {
        (each.code, each.severity, each.volume or "", ",".join(each.nodes)): each.since_unix_s or 0
        for each in status.problem_details
    }
    text = "When each present problem or warning of `hactl status` began, in Unix time"
    yield gauges("hactl_problem_since_seconds", text, ["code", "severity", "volume", "nodes"], began.items())
    yield one("hactl_maintenance", "1 if maintenance mode is on", status.maintenance is not None)
    if status.spare_votes is not None:
        text = "Number of votes beyond a majority that a failover could get; negative if there is no majority"
        yield one("hactl_spare_votes", text, status.spare_votes)
    if witness := status.witness:
        reachable = all(lun.reachable for lun in witness.luns)
        yield one("hactl_witness_reachable", "1 if this node can read every LUN of the quorum witness", reachable)
        yield one("hactl_witness_in_use", "1 if a reachable node uses the quorum witness", bool(witness.used_by))
    if exercise := status.exercise:
        kinds = {"reads": exercise.reads, "swaps": exercise.swaps}
        results = {(kind, volume): each for kind, outcomes in kinds.items() for volume, each in outcomes.items()}
        labels = ("kind", "volume")
        failed = [(key, not each.good) for key, each in results.items()]
        yield gauges("hactl_exercise_failed", "1 if the last exercise on this node found a fault", labels, failed)
        ended = [(key, each.unix_ms / 1000) for key, each in results.items()]
        yield gauges("hactl_exercise_end_seconds", "End time of the last exercise, in Unix time", labels, ended)


def _nodes(nodes: Sequence[MemberStatus]) -> Iterator[Metric]:
    def each(name: str, text: str, value: Callable[[MemberStatus], bool]) -> Metric:
        return gauges(name, text, ["node"], [([node.name], value(node)) for node in nodes])

    yield each("hactl_node_alive", "1 if the node is reachable", lambda node: node.state == NodeStanding.ALIVE)
    yield each("hactl_node_ready", "1 if the node could take any volume now", lambda node: node.ready)
    yield each("hactl_node_drained", "1 after `hactl node drain NODE`", lambda node: node.drained)
    text = "1 if the node's state directory is full or not writable, or its helper programs cannot start"
    yield each("hactl_node_unfit", text, lambda node: bool(node.unfit) or node.state_full)
    text = "1 if the node is a reachable voter that cannot store its votes"
    yield each("hactl_node_cannot_vote", text, lambda node: node.cannot_vote)


def _timing(answer: NodeMetrics) -> Iterator[Metric]:
    quick = [([name], value) for name, value in answer.quick.items()]
    yield gauges("hactl_node_quick", "1 if the node is in quick mode, 0 if it is in patient mode", ["node"], quick)
    text = "Number of changes of this node from quick to patient mode since hactl-nodewatch started"
    counts = [([reason], count) for reason, count in answer.fallbacks.counts.items()]
    yield counters("hactl_timing_fallbacks_total", text, ["reason"], counts)
    text = "Time that this node spent in patient mode after those changes"
    yield counters("hactl_timing_fallback_seconds_total", text, [], [([], answer.fallbacks.total_ms / 1000)])


def _volumes(volumes: Sequence[VolumeStatus], missing: list[str], me: str) -> Iterator[Metric]:
    def each(name: str, text: str, value: Callable[[VolumeStatus], float | None]) -> Metric:
        return _by_volume(name, text, {volume.name: volume for volume in volumes}, value)

    yield each("hactl_volume_serving", "1 if this node serves the volume", lambda v: v.is_served and v.server == me)
    down = [([volume.name], not volume.is_served and volume.wanted == Wanted.STARTED) for volume in volumes]
    down += [([name], True) for name in missing]
    yield gauges("hactl_volume_down", "1 if the volume is started but no node serves it", ["volume"], down)
    faults = [([volume.name, volume.fault], 1) for volume in volumes if volume.fault]
    yield gauges("hactl_volume_fault", "Reason why the volume is unusable", ["volume", "cause"], faults)
    yield each("hactl_volume_backup_ready", "1 if a backup node is ready for the volume", lambda v: v.next is not None)
    yield each("hactl_volume_epoch", "Epoch on the volume's label", lambda v: v.epoch)
    yield each("hactl_volume_snapshot_age_seconds", "Age of the volume's newest snapshot", lambda v: v.snapshot_age_s)
    yield from _snapshots(volumes)
    text = "Expected time that a failover would spend on replaying the journal"
    yield each("hactl_volume_replay_seconds", text, lambda v: None if v.replay_ms is None else v.replay_ms / 1000)
    yield each("hactl_volume_problems", "Number of problems listed for the volume", lambda v: len(v.problems))
    text = "1 if the volume's storage fails requirements, and that risk was accepted"
    yield each("hactl_volume_risk_accepted", text, lambda v: bool(v.risk))
    copies = {volume.name: volume.copy for volume in volumes if volume.copy}
    text = "Bytes left to copy to a mirror leg that is resynchronizing"
    yield _by_volume("hactl_volume_copy_left_bytes", text, copies, lambda copy: copy.left_bytes)
    yield _by_volume("hactl_volume_copy_bytes_per_second", "Mirror copy rate", copies, lambda c: c.bytes_per_s)
    yield _by_volume("hactl_volume_copy_left_seconds", "Mirror copy time left", copies, lambda copy: copy.left_s)
    sick = [
        ([volume.name, leg.node or "", leg.device or leg.wwid, leg.reason, leg.action], 1)
        for volume in volumes
        for leg in volume.sick_legs
    ]
    labels = ["volume", "host", "device", "reason", "action"]
    yield gauges("hactl_volume_sick_leg", "1 for each mirror leg that is slow, failing or diverged", labels, sick)
    compared = {volume.name: volume.comparison for volume in volumes if volume.comparison}
    text = "End time of the last comparison of a mirror's legs, in Unix time"
    yield _by_volume("hactl_volume_compared_seconds", text, compared, lambda last: last.ended_unix_s)
    text = "Upper bound of the bytes in which the last comparison found the legs to differ"
    yield _by_volume("hactl_volume_differing_bytes", text, compared, lambda last: last.differing_bytes)
    yield from _clients({volume.name: volume.nfs for volume in volumes if volume.nfs})


def _snapshots(volumes: Sequence[VolumeStatus]) -> Iterator[Metric]:
    pools = {volume.name: volume.snapshots for volume in volumes if volume.snapshots}
    yield _by_volume("hactl_volume_snapshots", "Number of snapshots in the snapshot layer", pools, lambda p: p.count)
    text = "Space that only the volume's snapshots use"
    yield _by_volume("hactl_volume_snapshot_used_bytes", text, pools, lambda pool: pool.used_bytes)
    text = "Space that is left for new data before snapshots are removed or writes fail"
    yield _by_volume("hactl_volume_snapshot_free_bytes", text, pools, lambda pool: pool.free_bytes)
    text = "When a snapshot was last removed for lack of space, in Unix time"
    yield _by_volume("hactl_volume_snapshot_evicted_seconds", text, pools, lambda pool: pool.evicted_unix_s)
    text = "Share of the snapshot pool's metadata that is in use"
    known = {name: pool.metadata_percent for name, pool in pools.items() if pool.metadata_percent is not None}
    yield _by_volume("hactl_volume_snapshot_metadata_ratio", text, known, lambda percent: percent / 100)
    text = "1 if the volume is read-only because protected snapshots need its space"
    yield _by_volume("hactl_volume_snapshot_refuses_writes", text, pools, lambda pool: pool.refuses_writes)
    times = [([volume.name, kind], unix_s) for volume in volumes for kind, unix_s in volume.backups.items()]
    text = "When a backup or an off-site copy last succeeded, in Unix time; 0 if it has only failed"
    yield gauges("hactl_volume_backup_success_seconds", text, ["volume", "kind"], times)
    limits = [([volume.name, kind], age_s) for volume in volumes for kind, age_s in volume.backup_limits_s.items()]
    text = "Age at which the last success of a backup or an off-site copy is too old"
    yield gauges("hactl_volume_backup_limit_seconds", text, ["volume", "kind"], limits)


def _by_volume(name: str, text: str, parts: Mapping[str, T], value: Callable[[T], float | None]) -> Metric:
    """Returns a gauge with a sample for each volume whose value is known."""
    values = ((volume, value(part)) for volume, part in parts.items())
    return gauges(name, text, ["volume"], [([volume], known) for volume, known in values if known is not None])


def _clients(counts: Mapping[str, NfsStatus]) -> Iterator[Metric]:
    """Of the volumes that are served."""
    text = "NFS clients; after a failover, those that may reclaim"
    yield _by_volume("hactl_volume_clients_known", text, counts, lambda nfs: nfs.known)
    text = "Number of NFS clients present; after a failover, the known clients that have returned"
    yield _by_volume("hactl_volume_clients_back", text, counts, lambda nfs: nfs.back)
    text = "Number of opens and locks that NFS clients hold"
    yield _by_volume("hactl_volume_client_states", text, counts, lambda nfs: nfs.states)
    text = "Longest remaining time of the NFS grace period"
    yield _by_volume("hactl_volume_grace_left_seconds", text, counts, lambda nfs: nfs.grace_left_s)


def _disks(disks: Mapping[str, VolumeCondition], me: str) -> Iterator[Metric]:
    """Of the volumes that this node sees: `volume/storage/redundancy.py`."""

    def counted(name: str, text: str, counts: dict[str, tuple[int, int]]) -> Metric:
        """`counts`: of each volume, how many are good, and how many are lost."""
        samples = [
            ([me, volume, state], count)
            for volume, both in counts.items()
            for state, count in zip(("good", "lost"), both, strict=True)
        ]
        return gauges(name, text, ["node", "volume", "state"], samples)

    usages = {volume: disk.usage for volume, disk in disks.items() if disk.usage}
    mirrors = {volume: usage.mirror for volume, usage in usages.items() if any(usage.mirror)}
    paths = {volume: disk.paths for volume, disk in disks.items()}
    repairs = [([me, volume, cause], count) for volume, disk in disks.items() for cause, count in disk.repairs.items()]
    text = "Number of repairs of the volume's service on this node"
    yield counters("hactl_volume_repairs_total", text, ["node", "volume", "cause"], repairs)
    yield counted("hactl_volume_paths", "Number of paths from this node to the volume's disks", paths)
    yield counted("hactl_volume_mirror_disks", "Number of disks of a served mirror; lost means not up to date", mirrors)
    yield _by_volume("hactl_volume_size_bytes", "Size of the served file system", usages, lambda u: u.size_bytes)
    yield _by_volume("hactl_volume_free_bytes", "Free space available to clients", usages, lambda u: u.free_bytes)
    text = "Number of files that clients can still create"
    yield _by_volume("hactl_volume_files_free", text, usages, lambda usage: usage.files_free)
    yield _by_volume("hactl_volume_files", "Number of inodes, used or free", usages, lambda usage: usage.files or None)
    text = "Number of errors that ext4 has recorded since its last check"
    yield _by_volume("hactl_volume_file_system_errors", text, usages, lambda usage: usage.errors)


def _load(loads: Mapping[str, NfsLoad]) -> Iterator[Metric]:
    """Of the volumes that this node serves."""

    def split(name: str, text: str, label: str, parts: Mapping[str, Mapping[str, float]]) -> Metric:
        samples = [([volume, key], value) for volume, part in parts.items() for key, value in part.items()]
        return counters(name, text, ["volume", label], samples)

    yield _by_volume("hactl_volume_nfs_threads", "Number of nfsd threads", loads, lambda load: load.threads)
    text = "Number of nfsd threads that are working on a request at the moment of the scrape"
    yield _by_volume("hactl_volume_nfs_threads_busy", text, loads, lambda load: load.busy)
    text = "Limit on the running requests of one connection; present only while nfsd is overloaded"
    yield _by_volume("hactl_volume_nfs_connection_limit", text, loads, lambda load: load.limit)
    text = "Round trip of a local NULL request, sent twice a second: the wait for a free nfsd thread, without disk I/O"
    waits = HistogramMetricFamily("hactl_volume_nfs_null_seconds", text, labels=["volume"])
    for volume, load in loads.items():
        bounds = [*map(str, WAIT_BUCKETS_S), "+Inf"]
        waits.add_metric([volume], list(zip(bounds, accumulate(load.waits.counts), strict=False)), load.waits.total_s)
    yield waits
    counted = {volume: load.counters for volume, load in loads.items() if load.counters}
    requests = [([volume], count.requests) for volume, count in counted.items()]
    yield counters("hactl_volume_nfs_requests_total", "Number of NFS requests received", ["volume"], requests)
    text = "Number of NFS operations of the main kinds; a request has several operations"
    yield split("hactl_volume_nfs_operations_total", text, "operation", {v: c.operations for v, c in counted.items()})
    text = "Bytes of file data that NFS clients read and wrote"
    yield split("hactl_volume_nfs_bytes_total", text, "direction", {v: c.data_bytes for v, c in counted.items()})
    done = {volume: {key: count for key, (count, _) in load.disk.items()} for volume, load in loads.items()}
    text = "Number of requests that the file system's block device has completed"
    yield split("hactl_volume_disk_requests_total", text, "direction", done)
    took = {volume: {key: seconds for key, (_, seconds) in load.disk.items()} for volume, load in loads.items()}
    text = "Total duration of the block device's completed requests, including their time in the kernel's queue"
    yield split("hactl_volume_disk_request_seconds_total", text, "direction", took)


def _exports(shares: Mapping[str, VolumeShares]) -> Iterator[Metric]:
    """Of the volumes that this node serves."""
    labels = ["volume", "export"]
    flows = {(volume, path): flow for volume, each in shares.items() for path, flow in each.traffic.items()}
    moved = [([*key, way], flow[index]) for key, flow in flows.items() for index, way in enumerate(("read", "write"))]
    text = "Bytes of file data that NFS clients read and wrote; it advances every 20 s"
    yield counters("hactl_export_nfs_bytes_total", text, [*labels, "direction"], moved)
    text = "Estimated number of NFS requests; it advances every 20 s"
    yield counters("hactl_export_nfs_requests_total", text, labels, [(key, flow[2]) for key, flow in flows.items()])
    uses = [((volume, path), use) for volume, each in shares.items() for path, use in each.exports.items()]
    text = "Space that an export with a quota uses"
    yield gauges("hactl_export_used_bytes", text, labels, [(key, use.used_bytes) for key, use in uses])
    text = "Number of files in an export with a quota"
    yield gauges("hactl_export_files", text, labels, [(key, use.files) for key, use in uses])
    text = "Quota of an export"
    yield gauges("hactl_export_quota_bytes", text, labels, [(key, use.limit_bytes or 0) for key, use in uses])


def _takeovers(plain: PlainMetric, volumes: Iterable[str]) -> Metric:
    """Every series begins at zero, because Prometheus sees no increase in a counter that begins with 1."""
    name, _, text, samples = plain
    counts: dict[Sequence[str], float] = dict.fromkeys(product(volumes, CAUSES, RESULTS), 0)
    counts |= {tuple(labels[key] for key in OUTCOME): count for labels, count, _ in samples}
    return counters(name, text, OUTCOME, counts.items())


def _histogram(plain: PlainMetric) -> Metric:
    name, kind, text, samples = plain
    metric = Metric(name, text, kind)
    for labels, value, suffix in samples:
        metric.add_sample(name + suffix, labels, value)
    return metric
