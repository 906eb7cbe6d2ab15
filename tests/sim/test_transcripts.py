"""The protocol in twelve situations: plays each file of tests/golden/protocol, and compares what the cluster decides.

A file begins with a description, whose last line says who leads and who serves at first. Then follow events, `----`,
and what is decided until the next events. Times are milliseconds.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path

import pytest

from .cluster import Cluster
from .host import Host
from .transcript import recorded_cluster

FILES = sorted((Path(__file__).parent.parent / "golden" / "protocol").glob("*.txt"))
SETTLED_MS = 8000
"""After the start, after a move, and after the last event."""


def move(cluster: Cluster, volume: str, node: str) -> None:
    cluster.command("move", volume=volume, node=node)


def remove(cluster: Cluster, node: str) -> None:
    cluster.command("node-remove", node=node)


def hosts(cluster: Cluster, names: str) -> list[Host]:
    return [host for host in cluster.hosts.values() if host.name in names or names == "all nodes"]


def cut_off(cluster: Cluster, names: str) -> None:
    inside = hosts(cluster, names)
    for host in inside:
        for other in cluster.hosts.values():
            if other not in inside:
                cluster.network.cut((host.number, other.number))
                cluster.network.cut((other.number, host.number))


def deafen(cluster: Cluster, names: str) -> None:
    for host in hosts(cluster, names):
        for other in cluster.hosts.values():
            if other is not host:
                cluster.network.cut((other.number, host.number))


def each(action: Callable[[Host], object]) -> Callable[[Cluster, str], None]:
    def run(cluster: Cluster, names: str) -> None:
        for host in hosts(cluster, names):
            action(host)

    return run


def lose_storage(host: Host) -> None:
    for path in host.paths.values():
        path.cut("lost", None)


def lose_storage_in_takeover(cluster: Cluster) -> None:
    cluster.checker.when_next("takeover", lose_storage)


EVENTS: dict[str, Callable[..., None]] = {
    "(.+) loses? (?:its|their) power": each(Host.crash),
    "(.+) boots?": each(Host.boot),
    "(.+) freezes": each(Host.freeze),
    "(.+) wakes up": each(Host.thaw),
    "hactld of (.+) hangs": each(lambda host: host.daemon.pause()),
    "no disk answers (.+) any more": each(lose_storage),
    "no disk will answer the next primary once it has recorded its epoch": lose_storage_in_takeover,
    "the network cuts off (.+)": cut_off,
    "no packet reaches (.+) any more": deafen,
    "the network is whole again": lambda cluster: cluster.network.cuts.clear(),
    "an administrator moves (.+) to (.+)": move,
    "an administrator removes (.+) from the cluster": remove,
}


def happen(cluster: Cluster, what: str) -> None:
    for pattern, action in EVENTS.items():
        if found := re.fullmatch(pattern, what):
            action(cluster, *found.groups())
            return
    pytest.fail(f"no such event: {what}")


def begin(cluster: Cluster, serving: dict[str, str]) -> None:
    """A cluster that has run for a while. `serving`: which node serves each volume."""
    cluster.start()
    cluster.world.run_until(SETTLED_MS)
    for volume, node in serving.items():
        server = cluster.server(volume)
        if server is None or server.name != node:
            move(cluster, volume, node)
            cluster.world.run_until(cluster.world.now + SETTLED_MS)


def play(text: str) -> str:
    """The text with the decisions that are made now."""
    description, *blocks = text.split("\n\n")
    situation = description.splitlines()[-1]
    events = [block.partition("\n----")[0] for block in blocks]
    times = [int(event.split()[0]) for event in events]
    serving = {volume: node for node, volume in re.findall(r"(\w+) serves (\w+)", situation)}
    nodes = max(3, *map(int, re.findall(r"\bn(\d+)", situation)))
    parts = [description]
    with recorded_cluster(nodes=nodes, volumes=len(serving)) as (cluster, transcript):
        begin(cluster, serving)
        leader = cluster.leader()
        assert leader is not None and f"{leader.name} leads" in situation
        began = cluster.world.now
        transcript.begin()
        for event, until in zip(events, [*times[1:], times[-1] + SETTLED_MS], strict=True):
            for line in event.splitlines():
                happen(cluster, line.split(maxsplit=1)[1])
            cluster.world.run_until(began + until)
            parts.append(f"{event}\n----\n{transcript.take()}".rstrip())
    return "\n\n".join(parts) + "\n"


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_the_cluster_decides_as_written(path: Path, golden: Callable[[str, str], None]) -> None:
    golden(f"protocol/{path.name}", play(path.read_text()))
