"""`hactl doctor`: what is wrong with the hosts, before it matters."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass

import click

from fs.shared.decode import DecodeError, structure
from hactl.cli import render
from hactl.cli.client import Exit
from hactl.cli.hosts.blockers import blockers_on
from hactl.cli.options import json_option
from hactl.doctor.reach import (
    LINKS_AT_ONCE,
    FloatingIpRow,
    LinkFacts,
    LinkTest,
    Reach,
    judge_links,
    link_tests,
    moved_volumes,
)
from hactl.doctor.rules import Blockers, HostFacts, HostFinding, Weight, contents, findings, shared_disks, worst_first
from hactl.errors import HaError
from hactl.local_disks.commands import paths
from hactl.local_disks.commands.privacy import privacy_findings
from hactl.local_disks.requests import GetDisks
from hactl.protocol.client import call
from hactl.protocol.status import GetStatus, MemberStatus, NodeStanding, VolumeStatus
from hactl.storage_checks.relay import FACTS_S, HOST_FACTS, MOVE_BLOCKERS, TEST_LINKS, examine_here, trial


@dataclass(frozen=True, slots=True, kw_only=True)
class SharedDiskRow:
    wwid: str
    size_bytes: int
    contents: str
    nodes: Mapping[str, str]
    """The device file on each node that sees the disk."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DoctorReport:
    schema: int = 1
    findings: Sequence[HostFinding]
    disks: Sequence[SharedDiskRow]
    floating_ips: Sequence[FloatingIpRow]
    storage_paths: Sequence[paths.StoragePathRow]


@click.command()
@click.option("--local", is_flag=True, help="Check only this host. This works without a cluster.")
@json_option
def doctor(local: bool, json_wanted: bool) -> None:
    """Check the setup of all nodes and list their shared disks.

    The command checks kernels, programs, networks, timeouts, names and disks, and changes nothing. It sends test
    packets from the link of each floating IP on every node, and between the hosts of local disks. The exit code is 5
    if it reports an error or a warning.

    When to use which check: /usr/share/doc/hactl/manual/checks.md

    Example: hactl doctor --local
    """
    hosts: dict[str, HostFacts] = {}
    silent: dict[str, str] = {}
    volumes: Sequence[VolumeStatus] = ()
    blockers: dict[str, Blockers | str] = {}
    tests: dict[str, list[LinkTest]] = {}
    links: dict[str, dict[str, LinkFacts]] = {}
    moved: set[str] = set()
    storage: paths.PathAnswers = {}
    if local:
        hosts["this host"] = structure(HostFacts, asyncio.run(examine_here(HOST_FACTS, {})))
        blockers["this host"] = structure(Blockers, asyncio.run(examine_here(MOVE_BLOCKERS, {})))
    else:
        state = call(GetStatus())
        volumes = state.volumes
        nodes = [node for node in state.nodes if not node.votes_only]
        with ThreadPoolExecutor(len(nodes)) as pool:
            answers = list(zip(nodes, pool.map(_facts, nodes), strict=True))
            silent = {node.name: answer for node, answer in answers if isinstance(answer, str)}
            hosts = {node.name: answer for node, answer in answers if isinstance(answer, HostFacts)}
            primaries = [name for name in hosts if any(volume.server == name for volume in volumes)]
            blockers.update(zip(primaries, pool.map(blockers_on, primaries), strict=True))
            tests = {name: link_tests(name, hosts, volumes) for name in hosts}
            links.update(zip(tests, pool.map(_links, tests, tests.values()), strict=True))
        if any(tests.values()):
            moved = moved_volumes(volumes, call(GetStatus()).volumes)
        storage = paths.examine_used(hosts if call(GetDisks()) else ())
    floating_ips, of_links = judge_links(tests, links, moved)
    of_storage, storage_paths = (
        [*paths.path_findings(storage), *paths.device_findings(storage), *privacy_findings(volumes)],
        paths.path_rows(storage),
    )
    found = worst_first([*findings(hosts, silent, volumes, blockers), *of_links, *of_storage])
    disks = [
        SharedDiskRow(
            wwid=wwid,
            size_bytes=max(disk.size_bytes for disk in seen.values()),
            contents=contents(seen),
            nodes={name: disk.device for name, disk in seen.items()},
        )
        for wwid, seen in shared_disks(hosts).items()
    ]
    report = DoctorReport(findings=found, disks=disks, floating_ips=floating_ips, storage_paths=storage_paths)
    render.show(report, _text(found, disks, floating_ips, storage_paths, len(hosts)), json_wanted)
    if any(each.weight is not Weight.NOTE for each in found):
        raise SystemExit(int(Exit.DEGRADED))


def _facts(node: MemberStatus) -> HostFacts | str:
    """Why there are none, if there are none."""
    if node.state == NodeStanding.OVERDUE:  # a revoked one may answer
        return "it is unreachable"
    try:
        return structure(HostFacts, trial("", node.name, HOST_FACTS, "", {}, FACTS_S))
    except HaError as failed:
        return str(failed)
    except DecodeError as wrong:
        return f"its report cannot be read ({wrong}); it may run another version of hactl"


def _links(node: str, tests: Sequence[LinkTest]) -> dict[str, LinkFacts]:
    """What the node found for each floating IP."""
    found: dict[str, LinkFacts] = {}
    for batch in (tests[first : first + LINKS_AT_ONCE] for first in range(0, len(tests), LINKS_AT_ONCE)):
        request = {"tests": json.dumps([asdict(test) for test in batch])}
        try:
            found |= structure(dict[str, LinkFacts], trial("", node, TEST_LINKS, "", request, FACTS_S))
        except (HaError, DecodeError) as error:
            failed = LinkFacts(obstacle=f"it sent no test packets ({error})")
            found |= {test.address: failed for test in batch}
    return found


def _text(
    found: list[HostFinding],
    disks: list[SharedDiskRow],
    floating_ips: list[FloatingIpRow],
    storage_paths: list[paths.StoragePathRow],
    hosts: int,
) -> str:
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
    lines += ["", render.table("volume address node result mtu answered_by", floating_ips)] if floating_ips else []
    lines += ["", render.table("node to address result mtu", storage_paths)] if storage_paths else []
    results = [row.result for row in floating_ips] + [row.result for row in storage_paths]
    wrong = sum(each.weight is not Weight.NOTE for each in found)
    end = f"{wrong} {'problem' if wrong == 1 else 'problems'} found" if wrong else "nothing is wrong"
    if unknown := results.count(Reach.UNKNOWN):
        end = f"{end if wrong else 'no problem found'}; the result of {unknown} of the packet tests is unknown"
    return "\n".join([*lines, "", f"{hosts} {'host' if hosts == 1 else 'hosts'} checked: {end}."])
