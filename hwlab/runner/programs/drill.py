"""Plays the rounds of the drill on a lab."""

import base64
import json
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

from hwlab.checker.history import ClusterStatus, Reason, RunVerdict, unknown, worst
from hwlab.cluster.client import parse_status
from hwlab.cluster.extra_clients import ExtraClient, extra_clients
from hwlab.cluster.setup import wait_until
from hwlab.errors import LabError, LabLost
from hwlab.image.archive import run
from hwlab.machines.protocols import Stage
from hwlab.machines.topology import SSH, HostRole, Topology
from hwlab.paths import LogFunction
from hwlab.report.ledger import commit
from hwlab.runner.evidence import collect
from hwlab.runner.feed import run_script
from hwlab.runner.programs import rules
from hwlab.runner.programs.jobs import HOLDS
from hwlab.runner.programs.plan import Condition, Fault, Round, Settings, draw
from hwlab.runner.series import DrillExit
from hwlab.runner.sleepers.drill import PATIENCE_S, Commands

NAME = "programs"
TOPOLOGY = "programs"
"""The topology of a lab that the drill starts itself."""
HERE = Path(__file__).parent
TOP_DIRECTORY = "programs"
LIBRARY = "/usr/lib/false_errors.so"
LOCKS = f'for mount; do stat -c "%n %i %u %z" $mount/{TOP_DIRECTORY}/*/locks/held $mount/{TOP_DIRECTORY}/*/locks; done'
"""Shows what each client believes about the lock."""
DORMANT_S = 10.0
"""After this time, the fault comes even if the idle client is not dormant, because hactl may have a reason for that."""
SILENT_S = 60.0
SHRINK_EVERY_S = 10.0


def obstacle(topology: Topology) -> str | None:
    """Returns what the drill needs and the topology lacks."""
    clients, network = topology.with_role(HostRole.CLIENT), topology.client_network
    if not clients or clients[0].system or topology.driver == SSH:
        return "a client with the lab's own image, which has the programs"
    if network not in clients[0].addresses or topology.networks[network].version != 4:
        return "a client on the IPv4 network of the floating IP"
    if not topology.volume or topology.volume.mount_version not in ("4.1", "4.2"):
        return "a volume that is mounted with NFSv4.1 or NFSv4.2"
    return None


