"""One run of a drill: plays its steps on a stage while everything is watched, and returns the history."""

import contextlib
import shlex
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import TypeVar

from hwlab.checker import clocks, gather, history
from hwlab.cluster import client as cluster
from hwlab.cluster import local_disks, users
from hwlab.cluster.faults import DAEMON
from hwlab.errors import LabError
from hwlab.machines.protocols import Stage
from hwlab.machines.topology import QEMU
from hwlab.paths import LogFunction
from hwlab.runner import conditions, drillfile
from hwlab.runner.feed import wait
from hwlab.runner.observers import NotReady, Observers

T = TypeVar("T")
POLL_S = 0.3
AFTERMATH_S = 1.0
"""The observers continue this long after the last step, so that the end is not judged in the moment of a repair."""
HEALTHY_S = 120.0
END_S = 20.0
JOURNAL_LINES = 2000
EMULATED_SLOWDOWN = 8
"""Of the load and of polling in QEMU. At the full rate, either would saturate the primary's emulated CPU."""


class DrillRun:
    """The state of one run. `play` is called once."""

    def __init__(self, stage: Stage, drill: drillfile.Drill, run: str, log: LogFunction) -> None:
        self._stage = stage
        self._drill = drill
        self._log = log
        self._witness_node = stage.target if stage.target in stage.nodes.values() else ""
        late = any(isinstance(step, drillfile.LateWriteStep) for step in drill.step)
        self._slowdown = EMULATED_SLOWDOWN if stage.driver == QEMU else 1
        self._observers = Observers(stage, drill.load.slowed(self._slowdown), run, late=late)
        self._cast: dict[str, str] = {}
        self._marks: list[history.Mark] = []
        self._conditions: list[history.ConditionResult] = []
        self._lost: list[str] = []
        self._consoles: dict[str, int] = {}
        self._silent: set[str] = set()
        self._timing: tuple[history.PromisedPhase, ...] | None = None
        self._fault_ms = 0.0
        self._acted_ms = 0.0
        self._epoch_first = 0
        self._epoch_acted = 0
        self._rebooted_ms: dict[str, float] = {}

    def play(self) -> history.RunHistory:
        """Steps in order; if one fails, only repairs; then, always, the evidence. NotReady: it never began."""
        try:
            self._begin()
            self._steps()
            return self._evidence()
        finally:
            self._observers.close()

    # ---- before ----

    def _begin(self) -> None:
        status = self._healthy()
        target, client = self._stage.target, self._stage.client
        nodes = tuple(self._stage.nodes.values())
        hosts = (target, client, *nodes)
        self._consoles = {host: len(self._stage.console(host)) for host in hosts}
        self._cast = {
            "primary": status.server,
            "backup": status.following,
            "third": next((n for n in nodes if n not in (status.server, status.following)), ""),
            "leader": status.leader,
            "follower": status.following if status.server == status.leader else status.server,
            "client": client,
            "target": target,
            **dict(zip(("array-a", "array-b"), self._stage.share.arrays, strict=False)),
        }
        self._log(f"{status.server} serves {self._stage.share.volume}, {status.following} would be next")
        # What earlier runs left: the last run's stays for whoever wants to look at it.
        folder = shlex.quote(self._stage.share.mount_point)
        logs = shlex.quote(str(Path(self._observers.log("writer")).parent))
        script = f"echo {self._marker()} > /dev/kmsg; rm -f {logs}/*.log; install -d -m 1777 {logs}; "
        script += f"{shlex.join(users.acting_as(self._stage.share.user))} rm -rf {folder}/drill-*"
        with contextlib.suppress(LabError):
            self._stage.exec(client, ["sh", "-c", script])
        for fault in self._drill.prepare:
            for host in self._hosts(*fault.on):
                self._stage.fault(fault.fault, host)
        self._observers.start()
        if self._observers.holder_name() != status.server:
            raise NotReady(
                f"{status.server} serves, but the disk is held by {self._observers.holder_name() or 'nobody'}"
            )
        self._epoch_first = self._epoch_acted = self._observers.holder_epoch()
        # Before the fault: its forecast must not know the result.
        self._timing = self._poll(lambda: cluster.read_timing(self._stage, self._answering()), lambda _: True, 0.0)
        self._log("the client writes, the other client is refused the lock, the target is watched")

    def _healthy(self) -> history.ClusterStatus:
        """A volume that is served, somebody who could take it over, and all nodes ready."""

        def healthy(status: history.ClusterStatus) -> bool:
            return bool(status.server and status.following and not self._missing(status, "nodes"))

        status = self._poll(self._status, healthy, HEALTHY_S)
        if status is None:
            raise NotReady("no node answers `hactl status`")
        if not healthy(status):
            missing = ", ".join(self._missing(status, "nodes")) or "nobody"
            raise NotReady(f"the cluster is not healthy: served by {status.server or 'nobody'}, not ready: {missing}")
        return status

    def _missing(self, status: history.ClusterStatus, role: str) -> list[str]:
        """Who plays a role, and neither serves nor could take over."""
        return [host for host in self._hosts(role) if host not in (*status.ready, status.server)]

    def _status(self) -> history.ClusterStatus:
        return cluster.read_status(self._stage, self._answering())

    def _poll(self, ask: Callable[[], T], good: Callable[[T], bool], deadline_s: float) -> T | None:
        """What the cluster answers once that is good, or in the end; None if it does not answer, or with an error."""
        end = time.monotonic() + deadline_s
        while True:
            answer = None
            with contextlib.suppress(LabError, AttributeError, KeyError, TypeError):
                answer = ask()
            if (answer is not None and good(answer)) or time.monotonic() > end:
                return answer
            time.sleep(POLL_S * self._slowdown)

    def _marker(self) -> str:
        return f"hactl-drill {self._observers.run} begins"

    # ---- the steps ----

    def _steps(self) -> None:
        failed = False
        for step in self._drill.step:
            # After a failed step only the repairs are left: a host that stays frozen gives no evidence.
            if failed and not drillfile.is_repair(step):
                continue
            try:
                failed = not self._step(step) or failed
            except LabError as error:
                self._lost.append(str(error))
                self._log(f"the lab failed: {error}")
                failed = True

    def _step(self, step: drillfile.DrillStep) -> bool:
        """Play one step; False if the rest makes no sense any more."""
        match step:
            case drillfile.FaultStep():
                self._do_fault(step)
            case drillfile.CommandStep():
                return all(self._do_command(step, host) for host in self._hosts(step.on))
            case drillfile.StampStep():
                for host in self._hosts(step.stamp):
                    self._observers.stamp(host)
            case drillfile.LateWriteStep():
                for host in self._hosts(step.late):
                    self._observers.write_late(host, step.depth)
            case drillfile.FlapStep():
                self._flap(step)
            case drillfile.ReaderStep():
                self._observers.pin(step.reader)
            case drillfile.RepeatStep():
                return all(self._step(each) for _ in range(step.repeat) for each in step.step)
            case drillfile.WatchStep():
                time.sleep(step.watch_s)
            case drillfile.ExpectStep():
                return self._expect(step)
        return True

    def _hosts(self, *roles: str) -> tuple[str, ...]:
        """Who plays a role: `server` is whoever holds the disk now, the others are fixed when the run begins."""
        cast = {**self._cast, "server": self._observers.holder_name()}
        nodes = tuple(self._stage.nodes.values())
        return tuple(host for role in roles for host in (nodes if role == "nodes" else (cast[role],)))

    def _do_fault(self, step: drillfile.FaultStep) -> None:
        hosts = [host for host in self._hosts(*step.on) if step.fault != "power-on" or host in self._silent]
        if not hosts:
            return
        self._acted(clocks.now_ms(), step.start)
        # All at once: a majority that is cut off one by one would have time to do something about it.
        with ThreadPoolExecutor(len(hosts)) as pool:
            list(pool.map(lambda host: self._strike(step.fault, host, step), hosts))

    def _strike(self, kind: str, host: str, step: drillfile.FaultStep | None = None) -> None:
        """Do one thing to one host, and note when it began and when it was done."""
        at_ms, what = clocks.now_ms(), f"{kind} {host}"
        self._log(what)
        self._stage.fault(kind, host)
        mark = history.Mark(at_ms=at_ms, what=what, kind="fault", node=host, until_ms=clocks.now_ms())
        self._marks.append(replace(mark, stall_ms_max=step.stall_ms_max, detection=step.detection) if step else mark)
        if kind in ("kill", "reboot", "reboot-and-wait", "shut-down"):
            self._rebooted_ms[host] = at_ms
        if kind in ("kill", "pause", "shut-down"):
            self._silent.add(host)
        if kind in ("power-on", "resume"):
            self._silent.discard(host)
        self._observers.status.absent = frozenset(self._silent)
        if kind in ("power-on", "reboot-and-wait") and host == self._stage.target:
            self._observers.watch_target_again()

    def _flap(self, step: drillfile.FlapStep) -> None:
        """Down and up again; the hosts are those that have the role at the beginning."""
        hosts, end = self._hosts(step.flap), time.monotonic() + step.for_s
        self._acted(clocks.now_ms(), step.start)
        while time.monotonic() < end:
            for kind, pause_s in (("cut", step.down_s), ("heal", step.up_s)):
                for host in hosts:
                    self._strike(kind, host)
                time.sleep(pause_s)

    def _acted(self, at_ms: float, start: bool) -> None:
        """Remember when something was done, and which epoch the disk had then. Time counts from the first `start`."""
        self._acted_ms = at_ms
        self._epoch_acted = self._observers.holder_epoch() or self._epoch_acted
        if start and not self._fault_ms:
            self._fault_ms = at_ms

    def _do_command(self, step: drillfile.CommandStep, host: str) -> bool:
        argv = [word.format(volume=self._stage.share.volume, **self._cast) for word in step.command]
        at_ms = clocks.now_ms()
        self._acted(at_ms, step.start)
        mark = history.Mark(at_ms=at_ms, what=" ".join(argv), kind="command", node=host, stall_ms_max=step.stall_ms_max)
        self._marks.append(mark)
        self._log(f"{host}: {' '.join(argv)}")
        done = self._stage.exec(host, argv, timeout_s=step.deadline_s)
        if done.status == 0:
            return True
        said = (done.stderr or done.stdout).decode(errors="replace").strip()[:300]
        self._condition(f"{' '.join(argv)} succeeds (exit {done.status}: {said})", False, at_ms, 0.0)
        return False

    def _expect(self, step: drillfile.ExpectStep) -> bool:
        hosts, began_ms = self._hosts(step.on), clocks.now_ms()
        # Records count from the last action on, or from the takeover that answered it.
        taken = [mark.at_ms for mark in self._marks if mark.kind == "condition" and mark.what == conditions.NEW_HOLDER]
        since_ms = max([self._acted_ms, *taken])
        if shown := conditions.in_status(step, hosts):
            what, shows = shown
            self._log(f"waiting: {what}")
            status = self._poll(self._status, shows, step.deadline_s)
            came = status is not None and shows(status)
            if came and step.hold_s:
                status = self._poll(self._status, lambda status: not shows(status), step.hold_s)
                came = status is not None and shows(status)
        else:
            what, met = conditions.observed(step, hosts, self._observers, self._epoch_acted, since_ms, began_ms)
            self._log(f"waiting: {what}")
            came = wait(met, step.deadline_s) != (step.expect == "no-new-holder")
            if came and step.hold_s:
                came = not wait(lambda: not met(), step.hold_s)
        self._condition(f"{what}, for {step.hold_s:g} s" if step.hold_s else what, came, began_ms, step.deadline_s)
        return came

    def _condition(self, what: str, met: bool, began_ms: float, deadline_s: float) -> None:
        now_ms = clocks.now_ms()
        self._conditions.append(
            history.ConditionResult(what=what, met=met, took_ms=now_ms - began_ms, deadline_ms=deadline_s * 1000)
        )
        self._marks.append(history.Mark(at_ms=now_ms, what=what if met else f"missed: {what}", kind="condition"))
        self._log(f"{'seen' if met else 'MISSED'}: {what}")

    def _answering(self) -> list[str]:
        """Nodes to ask, those first that nothing was done to."""
        touched = {mark.node for mark in self._marks if mark.kind == "fault"}
        # An emulated server needs its CPU. The node with the mirror witness has the same status.
        idle = self._stage.target if self._slowdown > 1 else ""
        running = set(self._stage.nodes.values()) - self._silent
        return sorted(running, key=lambda host: (host in touched, host != idle, host))

    # ---- after ----

    def _evidence(self) -> history.RunHistory:
        """Stop everything in order and collect what it saw; what cannot be had stays None."""
        time.sleep(AFTERMATH_S)
        self._log("collecting the evidence")
        observers, stage, marker = self._observers, self._stage, self._marker()
        # After a takeover the cluster's own view may lag behind the client's.
        end = self._poll(self._status, lambda status: bool(status.server), END_S)
        # While both clients are there still.
        nfs_clients = self._nfs_clients(end.server) if end else None
        status_log = observers.status.end()
        observers.stop_load()
        observers.stop_watching()
        if failure := observers.target_watch_failure():
            self._lost.append(failure)
        ended_ms = clocks.now_ms()
        observers.read_clocks_again(self._rebooted_ms)
        clock = observers.clocks[stage.client].before
        writer, found = gather.timed(observers.events("writer"), clock), observers.last("lock_contender", "found")
        watched = observers.target_events()

        def log(script: str) -> str | None:
            return self._output(stage.client, "cat", observers.log(script))

        return history.RunHistory(
            nodes=dict(stage.nodes),
            primary=self._cast["primary"],
            fault_ms=self._fault_ms or ended_ms,
            ended_ms=ended_ms,
            uncertainty_ms=max(
                clock.uncertainty_ms for known in observers.clocks.values() for clock in (known.before, known.after)
            ),
            wanted=self._drill.end,
            may_serve=self._may_serve(),
            must_be_ready=self._hosts(*self._drill.end.ready),
            writes=gather.logged(history.RecordWrite, log("writer"), clock),
            found=tuple(found["numbers"]) if found else None,
            timing=self._timing,
            rate_error=max(abs(observers.clocks[node].before.rate - 1) for node in stage.nodes.values()),
            names=gather.logged(history.NameOperation, log("names"), clock),
            answers=gather.arp_log(log("arp_watch"), clock),
            reader=self._drill.load.reader,
            reads=gather.reads(log("reader"), clock),
            mixed=self._drill.load.mixed,
            mixed_turns=gather.logged(history.MixedTurn, log("mixed"), clock) if self._drill.load.mixed else None,
            status_log=status_log,
            attempts=gather.logged(history.LockAttempt, log("lock_contender"), clock),
            distinct_clients=gather.distinct(nfs_clients, stage.share.contender_address),
            owner=next(iter(gather.things(history.LockOwner, writer, "released")), None),
            kernel_complaints=gather.complaints(self._output(stage.client, "dmesg"), marker),
            reservations=gather.reservations(watched),
            stamps_seen=gather.things(history.StampSeen, watched, "stamps"),
            disk_writes=gather.things(history.DiskWrite, watched, "writes"),
            stamp_writes=gather.things(history.StampWrite, observers.stamper_events(), "stamps"),
            epochs=gather.things(history.LabelEpoch, watched, "label"),
            target_watch=gather.target_watch(watched, self._frozen(stage.target)),
            conditions=tuple(self._conditions),
            recoveries=self._recoveries(),
            notices=self._notices() if self._drill.end.told_by else None,
            end=end,
            marks=tuple(map(self._with_detection, self._marks)),
            witness_node=self._witness_node,
            node_failures=(*self._kernel_failures(), *self._hung_tasks()) if self._witness_node else (),
            lost=(*self._kernel_failures(), *self._lost),
        )

    def _with_detection(self, mark: history.Mark) -> history.Mark:
        """Adds the time at which the kernel reported the fault. A reboot discards that evidence."""
        clock = self._observers.clocks.get(mark.node)
        if mark.detection is None or clock is None or mark.node in self._rebooted_ms:
            return mark
        journal = self._output(mark.node, "journalctl", "--dmesg", "--output=json", f"--lines={JOURNAL_LINES}")
        at_ms = gather.first_logged_ms(journal or "", mark.detection.message, mark.at_ms, clock.before)
        return replace(mark, detected_ms=at_ms)

    def _frozen(self, host: str) -> list[tuple[float, float]]:
        pauses = (mark.at_ms for mark in self._marks if mark.what == f"pause {host}")
        resumes = (mark.until_ms or mark.at_ms for mark in self._marks if mark.what == f"resume {host}")
        return list(zip(pauses, resumes, strict=False))

    def _output(self, host: str, *argv: str, timeout_s: float = 30.0) -> str | None:
        """What a command printed; None if it failed or the host does not answer."""
        try:
            done = self._stage.exec(host, list(argv), timeout_s=timeout_s)
        except LabError:
            return None
        return done.stdout.decode(errors="replace") if done.status == 0 else None

    def _nfs_clients(self, server: str) -> str | None:
        if not server or server in self._silent:
            return None
        listed = "statd.json" if "vers=3" in self._stage.share.options else "nfsd/clients/*/info"
        argv = ["sh", "-c", f"cat /run/hactl/nfs/*/{listed}"]
        # The first ssh handshake with a host that was rebooted can time out on a busy machine.
        return self._output(server, *argv) or self._output(server, *argv)

    def _kernel_failures(self) -> Iterator[str]:
        """Whatever else a run shows in which a kernel failed, that is the first thing to know of it."""
        for host, before in self._consoles.items():
            what = gather.kernel_failure(self._stage.console(host)[before:])
            if what:
                yield f"the kernel of {host} failed: {what}"

    def _hung_tasks(self) -> Iterator[str]:
        """User-Mode Linux does not report hung tasks, so the nodes are searched for them after the load has ended."""
        for host in self._answering():
            found = self._output(host, "sh", "-c", local_disks.HUNG_TASKS, timeout_s=60)
            if found is None:
                self._lost.append(f"{host} could not be searched for hung tasks")
            elif found:
                yield f"{host} has a hung task: {' '.join(found.split())}"

    def _may_serve(self) -> tuple[str, ...]:
        """At the end."""
        match self._drill.end.server:
            case "any":
                return self._hosts("nodes")
            case "another":
                return tuple(host for host in self._hosts("nodes") if host != self._cast["primary"])
            case role:
                return self._hosts(role)

    def _notices(self) -> tuple[history.Notice, ...] | None:
        """From hactld's journal on the primary, which is gone with a boot."""
        host = self._cast["primary"]
        argv = ["journalctl", "--no-pager", "--output=short-monotonic", f"--unit={DAEMON}", f"--lines={JOURNAL_LINES}"]
        journal = self._output(host, *argv, timeout_s=60)
        if journal is None or host in self._rebooted_ms:
            return None
        return gather.notices(journal, self._observers.clocks[host].before)

    def _recoveries(self) -> tuple[history.Recovery, ...] | None:
        """Ask until the last holder's is told: a takeover is recorded when the clients' grace is over.

        The holder is asked first: a node whose hactld did not run just then never heard of it.
        """
        observers, first = self._observers, self._epoch_first

        def ask() -> tuple[history.Recovery, ...]:
            hosts = sorted(self._answering(), key=lambda host: host != observers.holder_name())
            return gather.recoveries(cluster.read_history(self._stage, hosts), first, observers.clocks)

        def complete(found: tuple[history.Recovery, ...]) -> bool:
            newest = max((recovery.epoch for recovery in found if not recovery.failed), default=first)
            return newest >= observers.holder_epoch()

        return self._poll(ask, complete, END_S)
