"""Plays the rounds of the drill on a lab."""

import json
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from typing import Any

from hwlab.checker.clocks import now_ms
from hwlab.checker.history import ClusterStatus, Reason, RunVerdict, unknown, worst
from hwlab.cluster.client import parse_status
from hwlab.cluster.commands import CommandProcess
from hwlab.cluster.extra_clients import ExtraClient, extra_clients
from hwlab.cluster.setup import wait_until
from hwlab.errors import LabError, LabLost
from hwlab.machines.protocols import Stage
from hwlab.paths import LogFunction
from hwlab.report.ledger import commit
from hwlab.runner.evidence import collect
from hwlab.runner.feed import read_clock, run_script, wait
from hwlab.runner.series import DrillExit
from hwlab.runner.sleepers import rules
from hwlab.runner.sleepers.plan import (
    HELD_MOVE,
    HOLDER_FAULTS,
    HOLDERS_EVERY,
    KILL,
    LEAD_S,
    RoundPlan,
    Wake,
    fault_of,
    plan_round,
)

NAME = "sleepers"
ROUNDS = 100
SLEEPERS = 12
PATIENCE_S = 180.0
"""The drill judges no times, so it waits long for everything that has to happen."""
DORMANT_S = 30.0
"""After this time, a round starts even without dormant clients."""
HOLDERS_APART_S = 1.5
"""Idle holders fall silent one after another, so that they renew their NFS leases at different times."""
# Two connections have only the 84 bytes of a renewal's reply in their queue. Starting `ss` again and again would be too
# slow to see that. hactld stays stopped, so only node watch can end the withholding.
KILL_WHILE_WITHHOLDING = """
import os, signal, subprocess, sys, time
daemon = int(subprocess.check_output(["systemctl", "show", "--property=MainPID", "--value", "hactld"]))
def withheld():
    tables = (open(f"/proc/self/net/{name}").read() for name in ("tcp", "tcp6"))
    return sum(table.count(" 01 00000054:") for table in tables)
subprocess.Popen(["hactl", "volume", "move", *sys.argv[1:], "--timeout", "1"], stdout=subprocess.DEVNULL)
deadline_s = time.monotonic() + 30
while withheld() < 2:
    if time.monotonic() > deadline_s:
        sys.exit("no two replies were withheld")
    time.sleep(0.02)
os.kill(daemon, signal.SIGKILL)
subprocess.run(["systemctl", "stop", "hactld"], check=True)
sys.exit(None if withheld() else "the move had already begun")
"""


class Commands:
    """Runs `hactl` in a waiting process on each node, because starting Python would blur the moment of a move."""

    def __init__(self, stage: Stage) -> None:
        self._stage = stage
        self._processes: dict[str, CommandProcess] = {}

    def run(self, node: str, command: str) -> str:
        if node not in self._processes:
            self._processes[node] = CommandProcess(node, partial(self._stage.stream, node))
        answer = self._processes[node].run(command.split(), PATIENCE_S)
        if answer is None:
            raise LabLost(f"{node} did not answer `hactl {command}`")
        return (answer.stdout + answer.stderr).decode()

    def table(self, node: str, command: str) -> Any:
        """Returns None if the command failed, as it may while a volume moves."""
        try:
            return json.loads(self.run(node, f"{command} --json"))
        except ValueError:
            return None

    def forget(self, node: str) -> None:
        if node in self._processes:
            self._processes.pop(node).close()

    def close(self) -> None:
        for node in list(self._processes):
            self.forget(node)


