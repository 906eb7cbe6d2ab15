"""`hactl preflight` over all nodes: begins a session on each, tests each device by its plan, and makes the report.

The plan (`fencing/preflight/plan.py`) decides; `carry` brings one act to one node. The report's JSON form is documented
in docs/manual/checks.md.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass, field
from typing import cast

from fencing.preflight.facts import NodeFacts
from fencing.preflight.node_acts import ActReply
from fencing.preflight.plan import PreflightOptions, run_preflight
from fencing.preflight.promises import Finding, Verdict, named, worst
from fencing.preflight.shared_device import ActResult, NodeAct, SharedDevice
from fs.shared.decode import structure
from hactl.errors import HaError, RequestRefused
from hactl.protocol.codec import convert
from hactl.storage_checks.results import PreflightResult

ACT_S = 40.0
ACTS_S = {"read": 90.0, "flood-end": 120.0, "check": 90.0, "begin": 60.0, "end": 60.0, "leave": 90.0}
"""How long an answer may take: a SCSI command on a dying path takes half a minute, and a node may be busy."""

Carry = Callable[[str, str, str, Mapping[str, str], float], Mapping[str, object]]
"""(node, act, wwid, args, timeout in seconds) -> the result. RequestRefused: it failed there; HaError: no answer."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PathReport:
    node: str
    path: str
    disk: str
    via: str
    state: str
    mb_per_s: float | None


@dataclass(frozen=True, slots=True, kw_only=True)
class DeviceReport:
    """`PreflightResult` explains `risk` and `untested`. `left` lists what the test could not undo."""

    device: str
    wwid: str
    verdict: Verdict
    risk: str
    untested: str
    paths: Sequence[PathReport]
    promises: Sequence[Finding]
    left: Sequence[str]

    def to_json(self) -> dict[str, object]:
        promises = [
            {"promise": finding.promise.value, "says": finding.promise.text.promise}
            | {"verdict": finding.verdict, "found": finding.found, "means": finding.means, "to_do": finding.to_do}
            for finding in self.promises
        ]
        return asdict(self) | {"promises": promises}


@dataclass(slots=True)
class PreflightRun:
    """One preflight: `devices` by WWID -> how the administrator named it, `nodes` and `silent` of the cluster."""

    carry: Carry
    tag: int
    numbers: Mapping[str, int]
    options: PreflightOptions
    say: Callable[[str], None]
    sleep: Callable[[float], None]
    now_s: Callable[[], float]
    silent: dict[str, str] = field(default_factory=dict)
    _begun: list[str] = field(default_factory=list)

    def all(self, devices: Mapping[str, str], nodes: Sequence[str]) -> list[DeviceReport]:
        """A report on every device in turn. The sessions are ended whatever happens, which takes back what they did."""
        try:
            facts = self._begin(devices, nodes)
            return [self._one(wwid, device, facts) for wwid, device in devices.items()]
        finally:
            for answer in self.run([NodeAct(node=node, wwid="", act="end", args={}) for node in self._begun]):
                if answer.error:
                    self.say(f"a session did not end properly: {answer.error}")

    def _begin(self, devices: Mapping[str, str], nodes: Sequence[str]) -> dict[str, NodeFacts]:
        facts: dict[str, NodeFacts] = {}
        answers = self.run([NodeAct(node=node, wwid="", act="begin", args={}) for node in nodes])
        self._begun = [node for node, answer in zip(nodes, answers, strict=True) if not answer.error]
        self.silent |= {node: answer.error for node, answer in zip(nodes, answers, strict=True) if answer.error}
        wanted = {"wwids": " ".join(devices)}
        answers = self.run([NodeAct(node=node, wwid="", act="facts", args=wanted) for node in self._begun])
        for node, answer in zip(self._begun, answers, strict=True):
            if answer.error:
                self.silent[node] = answer.error
                continue
            try:
                facts[node] = structure(NodeFacts, answer.result)
            except ValueError as wrong:
                self.silent[node] = f"its reply cannot be parsed ({wrong})"
        return facts

    def _one(self, wwid: str, device: str, facts: Mapping[str, NodeFacts]) -> DeviceReport:
        self.say(f"{device} ({wwid}) on {', '.join(facts) or 'no node'}")
        shared = SharedDevice(wwid, facts, tag=self.tag, numbers=self.numbers, cluster=self)
        findings = run_preflight(shared, facts, self.silent, self.options)
        return DeviceReport(
            device=device,
            wwid=wwid,
            verdict=worst(findings),
            risk=named(findings, Verdict.BROKEN),
            untested=named(findings, Verdict.NOT_TESTED),
            paths=_paths(wwid, facts, shared.speeds),
            promises=findings,
            left=shared.left,
        )

    def keep_result(self, report: DeviceReport, nodes: Sequence[str], *, by: str, unix_s: int) -> None:
        """Stores the result on every node, so that `volume add` finds it wherever it is run."""
        wwid, result = report.wwid, convert(PreflightResult, report, unix_s=str(unix_s), by=by)
        answers = self.run([NodeAct(node=node, wwid=wwid, act="keep-result", args=asdict(result)) for node in nodes])
        for node, answer in zip(nodes, answers, strict=True):
            if answer.error:
                self.say(f"{node} did not store the result: {answer.error}")
        for old in sorted({str(answer.result["risk"]) for answer in answers if not answer.error} - {report.risk}):
            self.say(f"{report.device}: an earlier preflight found a failure that this one did not test for: {old}")

    def run(self, acts: Sequence[NodeAct]) -> list[ActResult]:
        """Acts of different nodes at the same time."""
        if len(acts) == 1:
            return [self._carry(acts[0])]  # in this thread, so that Ctrl-C ends it at once
        with ThreadPoolExecutor(max(1, len({act.node for act in acts}))) as pool:
            return list(pool.map(self._carry, acts))

    def _carry(self, act: NodeAct) -> ActResult:
        try:
            reply = self.carry(act.node, act.act, act.wwid, act.args, ACTS_S.get(act.act, ACT_S))
            return ActResult(result=cast(ActReply, reply))
        except RequestRefused as refused:
            return ActResult(error=str(refused))
        except HaError as lost:
            return ActResult(error=f"{act.node}: {lost}", silent=True)


def _paths(wwid: str, facts: Mapping[str, NodeFacts], speeds: Mapping[str, float]) -> list[PathReport]:
    return [
        PathReport(
            node=node,
            path=path.name,
            disk=each.devices[wwid].head,
            via=path.via,
            state=path.state,
            mb_per_s=round(speeds[f"{node} {path.name}"] / 1e6, 1) if f"{node} {path.name}" in speeds else None,
        )
        for node, each in facts.items()
        if wwid in each.devices
        for path in each.devices[wwid].paths
    ]
