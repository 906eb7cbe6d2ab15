"""The part `peer`: hactl and Pacemaker on the same hosts, under the same client load."""

from functools import partial

from hwlab.bench.figures import ratio, spread
from hwlab.bench.measurement import BenchRecord, Measurement
from hwlab.bench.pauses import events, pacemaker
from hwlab.bench.pauses.cluster import BenchCluster
from hwlab.machines.protocols import Host

FAILOVER, MOVE = "failover", "planned move"
HACTL = "hactl"
PEERS = {"Pacemaker, default settings": pacemaker.DEFAULTS, "Pacemaker, fastest settings": pacemaker.FASTEST}


def measure(measurement: Measurement) -> None:
    with measurement.new_lab("peer") as lab:
        cluster = BenchCluster(lab, measurement)
        for _ in range(measurement.runs):
            cluster.fail_over(f"{FAILOVER}: {HACTL}", ["v1"])
            cluster.settled()
            with cluster.loaded(["v1"]) as feed:
                cluster.move(f"{MOVE}: {HACTL}", "v1", feed)
        cluster.hactl("volume", "stop", "v1")
        peer = pacemaker.Pacemaker(lab)
        for name, settings in reversed(PEERS.items()):
            peer.start(settings)
            for _ in range(measurement.runs):
                measure_peer(measurement, name, peer, cluster.client)


def measure_peer(measurement: Measurement, name: str, peer: pacemaker.Pacemaker, client: Host) -> None:
    """Plays one planned move and one failover."""
    for event in (MOVE, FAILOVER):
        active = peer.settled()
        with events.mounted(client, [pacemaker.ADDRESS]) as points, events.load(client, points) as feed:
            run = events.observe(feed, partial(peer.move, active) if event == MOVE else active.power.off)
        events.record(measurement, f"{event}: {name}", {**run, "problems": run["problems"] + peer.problems()})


def table(record: BenchRecord) -> list[str]:
    lines = ["| Event | Cluster manager | Pause, ms | Ratio to hactl | Valid runs |", "|---|---|---|---|---|"]
    for event in (FAILOVER, MOVE):
        for name in (HACTL, *PEERS):
            row = f"{event}: {name}"
            compared = ratio(record.of(row), record.of(f"{event}: {HACTL}")) if name in PEERS else "-"
            cells = (event.capitalize(), name, spread(record.of(row)), compared, record.valid_runs(row))
            lines.append(f"| {' | '.join(cells)} |")
    return lines