class SleepersRun:
    """One run. Half of the sleepers keep their file open."""

    def __init__(self, stage: Stage, clients: Sequence[ExtraClient], seed: int) -> None:
        self._stage, self._seed, self._commands = stage, seed, Commands(stage)
        self._addresses = {client.name: str(client.address.ip) for client in clients}
        self._groups = [list(self._addresses)[kind::2] for kind in (0, 1)]
        self._rounds: list[rules.SleepersRound] = []
        self._holding: list[str] = []
        self._observer = next(iter(stage.nodes.values()))
        """The node that is asked for the status. It is never one that is booting."""
        start = partial(stage.stream, stage.client)
        self._clock = read_clock(start, stage.client)
        self._feed = run_script(
            start,
            Path(__file__).with_name("workload.py"),
            mounts={client.name: client.mount_point for client in clients},
            keep_open=self._groups[1],
            contender_mount=stage.share.mount_point,
            user=stage.share.user,
        )

    def play(self, rounds: int, log: LogFunction) -> None:
        """Stops at the first violation."""
        self._await("started", 1, since=0)
        for number in range(1, rounds + 1):
            primary, backup = self._await_cluster(all_ready=fault_of(number) == KILL)
            dormant = self._await_dormant(primary)
            plan = plan_round(self._seed, number, groups=self._groups, dormant=dormant, holding=self._holding)
            holders_follow = number == rounds or number % HOLDERS_EVERY == 0
            if holders_follow:
                plan = replace(plan, wakes=tuple(replace(wake, keep=False) for wake in plan.wakes))
            log(f"round {number} of {rounds}: {plan.fault} of {primary}, {len(dormant)} sleepers are dormant")
            self._play_round(plan, primary, backup, dormant)
            for fault in HOLDER_FAULTS if holders_follow else ():
                log(f"after round {number}: {fault}")
                self._play_holders(fault)
            if any(rules.violations(self.history())):
                return
        for name in self._addresses:
            self._order(name, "end")
        self._await("read", len(self._addresses), since=0)

    def _play_round(self, plan: RoundPlan, primary: str, backup: str, dormant: tuple[str, ...]) -> None:
        began_ms, since = now_ms(), len(self._feed.events)
        self._wake([wake for wake in plan.wakes if wake.at_s < 0], LEAD_S)
        if plan.trigger is None:
            time.sleep(LEAD_S)
        else:
            self._await("call", 1, since, lambda event: (event["client"], event["call"]) == (plan.trigger, "lock"))
        self._wake([wake for wake in plan.wakes if wake.at_s >= 0], 0.0)
        fault_ms, self._observer = now_ms(), backup
        if plan.fault == KILL:
            self._stage.fault("kill", primary)
            self._commands.forget(primary)
        else:
            said = self._commands.run(primary, f"volume move {self._stage.share.volume} {backup}")
        served_ms = self._await_successor(primary, plan.fault + ("" if plan.fault == KILL else f": {said}"))
        times = {"began_ms": began_ms, "fault_ms": fault_ms, "served_ms": served_ms}
        self._rounds.append(rules.SleepersRound(fault=plan.fault, node=primary, dormant=dormant, **times))
        if plan.fault == KILL:
            self._stage.fault("power-on", primary)
        for wake in plan.wakes:
            self._order(wake.client, "prove", keep=wake.keep)
        self._await("proved", len(plan.wakes), since)
        self._holding = [wake.client for wake in plan.wakes if wake.keep]

    def _play_holders(self, fault: str) -> None:
        """Four sleepers take their locks and stay silent, while the contender keeps asking for them."""
        (primary, backup), volume = self._await_cluster(all_ready=False), self._stage.share.volume
        began_ms, since, holders = now_ms(), len(self._feed.events), [*self._groups[0][:2], *self._groups[1][:2]]
        for name in holders:
            self._order(name, "wake", after_s=0, quiet_s=0)
            self._order(name, "prove", keep=True)
            time.sleep(HOLDERS_APART_S)
        self._await("proved", len(holders), since)

        def named() -> bool:
            nfs = (self._commands.table(primary, f"volume show {volume}") or {}).get("nfs") or {}
            return sum("holds a lock" in reason for reason in nfs.get("delaying", ())) >= len(holders)

        wait_until(named, "the status to name the idle lock holders", DORMANT_S, every_s=0.5)
        fault_ms, self._observer = now_ms(), backup
        if fault == HELD_MOVE:
            self._commands.run(backup, f"volume move {volume} {backup}")
        else:
            kill = ["nsenter", f"--net=/run/netns/hactl-{volume}", "python3", "-c", KILL_WHILE_WITHHOLDING]
            if (done := self._stage.exec(primary, [*kill, volume, backup], timeout_s=PATIENCE_S)).status:
                raise LabError(f"hactld was not killed while it withheld replies: {done.stderr.decode()[-300:]}")
        times = {"began_ms": began_ms, "fault_ms": fault_ms, "served_ms": self._await_successor(primary, fault)}
        self._rounds.append(rules.SleepersRound(fault=fault, node=primary, dormant=(), **times))
        for name in holders:
            self._order(name, "prove", keep=False)
        self._await("proved", 2 * len(holders), since)
        if fault == HELD_MOVE:
            wait_until(lambda: self._waited_for_holders(backup), "a move that waited for the holders", DORMANT_S)
        else:
            self._stage.fault("start-daemon", primary)

    def _waited_for_holders(self, node: str) -> bool:
        takeovers = [entry for entry in self._commands.table(node, "history") or () if "steps" in entry]
        return any("idle lock holders" in step["detail"] for entry in takeovers[-1:] for step in entry["steps"])

    def _await_successor(self, primary: str, fault: str) -> float:
        what = f"another node to serve after the {fault}"
        wait_until(lambda: self._status().server not in ("", primary), what, PATIENCE_S)
        return now_ms()

    def _status(self) -> ClusterStatus:
        return parse_status(self._commands.table(self._observer, "status") or {}, self._stage.share.volume)

    def _await_cluster(self, *, all_ready: bool) -> tuple[str, str]:
        """Returns the primary and a ready backup node, whose command process runs."""
        deadline = time.monotonic() + PATIENCE_S
        while time.monotonic() < deadline:
            status = self._status()
            backups = [node for node in status.ready if node != status.server]
            if status.server and len(backups) >= (len(self._stage.nodes) - 1 if all_ready else 1):
                backup = self._observer if self._observer in backups else backups[0]
                for node in (status.server, backup):
                    self._commands.run(node, "volume move --help")
                return status.server, backup
            time.sleep(0.5)
        raise LabError(f"waited {PATIENCE_S:g} s for the nodes to be ready")

    def _await_dormant(self, primary: str) -> tuple[str, ...]:
        """Waits for a dormant sleeper of each kind, and returns all that the primary lists as dormant."""
        deadline = time.monotonic() + DORMANT_S
        while True:
            rows = self._commands.table(primary, f"client list {self._stage.share.volume}") or []
            addresses = {row["address"] for row in rows if row.get("dormant")}
            dormant = tuple(name for name, address in self._addresses.items() if address in addresses)
            if all(set(group) & set(dormant) for group in self._groups) or time.monotonic() > deadline:
                return dormant
            time.sleep(0.5)

    def _wake(self, wakes: Sequence[Wake], fault_in_s: float) -> None:
        for wake in wakes:
            self._order(wake.client, "wake", after_s=fault_in_s + wake.at_s, quiet_s=wake.quiet_s)

    def _order(self, client: str, do: str, **arguments: object) -> None:
        self._feed.send(json.dumps({"client": client, "do": do, **arguments}))

    def _await(self, kind: str, count: int, since: int, fits: Callable[[Any], bool] = bool) -> None:
        def arrived() -> bool:
            return sum(event["t"] == kind and fits(event) for event in self._feed.events[since:]) >= count

        wait(lambda: arrived() or self._feed.ended, PATIENCE_S)
        if not arrived():
            raise LabLost(f"the sleepers did not report `{kind}`: {self._feed.complaint or 'they still wait'}")

    def history(self) -> rules.SleepersHistory:
        calls = [
            rules.Call(
                **{name: event[name] for name in ("client", "file", "call", "error", "seq")},
                asked_ms=self._clock.from_mono_ns(event["asked_ns"]),
                done_ms=self._clock.from_mono_ns(event["done_ns"]),
            )
            for event in self._feed.all("call")
        ]
        intact = {event["file"]: event["intact"] for event in self._feed.all("read")}
        return rules.SleepersHistory(calls=calls, rounds=self._rounds, keep_open=self._groups[1], intact=intact)

    def close(self) -> None:
        self._feed.close()
        self._commands.close()


