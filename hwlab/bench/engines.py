"""Node watch and corosync on the same kernels: how fast each detects a lost node, and what it costs idle.

Each engine runs alone: node watch with its builtin engine, then plain corosync with several tokens (consensus = 1.2 of
the token, its own minimum; coefficient 0). Detection is the time from the kill of one node's kernel to the line in a
survivor's journal, as it reaches this machine. Packets are those that the interface counted, on the network that
carries heartbeats and nothing else here.
"""

import json
import re
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from subprocess import PIPE

from hwlab.bench.figures import Figures, meter, whole_hosts
from hwlab.checker.clocks import now_ms
from hwlab.cluster import setup
from hwlab.cluster.faults import NODEWATCH
from hwlab.errors import LabError
from hwlab.machines.protocols import Host, Lab
from hwlab.machines.ssh import in_parallel
from hwlab.machines.topology import LAN
from hwlab.paths import LogFunction
from hwlab.runner.feed import Feed, wait

TOKENS_MS = (250, 350, 500)
SETTLE_S = 3.0
TIMEOUT_S = 90.0
LOST_WITHIN_S = 30.0


@dataclass(frozen=True, slots=True, kw_only=True)
class MeasuredEngine:
    """`lost`, `returned`: patterns of the line in a survivor's journal when n3 is lost, and when it is back."""

    unit: str
    lost: str
    returned: str


BUILTIN = MeasuredEngine(unit=NODEWATCH, lost=r"node=n3 alive->overdue", returned=r"node=n3 (overdue|unheard)->alive")
COROSYNC = MeasuredEngine(unit="corosync", lost=r"QUORUM\] Sync left\[\d+\]:.* 3\b", returned=r"QUORUM\] Members\[3\]")


class NotLogged(LabError):
    """An expected line did not appear in a journal."""


@contextmanager
def following(hosts: Sequence[Host], unit: str) -> Iterator[list[Feed]]:
    """The end of one unit's journal on each host."""
    argv = ["journalctl", "--follow", "--lines=0", "--output=json", "--output-fields=MESSAGE", f"--unit={unit}"]
    feeds = [Feed(host.command.start(argv, stdin=PIPE, stdout=PIPE, stderr=PIPE)) for host in hosts]
    try:
        yield feeds
    finally:
        for feed in feeds:
            feed.close(0)


def when_logged(journal: Feed, pattern: str, since_ms: float, timeout_s: float = TIMEOUT_S) -> float:
    """When the first such line after `since_ms` arrived here; NotLogged if there is none in time."""

    def times() -> list[float]:
        after = [event for event in list(journal.events) if event["received_ms"] >= since_ms]
        return [event["received_ms"] for event in after if re.search(pattern, str(event["MESSAGE"]))]

    if not wait(lambda: bool(times()), timeout_s):
        raise NotLogged(f"no line like {pattern!r} within {timeout_s:g} s")
    return times()[0]


@dataclass(frozen=True, slots=True, kw_only=True)
class Effort:
    windows: int
    window_s: float
    kills: int


def run(lab: Lab, log: LogFunction, effort: Effort) -> Figures:
    """By engine and token; LabError if something does not come about."""
    lab.up(log)
    hosts = list(lab.hosts.values())
    setup.install(hosts, log)
    setup.configure(lab, hosts, log)
    in_parallel(stop, hosts)
    figures = {"node watch": measure(BUILTIN, hosts, log, effort)}
    for token_ms in TOKENS_MS:
        for host in hosts:
            host.sh(f"hactl corosync-conf --token {token_ms} && sync")
        figures[f"corosync, token {token_ms}"] = measure(COROSYNC, hosts, log, effort)
    return figures


def stop(host: Host) -> None:
    units = f"hactld {NODEWATCH} {COROSYNC.unit}"
    host.sh(f"systemctl stop {units}; systemctl --quiet disable {units}", check=False)


def measure(engine: MeasuredEngine, hosts: Sequence[Host], log: LogFunction, effort: Effort) -> dict[str, list[float]]:
    """One figure per node and window, or per survivor and kill."""
    log(f"{engine.unit}: starting")
    with following(hosts[:-1], engine.unit) as journals:
        since_ms = now_ms()
        in_parallel(lambda host: host.command.run(["systemctl", "start", engine.unit], timeout_s=60), hosts)
        for journal in journals:
            when_logged(journal, engine.returned, since_ms)
    time.sleep(SETTLE_S)
    figures: dict[str, list[float]] = {"detection, ms": detect(engine, hosts, log, effort.kills)}
    argv = meter(hosts[0].interfaces.get(LAN, LAN), effort.window_s, engine.unit)
    for _ in range(effort.windows):
        for done in in_parallel(lambda host: host.command.run(argv, timeout_s=effort.window_s + TIMEOUT_S), hosts):
            for quantity, value in json.loads(done.stdout)[engine.unit].items():
                figures.setdefault(quantity, []).append(value)
    figures |= whole_hosts(hosts, effort.window_s)
    in_parallel(stop, hosts)
    return figures


def detect(engine: MeasuredEngine, hosts: Sequence[Host], log: LogFunction, kills: int) -> list[float]:
    """Kill the last host's kernel several times; ms until each survivor logs it.

    A survivor whose ring just broke by itself (a machine without a processor to spare) has lost the victim before it
    is killed, and logs nothing: that kill does not count.
    """
    found = list[float]()
    for number in range(kills):
        try:
            # Where in its interval the victim is should not be the same each time.
            took = kill_once(engine, hosts, 2.0 + 0.037 * number)
        except NotLogged as problem:
            log(f"{engine.unit}: {problem}: not counted")
            continue
        log(f"{engine.unit}: a kill was seen after {', '.join(f'{ms:.0f}' for ms in took)} ms")
        found += took
    return found


def kill_once(engine: MeasuredEngine, hosts: Sequence[Host], after_s: float) -> list[float]:
    """Kill the last host; ms until each of the others logs it, or NotLogged. On return it runs again, and all see it.

    `after_s`: time to begin following their journals.
    """
    *survivors, victim = hosts
    with following(survivors, engine.unit) as journals:
        time.sleep(after_s)
        since_ms = now_ms()
        victim.power.off()
        try:
            return [when_logged(journal, engine.lost, since_ms, LOST_WITHIN_S) - since_ms for journal in journals]
        finally:
            back_ms = now_ms()
            victim.power.on()
            victim.command.wait_reachable(TIMEOUT_S)
            victim.command.run(["systemctl", "start", engine.unit], timeout_s=60)
            for journal in journals:
                when_logged(journal, engine.returned, back_ms)
