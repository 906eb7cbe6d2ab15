"""Runs the ordinary site. docs/measurements.md describes the method.

One cycle is a busy minute, a kill of the primary, and a planned move. The killed node boots only after the move,
because a booting guest takes the CPU from the others. The files of both runs are also read back then.
"""

import json
import random
import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack, redirect_stdout, suppress
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Any

from hwlab.bench.measurement import Measurement
from hwlab.bench.site import results
from hwlab.bench.site.results import SiteEvent, SiteRun
from hwlab.checker.gather import Row
from hwlab.cluster import setup
from hwlab.cluster.client import read_history
from hwlab.cluster.extra_clients import ExtraClient, extra_clients, switch_off, switch_on
from hwlab.cluster.stage import LabStage
from hwlab.errors import LabError
from hwlab.machines.protocols import Host, Lab, PowerState
from hwlab.machines.topology import HostRole
from hwlab.runner.drillfile import load_drill
from hwlab.runner.feed import Feed, run_script
from hwlab.runner.series import DrillExit, run_drill

WORKLOAD = Path(__file__).with_name("workload.py")
IDLE_CLIENTS, WITH_OPEN_FILES = 20, 10
BUSY_S = 60.0
IDLE_S = 15.0
"""The idle clients send no request for so long before an event. One with open files becomes dormant only after a
renewal of its NFS lease, which can take more than 11 s."""
BOOT_S = 30.0
"""A node needs about this long to rejoin. Polling its status earlier would slow down the load."""
ANSWER_S = 120.0
FAILED_CYCLES_MAX = 2
APPLICATION, SMALL_FILES = "application", "small_files"
"""These are roles of `workload.py`, and the directories in which they write."""


def measure(measurement: Measurement) -> None:
    """A lab that fails does not keep the other labs from being measured."""
    steps = [partial(_measure_site, measurement, file_system) for file_system in results.TOPOLOGIES]
    errors = []
    for step in (*steps, partial(_measure_drill, measurement)):
        try:
            step()
        except LabError as error:
            measurement.log(f"site: {error}")
            errors.append(str(error))
    if errors:
        raise LabError("; ".join(errors))


def _measure_drill(measurement: Measurement) -> None:
    """Each run's timeline goes to stderr, and its report below `out_dir`."""
    drill, out_dir = load_drill("kill-primary"), measurement.out_dir / "drill"
    with measurement.new_lab("default") as lab, redirect_stdout(sys.stderr):
        if run_drill(drill, runs=measurement.runs, stage=LabStage(lab), out_dir=out_dir) is DrillExit.PRECONDITION:
            raise LabError("the drill could not begin")
    for run in json.loads((out_dir / "latest/report.json").read_text())["runs"]:
        measurement.add_run(results.DRILL_ROW, run["stall_ms"] if run["verdict"] == "valid" else None)


def _measure_site(measurement: Measurement, file_system: str) -> None:
    with measurement.new_lab(results.TOPOLOGIES[file_system]) as lab, ExitStack() as stack:
        setup.serve(lab, measurement.log)
        site, failed = OrdinarySite(lab, measurement, file_system, stack), 0
        for number in range(1, measurement.runs + 1):
            measurement.log(f"site on {file_system}: cycle {number} of {measurement.runs}")
            try:
                site.play_cycle()
            except LabError as error:
                failed += 1
                if failed > FAILED_CYCLES_MAX:
                    raise
                measurement.log(f"site on {file_system}: the cycle failed: {error}")
                site.heal()


