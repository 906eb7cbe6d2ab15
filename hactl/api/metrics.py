"""What the metrics of a node are, from hactld's answer to the verb `metrics`. Pure.

hactld only answers; `exporter.py` is the process that scrapers reach. So this imports little.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import product
from typing import Any

from hactl.cluster.messages import HANDED_OVER
from hactl.monitor.exposition import Family, Histogram, Sample

BUCKETS_S = (0.1, 0.25, 0.5, 1.0, 1.5, 2.0, 3.0, 5.0, 10.0, 30.0, 120.0)
CAUSES = ("failure", "move", "start")
RESULTS = ("serving", "failed")
OUTCOME = ("volume", "cause", "result")
Outcome = tuple[str, str, str]


def families(answer: Mapping[str, Any]) -> Iterator[Family]:
    """All of a node."""
    status, me = answer["status"], answer["status"]["me"]
    yield _gauges("hactl_build_info", "Always 1", ["node", "version"], [([me, answer["version"]], 1)])
    yield from _cluster(status)
    yield from _nodes(status["nodes"])
    yield from _volumes(status["volumes"], [each["name"] for each in status.get("missing_volumes", [])], me)
    yield from _disks(answer["disks"], me)
    takeovers, steps = map(Family.of, answer["takeovers"])
    yield _with_zeros(takeovers, [volume["name"] for volume in status["volumes"]])
    yield steps


def _gauges(name: str, text: str, labels: Sequence[str], samples: Iterable[tuple[Sequence[str], float]]) -> Family:
    """`samples`: the values of the labels, and the value."""
    return Family(
        name, "gauge", text, [Sample(dict(zip(labels, values, strict=True)), value) for values, value in samples]
    )


def _cluster(status: dict[str, Any]) -> Iterator[Family]:
    def one(name: str, text: str, value: float) -> Family:
        return _gauges(name, text, [], [([], value)])

    yield one("hactl_quorum", "This node reaches a majority of the nodes", status["quorum"])
    yield one("hactl_leader", "This node is the leader", status["leader"] == status["me"])
    yield one("hactl_problems", "Problems of the whole cluster in `hactl status`", len(status["problems"]))
    if witness := status.get("witness"):
        reachable = all(lun["reachable"] for lun in witness["luns"])
        yield one("hactl_witness_reachable", "This node can read every LUN of the witness", reachable)
        yield one("hactl_witness_in_use", "Some reachable node uses the witness", bool(witness["used_by"]))
    if exercise := status.get("exercise"):
        results = {(kind, volume): each for kind in ("reads", "swaps") for volume, each in exercise[kind].items()}
        labels = ("kind", "volume")
        failed = [(key, not each["good"]) for key, each in results.items()]
        yield _gauges("hactl_exercise_failed", "The last exercise on this node found a fault", labels, failed)
        ended = [(key, each["unix_ms"] / 1000) for key, each in results.items()]
        yield _gauges("hactl_exercise_end_seconds", "When the last one ended, Unix time", labels, ended)


def _nodes(nodes: list[dict[str, Any]]) -> Iterator[Family]:
    def each(name: str, text: str, value: Callable[[dict[str, Any]], bool]) -> Family:
        return _gauges(name, text, ["node"], [([node["name"]], value(node)) for node in nodes])

    yield each("hactl_node_alive", "The node is reachable", lambda node: node["state"] == "alive")
    yield each("hactl_node_ready", "The node could take any volume now", lambda node: node["ready"])
    yield each("hactl_node_unfit", "Its state directory is not writable", lambda node: bool(node["unfit"]))


def _volumes(volumes: list[dict[str, Any]], missing: list[str], me: str) -> Iterator[Family]:
    def each(name: str, text: str, value: Callable[[dict[str, Any]], float]) -> Family:
        return _gauges(name, text, ["volume"], [([volume["name"]], value(volume)) for volume in volumes])

    def served(volume: dict[str, Any]) -> bool:
        return volume["state"] in ("serving", "reclaiming")

    yield each("hactl_volume_serving", "This node serves the volume", lambda v: served(v) and v["server"] == me)
    down = [([volume["name"]], not served(volume) and volume["wanted"] == "started") for volume in volumes]
    down += [([name], True) for name in missing]
    yield _gauges("hactl_volume_down", "No node serves it, and one should", ["volume"], down)
    faults = [([volume["name"], volume["fault"]], 1) for volume in volumes if volume.get("fault")]
    yield _gauges("hactl_volume_fault", "Why clients cannot use the volume on its primary", ["volume", "cause"], faults)
    yield each("hactl_volume_backup_ready", "Another node could take it", lambda v: v["next"] is not None)
    yield each("hactl_volume_epoch", "The epoch on the volume's label", lambda v: v["epoch"])
    aged = [([volume["name"]], volume["snapshot_age_s"]) for volume in volumes if volume["snapshot_age_s"] is not None]
    yield _gauges("hactl_volume_snapshot_age_seconds", "Age of the volume's newest snapshot", ["volume"], aged)
    yield each("hactl_volume_problems", "Problems listed for the volume", lambda v: len(v["problems"]))
    for key, name, text in (
        ("left_bytes", "hactl_volume_copy_left_bytes", "What a leg of the mirror that catches up still lacks"),
        ("bytes_per_s", "hactl_volume_copy_bytes_per_second", "How fast it catches up"),
        ("left_s", "hactl_volume_copy_left_seconds", "How long that will take"),
    ):
        values = [([volume["name"]], volume["copy"][key]) for volume in volumes if volume.get("copy")]
        yield _gauges(name, text, ["volume"], [each for each in values if each[1] is not None])
    yield from _clients({volume["name"]: volume["nfs"] for volume in volumes if volume["nfs"]})


def _clients(counts: dict[str, dict[str, Any]]) -> Iterator[Family]:
    """Of the volumes that are served."""

    def each(name: str, text: str, key: str) -> Family:
        return _gauges(name, text, ["volume"], [([volume], nfs[key]) for volume, nfs in counts.items()])

    yield each("hactl_volume_clients_known", "NFS clients; after a takeover, those that may reclaim", "known")
    yield each("hactl_volume_clients_back", "NFS clients that are there; after a takeover, those of the known", "back")
    yield each("hactl_volume_client_states", "Files that NFS clients have open, and locks", "states")
    yield each("hactl_volume_grace_left_seconds", "How long new opens wait for clients at most", "grace_left_s")


def _disks(disks: dict[str, dict[str, Any]], me: str) -> Iterator[Family]:
    """Of the volumes that this node sees: `volume/luns/redundancy.py`."""

    def counted(name: str, text: str, counts: dict[str, tuple[int, int]]) -> Family:
        """`counts`: of each volume, how many are good, and how many are lost."""
        samples = [
            ([me, volume, state], count)
            for volume, both in counts.items()
            for state, count in zip(("good", "lost"), both, strict=True)
        ]
        return _gauges(name, text, ["node", "volume", "state"], samples)

    usages = {volume: each["usage"] for volume, each in disks.items() if each["usage"]}
    mirrors = {volume: usage["mirror"] for volume, usage in usages.items() if any(usage["mirror"])}
    paths = {volume: each["paths"] for volume, each in disks.items()}
    repairs = [
        Sample({"node": me, "volume": volume, "cause": cause}, count)
        for volume, each in disks.items()
        for cause, count in each.get("repairs", {}).items()
    ]
    yield Family("hactl_volume_repairs_total", "counter", "Repairs of the volume's service on this node", repairs)
    yield counted("hactl_volume_paths", "Paths of this node to the volume's disks", paths)
    yield counted("hactl_volume_mirror_disks", "Disks of a served mirror; lost: not up to date", mirrors)
    for key, name, text in (
        ("size_bytes", "hactl_volume_size_bytes", "Size of the served file system"),
        ("free_bytes", "hactl_volume_free_bytes", "What clients can still write there"),
        ("files_free", "hactl_volume_files_free", "How many files they can still make there"),
        ("errors", "hactl_volume_file_system_errors", "Errors that ext4 has counted since it was last checked"),
    ):
        yield _gauges(name, text, ["volume"], [([volume], usage[key]) for volume, usage in usages.items()])


class TakeoverCounts:
    """Every takeover that this hactld learns of when it ends, on whichever node."""

    def __init__(self) -> None:
        self._ended: Counter[Outcome] = Counter()
        self._steps: dict[tuple[str, str], Histogram] = {}

    def add(self, takeover: Mapping[str, Any]) -> None:
        """As in the history. KeyError or TypeError, and nothing is counted, if a node of another release sent another
        form."""
        volume = takeover["volume"]
        took_s = [(step["name"], (step["end_unix_ms"] - step["start_unix_ms"]) / 1000) for step in takeover["steps"]]
        self._ended[volume, cause_of(takeover), takeover["verdict"]] += 1
        for name, each_s in took_s:
            self._steps.setdefault((volume, name), Histogram(BUCKETS_S)).add(max(each_s, 0.0))

    def families(self) -> tuple[Family, Family]:
        steps = [
            sample
            for (volume, step), histogram in self._steps.items()
            for sample in histogram.samples({"volume": volume, "step": step})
        ]
        return (
            _takeovers(self._ended),
            Family("hactl_takeover_step_seconds", "histogram", "How long each of their steps took", steps),
        )


def cause_of(takeover: Mapping[str, Any]) -> str:
    """Why another node was to take the volume. "start": it had no server, or was stopped; "move": an administrator or
    an exercise wanted it elsewhere."""
    if not takeover["from"] or takeover["cause"] == "started by an administrator":
        return "start"
    if takeover["cause"].startswith(f"{takeover['from']} {HANDED_OVER}"):
        return "failure"
    return "move" if any(step["name"] == "leave" for step in takeover["steps"]) else "failure"


def _takeovers(ended: Mapping[Outcome, float]) -> Family:
    samples = [Sample(dict(zip(OUTCOME, key, strict=True)), count) for key, count in ended.items()]
    return Family("hactl_takeovers_total", "counter", "Takeovers that ended while this hactld ran", samples)


def _with_zeros(takeovers: Family, volumes: Iterable[str]) -> Family:
    """Prometheus sees no increase in a counter that begins with 1."""
    counts: dict[Outcome, float] = dict.fromkeys(product(volumes, CAUSES, RESULTS), 0)
    for labels, count, _ in takeovers.samples:
        counts[labels["volume"], labels["cause"], labels["result"]] = count
    return _takeovers(counts)
