"""`hactl doctor`: what is wrong with the hosts, before it matters."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import click

from hactl.cli import render
from hactl.cli.client import Exit
from hactl.cli.hosts.blockers import blockers_on
from hactl.cli.options import json_option
from hactl.doctor.rules import Blockers, HostFacts, HostFinding, Weight, contents, findings, shared_disks
from hactl.errors import HaError
from hactl.protocol.client import call
from hactl.protocol.status import GetStatus, MemberStatus, VolumeStatus
from hactl.storage_checks.relay import BLOCKERS_COMMAND, FACTS_COMMAND, FACTS_S, HOST_FACTS, trial
from nodewatch.decode import DecodeError, structure


@dataclass(frozen=True, slots=True, kw_only=True)
class SharedDiskRow:
    wwid: str
    size_bytes: int
    contents: str
    nodes: Mapping[str, str]
    """The device file on each node that sees the disk."""


@click.command()
@click.option("--local", is_flag=True, help="Check only this host. This works without a cluster.")
@json_option
def doctor(local: bool, json_wanted: bool) -> None:
    """Check the setup of all nodes and list their shared disks.

    The command checks kernels, programs, networks, timeouts, names and disks, and changes nothing. The exit code is 5
    if it reports an error or a warning.

    When to use which check: /usr/share/doc/hactl/manual/checks.md

    Example: hactl doctor --local
    """
    hosts: dict[str, HostFacts] = {}
    silent: dict[str, str] = {}
    volumes: Sequence[VolumeStatus] = ()
    blockers: dict[str, Blockers | str] = {}
    if local:
        done = subprocess.run(FACTS_COMMAND, capture_output=True, check=True, timeout=FACTS_S)
        hosts["this host"] = structure(HostFacts, json.loads(done.stdout))
        done = subprocess.run(BLOCKERS_COMMAND, capture_output=True, check=True, timeout=FACTS_S)
        blockers["this host"] = structure(Blockers, json.loads(done.stdout))
    else:
        state = call(GetStatus())
        volumes = state.volumes
        nodes = [node for node in state.nodes if not node.votes_only]
        with ThreadPoolExecutor(len(nodes)) as pool:
            for node, answer in zip(nodes, pool.map(_facts, nodes), strict=True):
                if isinstance(answer, str):
                    silent[node.name] = answer
                else:
                    hosts[node.name] = answer
            primaries = [name for name in hosts if any(volume.server == name for volume in volumes)]
            blockers.update(zip(primaries, pool.map(blockers_on, primaries), strict=True))
    found = findings(hosts, silent, volumes, blockers)
    disks = [
        SharedDiskRow(
            wwid=wwid,
            size_bytes=max(disk.size_bytes for disk in seen.values()),
            contents=contents(seen),
            nodes={name: disk.device for name, disk in seen.items()},
        )
        for wwid, seen in shared_disks(hosts).items()
    ]
    report = {"schema": 1, "findings": found, "disks": disks}
    render.show(report, _text(found, disks, len(hosts)), json_wanted)
    if any(each.weight is not Weight.NOTE for each in found):
        raise SystemExit(int(Exit.DEGRADED))


def _facts(node: MemberStatus) -> HostFacts | str:
    """Why there are none, if there are none."""
    if node.state == "overdue":  # a revoked one may answer
        return "it is unreachable"
    try:
        return structure(HostFacts, trial("", node.name, HOST_FACTS, "", {}, FACTS_S))
    except HaError as failed:
        return str(failed)
    except DecodeError as wrong:
        return f"its report cannot be read ({wrong}); it may run another version of hactl"


def _text(found: list[HostFinding], disks: list[SharedDiskRow], hosts: int) -> str:
    lines: list[str] = []
    for each in found:
        lines += [f"{each.weight.upper():<8} {', '.join(each.nodes)}: {each.says}", f"         Do: {each.to_do}"]
    rows = [
        {
            "wwid": disk.wwid,
            "contents": disk.contents or "empty",
            "gib": f"{disk.size_bytes / 2**30:.1f}",
            "seen_by": " ".join(disk.nodes),
        }
        for disk in disks
    ]
    lines += ["", render.table("wwid gib contents seen_by", rows)] if rows else []
    wrong = sum(each.weight is not Weight.NOTE for each in found)
    end = f"{wrong} {'problem' if wrong == 1 else 'problems'} found" if wrong else "nothing is wrong"
    return "\n".join([*lines, "", f"{hosts} {'host' if hosts == 1 else 'hosts'} checked: {end}."])