def run_once(stage: Stage, log: LogFunction, directory: Path, *, rounds: int, seed: int) -> dict[str, Any]:
    """Returns the run's entry of the report. Unless the run is valid, `directory` keeps the evidence."""
    stage.heal(log)
    with extra_clients(stage, SLEEPERS) as clients, closing(SleepersRun(stage, clients, seed)) as run:
        reasons: list[Reason] = []
        try:
            run.play(rounds, log)
        except LabError as error:
            reasons.append(unknown(str(error)))
        history = run.history()
        reasons = [*rules.violations(history)] or [*reasons, *rules.judge_sleepers(history)]
        verdict = worst(reason.verdict for reason in reasons)
        if verdict is not RunVerdict.VALID:
            collect(stage, None, directory, log)
            (directory / "history.json").write_text(json.dumps(asdict(history)))
    return {
        "verdict": verdict,
        "seed": seed,
        "seen": rules.summary(history),
        "reasons": [reason.what for reason in reasons],
        "marks": [
            {"kind": "fault" if each.fault == KILL else "command", "what": f"{each.fault} {each.node}"}
            | {"at_ms": round(each.fault_ms - history.rounds[0].fault_ms)}
            for each in history.rounds
        ],
    }


def play(
    stage: Stage, log: LogFunction, out_dir: Path, *, runs: int = 1, rounds: int = ROUNDS, seed: int = 1
) -> tuple[DrillExit, dict[str, Any]]:
    """Each run has the next seed. The report is also in `out_dir`/latest, after each run."""
    report: dict[str, Any] = {"drill": NAME, "commit": commit(), "runs": []}
    latest = out_dir / "latest"
    latest.mkdir(parents=True, exist_ok=True)
    for index in range(runs):
        run = run_once(stage, log, latest / f"run-{index + 1}", rounds=rounds, seed=seed + index)
        for line in (*run["reasons"], f"{run['verdict']}: {run['seen']}"):
            log(line)
        report["runs"].append(run)
        (latest / "report.json").write_text(json.dumps(report, indent=1) + "\n")
    return DrillExit[worst(run["verdict"] for run in report["runs"]).name], report
