"""The cluster as its own command line shows it: `hactl ... --json` of any node that answers."""

import json
from collections.abc import Iterable
from typing import Any

from hwlab.checker.history import ClusterStatus, PromisedPhase
from hwlab.errors import LabError, LabLost
from hwlab.machines.protocols import Stage

ANSWER_S = 30.0


def read_status(stage: Stage, hosts: Iterable[str]) -> ClusterStatus:
    """From the first host that answers."""
    table = _ask(stage, hosts, ["hactl", "status", "--json"])
    return parse_status(table, stage.share.volume)


def read_history(stage: Stage, hosts: Iterable[str]) -> list[dict[str, Any]]:
    """All recoveries of the volume that the cluster recorded, newest last."""
    entries = _ask(stage, hosts, ["hactl", "history", "--json"])
    takeovers = [entry for entry in entries if "steps" in entry]  # it has other entries, too
    return [entry for entry in takeovers if entry["volume"] == stage.share.volume]


def read_timing(stage: Stage, hosts: Iterable[str]) -> tuple[PromisedPhase, ...]:
    """How long each phase of a takeover may take with the cluster's timing."""
    rows = _ask(stage, hosts, ["hactl", "timing", "--json"])
    return tuple(
        PromisedPhase(phase=str(row["phase"]), best_ms=float(row["best_ms"]), worst_ms=float(row["worst_ms"]))
        for row in rows
    )


def _ask(stage: Stage, hosts: Iterable[str], argv: list[str]) -> Any:
    problems = []
    for host in hosts:
        try:
            done = stage.exec(host, argv, timeout_s=ANSWER_S)
        except LabError:
            problems.append(f"{host}: no answer")
            continue
        try:
            return json.loads(done.stdout)
        except ValueError:
            problems.append(f"{host}: exit {done.status} {done.stderr.decode(errors='replace').strip()[:200]}")
    raise LabLost(f"no node answered `{' '.join(argv)}`: {'; '.join(problems)}")


def degraded(volume: dict[str, Any]) -> bool:
    """Does its mirror lack a leg or its witness?"""
    return not set(volume.get("mirror", {}).values()) <= {"complete", "witness"}


def _absent(node: dict[str, Any]) -> bool:
    """The state of a revoked node does not show whether it is reachable, but its reasons do."""
    return "unreachable" in node.get("reasons", ()) or node.get("daemon") not in ("ok", "only votes")


def parse_status(table: dict[str, Any], volume: str) -> ClusterStatus:
    """Pick what the drills need out of `hactl status --json`."""
    nodes = table.get("nodes", [])
    mine: dict[str, Any] = next((v for v in table.get("volumes", []) if v.get("name") == volume), {})
    serving = mine.get("state") == "serving"
    return ClusterStatus(
        leader=table.get("leader") or "",
        server=(mine.get("server") or "") if serving else "",
        following=mine.get("next") or "",
        degraded=degraded(mine),
        ready=tuple(node["name"] for node in nodes if node.get("ready")),
        reasons=tuple(f"{node['name']}: {reason}" for node in nodes for reason in node.get("reasons", ())),
        absent=tuple(node["name"] for node in nodes if _absent(node)),
        copying=bool(mine.get("copy")),
        sick=tuple(leg["node"] for leg in mine.get("sick_legs", ()) if leg["device"]),
        present=tuple(node["name"] for node in nodes if not _absent(node)),
        drained=tuple(node["name"] for node in nodes if node.get("drained")),
        revoked=tuple(node["name"] for node in nodes if node.get("state") == "revoked"),
        maintenance=bool(table.get("maintenance")),
        stopped=mine.get("state") == "stopped",
    )