class ProgramsRun:
    """One run, which drives `workload.py` on the client host."""

    def __init__(self, stage: Stage, clients: Sequence[ExtraClient], seed: int) -> None:
        self._stage, self._commands = stage, Commands(stage)
        self._addresses = {client.name: str(client.address.ip) for client in clients}
        self._faults: list[rules.Injection] = []
        self._observer = [*stage.nodes.values()][-1]
        """The node that is asked for the status. It is never one that is booting."""
        top = f"{TOP_DIRECTORY}/{time.time_ns()}"  # The host's own mount may have cached the names of an earlier run.
        self._in_export(f"rm -rf {TOP_DIRECTORY}; umask 0; for name; do mkdir -p {top}/$name; done; sync -f .", clients)
        self._install_library()
        self._feed = run_script(
            lambda argv: stage.stream(stage.client, ["env", f"LD_PRELOAD={LIBRARY}", *argv]),
            HERE / "workload.py",
            mounts={client.name: client.mount_point for client in clients},
            third_mount=stage.share.mount_point,
            top=top,
            seed=seed,
        )

    def _in_export(self, script: str, clients: Sequence[ExtraClient]) -> None:
        names = [*(client.name for client in clients), "tmp", "new", "cur", "locks"]
        self._sh(self._await_cluster()[0], f"cd {self._stage.share.node_mount}/export; {script}", *names)

    def _install_library(self) -> None:
        with tempfile.NamedTemporaryFile() as built:
            run(["gcc", "-shared", "-fPIC", "-Os", "-s", "-o", built.name, str(HERE / "false_errors.c")])
            encoded = base64.b64encode(Path(built.name).read_bytes()).decode()
        self._sh(self._stage.client, f'rm -f {LIBRARY}; echo "$1" | base64 -d >{LIBRARY}', encoded)

    def _sh(self, host: str, script: str, *arguments: str) -> None:
        """The first login to a host that has rebooted can take longer than ssh waits, while programs keep it busy."""

        def is_reachable() -> bool:
            with suppress(LabLost):
                return not self._stage.exec(host, ["true"]).status
            return False

        wait_until(is_reachable, f"{host} to accept a login", PATIENCE_S)
        done = self._stage.exec(host, ["sh", "-ec", script, "sh", *arguments], timeout_s=PATIENCE_S)
        if done.status:
            raise LabError(f"`{script}` failed on {host}: {done.stderr.decode(errors='replace')[-300:]}")

    def play(self, settings: Settings, log: LogFunction) -> list[Reason]:
        """Returns what the final checks have found. A violation ends the run before them."""
        rounds = draw(settings, list(self._addresses))
        if not self._feed.next("done", PATIENCE_S):
            raise LabLost(f"the workload {self._feed.fate()}")
        for number, plan in enumerate(rounds, start=1):
            log(f"round {number} of {len(rounds)}: {plan}")
            self._play_round(plan, f"{plan} (round {number})", log)
            if not settings.keep_going and any(rules.violations(self.history(), strict=settings.strict)):
                return []
        self._holders("hold", {client: [list(HOLDS)] for client in self._addresses})
        self._holders("release", {client: [] for client in self._addresses})
        self._await(lambda: not rules.unexercised(self.history()), "every program to complete")
        self._order("finish")
        return [*rules.final_reasons(self.history())]

    def _play_round(self, plan: Round, title: str, log: LogFunction) -> None:
        client, idle = plan.client, plan.condition in (Condition.DORMANT, Condition.SILENT, Condition.ABSENT)
        self._await_progress()
        if idle:
            self._order("pause", client=client, paused=True)
        self._holders("hold", {name: [jobs] for name, jobs in plan.holds.items()})
        primary, backup = self._await_cluster()
        if plan.condition is Condition.DORMANT and not self._await_dormant(primary, client):
            log(f"{client} is idle, but has not become dormant")
        time.sleep(plan.delay_s)
        if plan.condition is Condition.ABSENT:
            self._holders("lock", {client: []})
        if plan.condition is Condition.UNANSWERED:
            self._order("lose_reply", client=client, for_s=plan.cut_s, rival_after_s=plan.rival_after_s)
        if plan.condition in (Condition.CUT, Condition.SILENT, Condition.ABSENT):
            self._order("cut", client=client, for_s=None if idle else plan.cut_s)
        self._inject(plan, title, primary, backup)
        if plan.condition is Condition.ABSENT:
            self._holders("await_loss", {client: []})
        if plan.condition in (Condition.SILENT, Condition.ABSENT):
            self._order("reconnect", client=client)
        if plan.condition is Condition.ABSENT:
            self._holders("write_late", {client: []})
        self._order("passed")
        self._holders("release", {name: [] for name in plan.holds})
        if idle:
            self._order("pause", client=client, paused=False)

    def _inject(self, plan: Round, title: str, primary: str, backup: str) -> None:
        fault, from_ns, said = plan.fault, self._order("mark"), ""
        if fault is Fault.CRASH:
            self._observer = backup if self._observer == primary else self._observer
            self._stage.fault("kill", primary)
        until_ns = self._order("mark") if fault is Fault.CRASH else from_ns
        times, condition = {"from_ns": from_ns, "until_ns": until_ns}, plan.condition.name.lower()
        self._faults.append(rules.Injection(title=title, is_crash=fault is Fault.CRASH, condition=condition, **times))
        if fault is Fault.NONE:
            end_s = time.monotonic() + SILENT_S
            while (left_s := end_s - time.monotonic()) > 0:
                time.sleep(min(left_s, SHRINK_EVERY_S))
                self._sh(primary, "echo 2 >/proc/sys/vm/drop_caches")
            return
        if fault is Fault.MOVE:
            said = self._commands.run(self._observer, f"volume move {self._stage.share.volume} {backup}")
        what = f"another node to serve after the {fault} {said}"
        wait_until(lambda: self._status().server not in ("", primary), what, PATIENCE_S)
        if fault is Fault.CRASH:
            self._commands.forget(primary)
            self._stage.fault("power-on", primary)

    def _status(self) -> ClusterStatus:
        return parse_status(self._commands.table(self._observer, "status") or {}, self._stage.share.volume)

    def _await_cluster(self) -> tuple[str, str]:
        """Returns the primary and a backup node, once all nodes are ready and a mirror is complete."""
        deadline = time.monotonic() + PATIENCE_S
        while time.monotonic() < deadline:
            status = self._status()
            if (
                status.server
                and status.following
                and not status.degraded
                and {*status.ready} >= {*self._stage.nodes.values()}
            ):
                return status.server, status.following
            time.sleep(0.5)
        raise LabError(f"waited {PATIENCE_S:g} s for the nodes to be ready")

    def _await_dormant(self, primary: str, client: str) -> bool:
        def dormant() -> bool:
            rows = self._commands.table(primary, f"client list {self._stage.share.volume}") or []
            return any(row["address"] == self._addresses[client] and row.get("dormant") for row in rows)

        with suppress(LabError):
            wait_until(dormant, "a dormant client", DORMANT_S, every_s=0.5)
            return True
        return False

    def _await_progress(self) -> None:
        """Both clients must be at work again, or the next fault would meet no request."""
        since = len(self._feed.events)

        def working() -> bool:
            return {event["client"] for event in self._feed.events[since:] if event["t"] == "stored"} >= {
                *self._addresses
            }

        self._await(working, "both clients to make progress")

    def _await(self, condition: Callable[[], bool], what: str) -> None:
        """A new error ends the wait, because a program that fails may never meet the condition."""
        known = len(self._feed.all("error"))
        wait_until(lambda: condition() or len(self._feed.all("error")) > known, what, PATIENCE_S, every_s=0.1)

    def _holders(self, method: str, arguments: dict[str, list[Any]]) -> None:
        self._order("holders", method=method, arguments=arguments)

    def _order(self, do: str, **arguments: object) -> int:
        """Returns the time on the clients' host at which the order was complete."""
        done = self._feed.ask(json.dumps({"do": do, **arguments}), "done", PATIENCE_S)
        if done is None:
            raise LabLost(f"after the order `{do}` {arguments}, the workload {self._feed.fate()}")
        return int(done["at_ns"])

    def history(self) -> rules.History:
        return rules.History(seen=rules.observations(list(self._feed.events)), faults=self._faults)

    def close(self) -> None:
        self._feed.close()
        self._commands.close()