class OrdinarySite:
    """The clients and their programs on a lab that serves its volume. `stack` ends them."""

    def __init__(self, lab: Lab, measurement: Measurement, file_system: str, stack: ExitStack) -> None:
        self._lab, self._stage = lab, LabStage(lab)
        self._measurement, self._file_system = measurement, file_system
        *self._idle_clients, busy = stack.enter_context(extra_clients(self._stage, IDLE_CLIENTS + 1))
        # Each event has its own client to switch off, because reconnecting one takes several seconds.
        self._victims = dict(zip(SiteEvent, self._idle_clients, strict=False))
        mount_points = [client.mount_point for client in self._idle_clients]
        self._idle = self._start(stack, "idle", mount_points=mount_points, with_open_files=WITH_OPEN_FILES)
        self._application = self._start(stack, APPLICATION, directory=f"{self._stage.share.mount_point}/{APPLICATION}")
        self._small_files = self._start(stack, SMALL_FILES, directory=f"{busy.mount_point}/{SMALL_FILES}")
        self._verified = {APPLICATION: 0, SMALL_FILES: 0}
        self._last_primary: str | None = None
        self._busy_since_s = self._idle_since_s = time.monotonic()

    def play_cycle(self) -> None:
        """An event whose run could not be judged counts as a run that is not valid."""
        unjudged = list(SiteEvent)
        try:
            self._wait_for_all_nodes()
            failover = self._play(SiteEvent.FAILOVER, not_before_s=self._busy_since_s + BUSY_S)
            move = self._play(SiteEvent.MOVE, not_before_s=0)
            primary, _ = self._primary_and_epoch()
            self._lab.hosts[failover.old_primary].power.on()
            for run in (failover, move):
                self._record(run, self._verify(run, primary))
                unjudged.remove(run.event)
        finally:
            for event in unjudged:
                self._measurement.add_run(results.row_of(self._file_system, event), None)

    def heal(self) -> None:
        self._stage.heal(self._measurement.log)
        self._use_idle_clients(self._idle_clients)
        self._busy_since_s = time.monotonic()

    def _wait_for_all_nodes(self) -> None:
        _sleep_until(self._busy_since_s + BOOT_S)
        for host in self._running_nodes():
            host.command.wait_reachable(ANSWER_S)
        assert self._lab.topology.volume is not None
        setup.wait_until_serving(self._lab.topology.volume, self._running_nodes())

    def _play(self, event: SiteEvent, *, not_before_s: float) -> SiteRun:
        stage, volume, victim = self._stage, self._stage.share.volume, self._victims[event]
        primary, epoch = self._primary_and_epoch()
        backups = [host.name for host in self._running_nodes() if host.name != primary]
        for node in backups:
            self._lab.hosts[node].sh('blockdev --flushbufs "$1" "$1-part2"', self._lab.disks[volume].device)
        # The random delay keeps the event from following the clients' renewals at a fixed distance.
        _sleep_until(max(not_before_s, self._idle_since_s + IDLE_S) + random.random())
        switch_off(stage, victim)
        known_clients = json.loads(self._lab.hosts[backups[0]].sh("hactl client list --json"))
        self._ask(self._application, "mark", "marked")
        if event is SiteEvent.FAILOVER:
            stage.fault("kill", primary)
        else:
            self._lab.hosts[primary].command.run(["hactl", "volume", "move", volume, backups[0]], timeout_s=ANSWER_S)
            self._last_primary = backups[0]
        self._busy_since_s = time.monotonic()
        application = self._ask(self._application, "check", "checked")
        awake = [client for client in self._idle_clients if event is SiteEvent.MOVE or client != victim]
        return SiteRun(
            event=event,
            old_primary=primary,
            switched_off=str(victim.address.ip),
            known_clients=known_clients,
            application=application,
            small_files=self._ask(self._small_files, "check", "checked"),
            idle=self._use_idle_clients(awake),
            takeovers=self._takeovers_after(epoch, backups if event is SiteEvent.FAILOVER else [primary, *backups]),
        )

    def _takeovers_after(self, epoch: int, nodes: Sequence[str]) -> list[Row]:
        """The history gets an entry shortly after the grace period. `results.problems` reports a missing one."""
        found: list[Row] = []

        def recorded() -> bool:
            found[:] = [entry for entry in read_history(self._stage, nodes) if entry["epoch"] > epoch]
            return bool(found)

        with suppress(LabError):
            setup.wait_until(recorded, "the history", timeout_s=20, every_s=1)
        return found

    def _use_idle_clients(self, clients: Sequence[ExtraClient]) -> Row:
        for victim in self._victims.values():
            if victim in clients:
                switch_on(self._stage, victim)
        answer = self._ask(self._idle, json.dumps([client.mount_point for client in clients]), "checked")
        self._idle_since_s = time.monotonic()
        return answer

    def _verify(self, run: SiteRun, primary: str) -> Row:
        """Reads the files on the primary, which mounted the volume after they were written, past all client caches."""
        ends = {APPLICATION: run.application["acknowledged"], SMALL_FILES: run.small_files["acknowledged"]}
        export = f"{self._stage.share.node_mount}/export"
        ranges = [(f"{export}/{directory}", self._verified[directory], end) for directory, end in ends.items()]
        feed = run_script(partial(self._stage.stream, primary), WORKLOAD, role="verify", ranges=ranges)
        try:
            verified = _answered(feed, feed.next("verified", ANSWER_S))
        finally:
            feed.close()
        self._verified = ends
        return verified

    def _record(self, run: SiteRun, verified: Row) -> None:
        measurement, row = self._measurement, results.row_of(self._file_system, run.event)
        problems = results.problems(run, verified)
        measurement.add_run(row, None if problems else run.application["longest_ms"])
        if not problems:
            measurement.add(row, results.USUAL_ROUND, run.application["usual_ms"])
            measurement.add(row, results.FILE_RATE, run.small_files["rounds_per_s"])
        measurement.details.append(results.details(self._file_system, run, problems))
        measurement.log(json.dumps(measurement.details[-1]))
        measurement.out_dir.mkdir(parents=True, exist_ok=True)
        with (measurement.out_dir / "runs.jsonl").open("a") as file:
            print(json.dumps({"row": row, "problems": problems, **asdict(run)}), file=file)

    def _running_nodes(self) -> list[Host]:
        """The last known primary comes last, because a command starts slowly there and would slow down the load."""
        nodes = [host for host in self._lab.with_role(HostRole.NODE) if host.power.state() is PowerState.ON]
        return sorted(nodes, key=lambda host: host.name == self._last_primary)

    def _primary_and_epoch(self) -> tuple[str, int]:
        found: list[Row] = []

        def served() -> bool:
            volumes = setup.status(self._running_nodes()).get("volumes", ())
            found[:] = [volume for volume in volumes if volume["state"] == "serving"]
            return bool(found)

        setup.wait_until(served, "a node to serve the volume", every_s=1)
        self._last_primary = found[0]["server"]
        return found[0]["server"], found[0]["epoch"]

    def _start(self, stack: ExitStack, role: str, **settings: Any) -> Feed:
        feed = run_script(partial(self._stage.stream, self._stage.client), WORKLOAD, role=role, **settings)
        stack.callback(feed.close)
        _answered(feed, feed.next("started", ANSWER_S))
        return feed

    def _ask(self, feed: Feed, command: str, kind: str) -> Row:
        return _answered(feed, feed.ask(command, kind, ANSWER_S))


def _answered(feed: Feed, answer: Row | None) -> Row:
    if answer is None:
        raise LabError(f"a program of the site ended or did not answer: {feed.complaint or 'it printed no error'}")
    return answer


def _sleep_until(moment_s: float) -> None:
    time.sleep(max(0.0, moment_s - time.monotonic()))
