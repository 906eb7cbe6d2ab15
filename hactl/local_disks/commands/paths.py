"""Has the nodes test the storage paths of local disks, for `hactl doctor` and before a disk is shared."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass

from fs.shared.decode import DecodeError, FromAnyRelease, structure
from hactl.cli.client import Exit, fail
from hactl.cli.options import warn
from hactl.doctor.reach import Reach
from hactl.doctor.rules import HostFinding, Weight
from hactl.errors import HaError
from hactl.local_disks.paths import CLOSE_PORT, OPEN_PORT, TEST_PATHS, PathCheck, PathFinding, PortalFacts, judge_path
from hactl.storage_checks.relay import FACTS_S, trial


@dataclass(frozen=True, slots=True, kw_only=True)
class StoragePathRow:
    node: str
    to: str
    address: str
    result: Reach
    mtu: int | None


@dataclass(frozen=True, slots=True, kw_only=True)
class StorageFacts(FromAnyRelease):
    paths: tuple[PortalFacts, ...]
    devices: dict[str, str]
    """What is wrong with the node's own devices and what to do, by WWID."""


PathAnswers = Mapping[str, StorageFacts | str]
"""The facts of each node, or the reason why it has none."""


def examine_used(nodes: Collection[str]) -> PathAnswers:
    return _examine({node: {} for node in nodes})


def examine_planned(addresses: Mapping[str, str], servers: Collection[str]) -> PathAnswers:
    """Tests the paths from the servers to the address of each node, whether or not it has a target yet."""

    def close(node: str) -> None:
        with suppress(HaError):  # The port also closes automatically.
            trial("", node, CLOSE_PORT, "", addresses, FACTS_S)

    listening, failed = {}, {}
    with ExitStack() as ports:
        for node, address in addresses.items():
            try:
                trial("", node, OPEN_PORT, "", addresses, FACTS_S)
            except HaError as error:
                failed[node] = str(error)
            else:
                ports.callback(close, node)
                listening[node] = address
        tests = {node: {node: address} for node, address in listening.items()}
        tests |= {node: listening for node in sorted(servers) if listening and node not in failed}
        return {**_examine(tests), **failed}


def _examine(tests: Mapping[str, Mapping[str, str]]) -> PathAnswers:
    def ask(node: str) -> StorageFacts | str:
        try:
            return structure(StorageFacts, trial("", node, TEST_PATHS, "", tests[node], FACTS_S))
        except (HaError, DecodeError) as error:
            return str(error)

    with ThreadPoolExecutor(len(tests) or 1) as pool:
        return dict(zip(tests, pool.map(ask, tests), strict=True))


def _judged(answers: PathAnswers) -> Iterator[tuple[str, PortalFacts, PathFinding | None]]:
    for node, facts in answers.items():
        if isinstance(facts, StorageFacts):
            yield from ((node, path, judge_path(node, path)) for path in facts.paths)


def path_rows(answers: PathAnswers) -> list[StoragePathRow]:
    rows = []
    for node, path, finding in _judged(answers):
        if not path.own:
            result = Reach.FAILED if finding and finding.broken else Reach.OK if path.answers_ping else Reach.UNKNOWN
            mtu = min(path.mtu, path.peer_mtu or path.mtu) if result is Reach.OK else None
            rows.append(StoragePathRow(node=node, to=path.node, address=path.address, result=result, mtu=mtu))
    return rows


def path_findings(answers: PathAnswers) -> Iterator[HostFinding]:
    for node, _, finding in _judged(answers):
        if finding:
            weight = Weight.ERROR if finding.broken else Weight.NOTE
            yield HostFinding(check=finding.check, weight=weight, nodes=(node,), says=finding.says, to_do=finding.to_do)
    for node, reason in answers.items():
        if isinstance(reason, str):
            says = f"its storage paths were not tested ({reason})"
            to_do = "run `hactl doctor` when all nodes are running and upgraded"
            yield HostFinding(check=PathCheck.UNKNOWN, weight=Weight.NOTE, nodes=(node,), says=says, to_do=to_do)


def device_findings(answers: PathAnswers) -> Iterator[HostFinding]:
    for node, facts in answers.items():
        for trouble in facts.devices.values() if isinstance(facts, StorageFacts) else ():
            says, _, to_do = trouble.rpartition("; ")
            yield HostFinding(check="storage-device", weight=Weight.ERROR, nodes=(node,), says=says, to_do=to_do)


def require_paths(addresses: Mapping[str, str], servers: Collection[str]) -> None:
    """Ends the command if a server could not use a disk at one of these addresses."""
    found = path_findings(examine_planned(addresses, servers))
    weights = {f"on {finding.nodes[0]}, {finding.says}; {finding.to_do}": finding.weight for finding in found}
    warn(*(text for text, weight in weights.items() if weight is not Weight.ERROR))
    if broken := [text for text, weight in weights.items() if weight is Weight.ERROR]:
        fail("\n  ".join(["the nodes cannot share their disks. Nothing was changed", *broken]), Exit.REFUSED)