def run_once(stage: Stage, log: LogFunction, directory: Path, settings: Settings) -> dict[str, Any]:
    """Plays on a healthy lab, and returns the run's entry of the report. `directory` keeps any evidence."""
    with extra_clients(stage, 2) as clients, closing(ProgramsRun(stage, clients, settings.seed)) as programs:
        try:
            at_end = programs.play(settings, log)
        except LabError as error:
            at_end = [unknown(str(error))]
        history = programs.history()
        reasons = [*rules.violations(history, strict=settings.strict), *at_end]
        verdict = worst(reason.verdict for reason in reasons)
        if verdict is not RunVerdict.VALID:
            collect(stage, None, directory, log)
            (directory / "history.json").write_text(json.dumps(asdict(history)))
            mounts = [*(client.mount_point for client in clients), stage.share.mount_point]
            with suppress(LabError):
                (directory / "locks.txt").write_bytes(stage.exec(stage.client, ["sh", "-c", LOCKS, "", *mounts]).stdout)
    return {
        "verdict": verdict,
        "seed": settings.seed,
        "seen": rules.summary(history),
        "figures": rules.figures(history),
        "reasons": [reason.what for reason in reasons],
        "marks": [
            {"kind": "fault" if each.is_crash else "command", "what": each.title}
            | {"at_ms": (each.from_ns - history.faults[0].from_ns) // 1_000_000}
            for each in history.faults
        ],
    }


def play(
    stage: Stage, log: LogFunction, out_dir: Path, settings: Settings, runs: int = 1
) -> tuple[DrillExit, dict[str, Any]]:
    """Each run has the next seed. The report is also in `out_dir`/latest, after each run."""
    report: dict[str, Any] = {"drill": NAME, "commit": commit(), "runs": []}
    latest = out_dir / "latest"
    latest.mkdir(parents=True, exist_ok=True)
    for index in range(runs):
        stage.heal(log)
        entry = run_once(stage, log, latest / f"run-{index + 1}", replace(settings, seed=settings.seed + index))
        for line in (*entry["reasons"][:20], f"{entry['verdict']}: {entry['seen']}"):
            log(line)
        report["runs"].append(entry)
        (latest / "report.json").write_text(json.dumps(report, indent=1) + "\n")
    return DrillExit[worst(entry["verdict"] for entry in report["runs"]).name], report
