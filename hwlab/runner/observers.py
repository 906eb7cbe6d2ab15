"""The scripts of one run, started on their hosts: the client's load, what observes it, and the hosts' clocks."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from typing import Any

from hwlab.checker import clocks
from hwlab.checker.gather import HostClocks, Row, timed
from hwlab.checker.history import key_epoch, key_node
from hwlab.cluster.faults import BOOT_S
from hwlab.errors import LabError, LabLost
from hwlab.machines.protocols import Stage
from hwlab.runner.drillfile import LoadSettings
from hwlab.runner.feed import SCRIPTS, Feed, read_clock, run_script, wait
from hwlab.runner.status_watch import StatusWatch
from hwlab.scripts.stamps import BLOCKS_PER_NODE

LOGS = "/run/hactl-drill"
TARGET_READY = ["systemctl", "is-active", "--quiet", "hwlab-target.service"]
WITNESS_READY = ["sh", "-c", "grep -qx 1 /sys/kernel/config/target/iscsi/*/tpgt_*/enable"]
START_S = 60.0
WARM_UP_S = 60.0
STOP_S = 45.0


class NotReady(Exception):
    """The drill could not begin: nothing was done to the cluster."""


class Observers:
    """Everything that observes one run. Times in events are nanoseconds of the host's own clock."""

    status: StatusWatch
    """Exists after `start`."""

    def __init__(self, stage: Stage, load: LoadSettings, run: str, *, late: bool = False) -> None:
        """`late`: a node will write to blocks of its own besides (scripts/late_writer.py)."""
        self.run = run
        self.clocks: dict[str, HostClocks] = {}
        self._stampers: list[tuple[str, Feed]] = []
        self._stage = stage
        self._settings = load
        self._late = late
        self._closing = ExitStack()
        self._feeds: dict[str, Feed] = {}
        """By script: those of the client, and the newest on the target."""
        self._watches: list[tuple[Feed, clocks.BootClock]] = []
        """One for each boot of the target, with its clock then."""

    def start(self) -> None:
        """Clocks first, then the target's observer, then the load: nothing happens before it can be seen."""
        stage = self._stage
        hosts = {stage.target, stage.client, *stage.nodes.values()}
        self.status = self._closing.enter_context(closing(StatusWatch(stage, self._stalled_ms)))
        with ThreadPoolExecutor(len(hosts)) as pool:
            read = pool.map(self._read_clock, hosts)
            self.clocks = {clock.host: HostClocks(before=clock, after=clock) for clock in read}
            prepared = pool.submit(self.status.prepare, START_S)
            self._start_scripts()
            prepared.result()
        self._warm_up(self._settings.warm_up_records)
        self.status.begin()

    def _start_scripts(self) -> None:
        stage, settings, share = self._stage, self._settings, self._stage.share
        self._watch_target(self.clocks[stage.target].before)
        self._on_client("arp_watch", link=share.arp_watch_link, address=share.arp_watch_address, served=share.served)
        load = {"directory": share.mount_point, "run": self.run, "user": share.user}
        self._on_client("writer", **load, pause_ms=settings.record_pause_ms)
        self._on_client("names", **load, pause_ms=settings.names_pause_ms)
        if settings.mixed:
            self._on_client("mixed", **load, pause_ms=settings.mixed_pause_ms, nfs42="vers=4.2" in share.options)
        mount = {"source": share.source, "options": share.options, "run": self.run}
        mount |= {"link": share.client_link, "gateway": share.gateway}
        contender = {"address": share.contender_address, "user": share.user}
        self._on_client("lock_contender", **mount, **contender, pause_ms=settings.lock_pause_ms)
        if settings.reader:
            self._on_client("reader", **mount, address=share.reader_address)

    def _read_clock(self, host: str) -> clocks.BootClock:
        return read_clock(partial(self._stage.stream, host), host)

    def _start(self, host: str, script: str, **settings: Any) -> Feed:
        """Returns when the script has started, or raises NotReady."""
        start = partial(self._stage.stream, host)
        feed = self._feeds[script] = run_script(start, SCRIPTS / f"{script}.py", **settings)
        if feed.next("started", START_S) is None:
            feed.close()
            raise NotReady(f"{script} on {host} did not start: {feed.complaint or 'no answer'}")
        return feed

    def _on_client(self, script: str, **settings: Any) -> None:
        self._start(self._stage.client, script, log=self.log(script), **settings)

    def log(self, script: str) -> str:
        return f"{LOGS}/{self.run}-{script}.log"

    def _watch_target(self, clock: clocks.BootClock) -> None:
        nodes = self._stage.nodes
        numbers = list(nodes)
        if self._late:
            numbers += [BLOCKS_PER_NODE * node + block for node in nodes for block in range(BLOCKS_PER_NODE)]
        luns = self._stage.share.luns
        feed = self._start(self._stage.target, "target_watch", numbers=numbers, run=self.run, luns=luns)
        self._watches.append((feed, clock))

    def watch_target_again(self) -> None:
        """The target lost its power, and its observer with it: start a new one as soon as the target answers again.

        LabLost if it does not, or if the observer does not start.
        """
        trouble = ""
        ready = WITNESS_READY if self._stage.target in self._stage.nodes.values() else TARGET_READY
        end = time.monotonic() + BOOT_S
        while time.monotonic() < end:
            try:
                if self._stage.exec(self._stage.target, ready, timeout_s=30).status == 0:
                    self._watch_target(self._read_clock(self._stage.target))
                    return
                trouble = "it exports nothing yet"
            except (LabError, NotReady) as error:
                trouble = str(error)
            time.sleep(1.0 if ready is WITNESS_READY else 0.2)
        raise LabLost(f"{self._stage.target} is not observed after its restart: {trouble}")

    def target_events(self) -> list[Row]:
        """What was seen on the target in all its boots, in the drill's time: each boot has a clock."""
        known = self.clocks[self._stage.target]
        best = {clock.boot: clock for clock in (known.after, known.before)}
        return [row for feed, clock in self._watches for row in timed(feed.events, best.get(clock.boot, clock))]

    def stamper_events(self) -> list[Row]:
        """What was written on nodes, in the drill's time."""
        return [row for host, feed in self._stampers for row in timed(feed.events, self.clocks[host].before)]

    def _warm_up(self, records: int) -> None:
        """Until the client writes, the lock contender is refused and the target shows a holder."""

        def warm() -> bool:
            return (
                self.acknowledged() >= records
                and self._lock_outcome() == "refused"
                and ("reader" not in self._feeds or self.last("reader", "read") != {})
                and ("mixed" not in self._feeds or self.last("mixed", "warm") != {})
                and bool(self.answering())
                and self.holder() != 0
            )

        if not wait(warm, WARM_UP_S):
            raise NotReady(
                f"the load did not start: {self.acknowledged()} records, lock {self._lock_outcome()}, "
                f"{'a' if self.holder() else 'no'} holder on the disk, "
                f"address answered by {self.answering() or 'nobody'}"
            )

    # ---- scripts on nodes ----

    def _number(self, host: str) -> int:
        return next(number for number, name in self._stage.nodes.items() if name == host)

    def stamp(self, host: str) -> None:
        """Let a node stamp its disk, and wait until the target's disk shows it."""
        number, pause_ms = self._number(host), self._settings.stamp_pause_ms
        mount = self._stage.share.node_mount
        feed = self._start(host, "stamper", mount=mount, run=self.run, number=number, pause_ms=pause_ms)
        self._stampers.append((host, feed))

        def shown() -> bool:
            return any(
                row["node"] == number and row["n"] > 0
                for event in self._feeds["target_watch"].all("stamps")
                for row in event["rows"]
            )

        if not wait(shown, WARM_UP_S):
            raise NotReady(f"the target's disk shows no stamp of {host}: {feed.complaint or 'no error'}")

    def write_late(self, host: str, depth: int = 0) -> None:
        """Let a node keep writes on their way; `depth`: of these its device takes so many from now on.

        Nothing is waited for: with a slow target the first ones take long.
        """
        number = self._number(host)
        running = [feed for name, feed in self._stampers if name == host]
        if running:
            running[-1].send(f"depth {depth}")
            return
        feed = self._start(host, "late_writer", mount=self._stage.share.node_mount, run=self.run, number=number)
        self._stampers.append((host, feed))

    def pin(self, command: str) -> None:
        """`pin` the reader to the node that serves now, or `free` it."""
        if "reader" not in self._feeds:
            raise NotReady("the drill has no reader: [load] reader = true")
        reader = self._feeds["reader"]
        if reader.ask(command, "pinned" if command == "pin" else "freed", START_S) is None:
            raise NotReady(f"the reader could not {command}: {reader.complaint or 'no answer'}")

    # ---- what is known now ----

    def last(self, script: str, kind: str) -> Row:
        """{} if there was none."""
        return (script in self._feeds and self._feeds[script].last(kind)) or {}

    def events(self, script: str) -> list[Row]:
        return self._feeds[script].events

    def held_in_target(self) -> bool:
        """Writes wait in the block layer, and of those that the driver took every byte has left the host."""
        stages = self.last("late_writer", "stages")
        return bool(stages and stages["taken"] > 0 and stages["inside"] > stages["taken"] and stages["unsent"] == 0)

    def held_in_socket(self) -> bool:
        stages = self.last("late_writer", "stages")
        return bool(stages and stages["inside"] > stages["taken"] and stages["unsent"] > 4096)

    def answering(self) -> str:
        """The MAC that last answered for the served address."""
        return str(self.last("arp_watch", "answer").get("mac", ""))

    def silent_ms(self) -> float:
        """For how long nobody has answered for the served address, as far as is known."""
        answer = self.last("arp_watch", "answer")
        return clocks.now_ms() - answer["received_ms"] if answer else 0.0

    def reads_since(self, since_ms: float) -> bool:
        """Whether a read begun after that moment of the drill's clock has ended."""
        read = self.last("reader", "read")
        return bool(read and self.clocks[self._stage.client].before.from_mono_ns(read["submit"]) > since_ms)

    def holder(self) -> int:
        """The key that holds the disk now, as the target last showed it; 0 for none."""
        return self.last("target_watch", "pr").get("holder") or 0

    def holder_name(self) -> str:
        return self._stage.nodes.get(key_node(self.holder()), "")

    def holder_epoch(self) -> int:
        return key_epoch(self.holder())

    def acknowledged(self) -> int:
        return int(self.last("writer", "ack").get("acknowledged", 0))

    def _stalled_ms(self) -> float:
        """The time since the writer last reported an acknowledgement, which it does five times a second."""
        return clocks.now_ms() - float(self.last("writer", "ack")["received_ms"])

    def acks_since(self, since_ms: float) -> int:
        """Records acknowledged after a moment of the drill's clock, as far as is known."""
        clock = self.clocks[self._stage.client].before
        after = [event for event in self._feeds["writer"].all("ack") if clock.from_mono_ns(event["ack"]) > since_ms]
        return int(after[-1]["acknowledged"] - after[0]["acknowledged"] + 1) if after else 0

    def refused_since(self, since_ms: float) -> bool:
        """Whether the contender's latest attempt began after that moment of the drill's clock, and was refused."""
        attempt, clock = self.last("lock_contender", "try"), self.clocks[self._stage.client].before
        return bool(attempt and attempt["outcome"] == "refused" and clock.from_mono_ns(attempt["submit"]) > since_ms)

    def _lock_outcome(self) -> str:
        return str(self.last("lock_contender", "try").get("outcome", "never tried"))

    # ---- the end ----

    def read_clocks_again(self, rebooted_ms: dict[str, float]) -> None:
        """At the end: how far the clocks drifted, and the clocks of the boots that are new."""

        def again(host: str) -> HostClocks:
            known = self.clocks[host]
            try:
                after = self._read_clock(host)
            except LabError:
                return known
            if after.boot != known.before.boot:
                return HostClocks(before=known.before, after=after, rebooted_ms=rebooted_ms.get(host))
            both = clocks.combine(known.before, after)
            return HostClocks(before=both, after=both)

        with ThreadPoolExecutor(len(self.clocks)) as pool:
            self.clocks = dict(zip(self.clocks, pool.map(again, self.clocks), strict=True))

    def stop_load(self) -> None:
        """End the client's scripts in order; the lock contender reads all records back.

        The writer keeps its lock until the contender was refused once more: after whatever the client went through.
        Then it releases the lock while the contender still tries: only one that gets it now could have before.
        """

        def ask(script: str, command: str, answer: str) -> Row | None:
            return self._feeds[script].ask(command, answer, STOP_S)

        def attempted(since_ns: int, *, taken: bool) -> bool:
            attempt = self.last("lock_contender", "try") or {"submit": 0, "done": 0, "outcome": ""}
            if taken:
                return bool(attempt["outcome"] == "took" and attempt["done"] >= since_ns)
            return bool(attempt["submit"] > since_ns)

        ask("names", "stop", "final")
        for script in ("reader", "mixed"):
            if script in self._feeds:
                ask(script, "stop", "final")
        if ended := ask("writer", "stop", "final"):
            wait(lambda: attempted(ended["at_ns"], taken=False), STOP_S)
        if released := ask("writer", "release", "released"):
            wait(lambda: attempted(released["at_ns"], taken=True), STOP_S)
        ask("lock_contender", "read", "found")
        ask("lock_contender", "stop", "final")

    def stop_watching(self) -> None:
        """End the stampers, then the target's observer: it reads the stamps one last time."""
        for feed in (*(feed for _, feed in self._stampers), self._feeds["arp_watch"], self._feeds["target_watch"]):
            if not feed.ended:
                feed.ask("stop", "final", 10.0)

    def target_watch_failure(self) -> str | None:
        """After `stop_watching`, why the target's observer gave no last report."""
        feed = self._feeds["target_watch"]
        return None if feed.last("final") else f"the observer on {self._stage.target} {feed.fate()}"

    def close(self) -> None:
        """End every script, whatever state it is in."""
        self._closing.close()
        feeds = [*self._feeds.values(), *(feed for _, feed in self._stampers), *(feed for feed, _ in self._watches)]
        for feed in dict.fromkeys(feeds):
            feed.close()
