"""Turns symptoms into problems: each once, with the names of its disks and with its next step. Pure."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from hactl.api.status.problems.mirror import IN_ORDER
from hactl.protocol.problems import Problem
from hactl.protocol.problems import catalogue as kinds
from hactl.protocol.problems.catalogue import Symptom
from hactl.protocol.status import ClusterStatus, VolumeStatus

_COMMAND_OR_WWID = re.compile(r"`[^`]*`|\b(?:naa|eui|uuid)\.[0-9a-f-]+")
_OF_AN_ABSENT_NODE = (kinds.NODE_UNREACHABLE, kinds.NODE_JOINING, kinds.DAEMON_DOWN, kinds.DISK_UNUSABLE)


@dataclass(frozen=True, slots=True, kw_only=True)
class Summary:
    state: ClusterStatus
    names: Mapping[str, str]
    """The host and the device of each disk, by WWID."""
    excused: Collection[str] = ()
    """The nodes that were drained, or that are rebooting or shutting down in an orderly way."""
    moving: Collection[str] = ()
    """The volumes with a pending start, stop or planned move."""

    def problems(self, symptoms: Iterable[Symptom], own: Iterable[Symptom]) -> Iterator[Problem]:
        """Only this node knows of the `own` symptoms."""
        by_volume: dict[str, list[Symptom]] = {"": []}
        for symptom in filter(lambda symptom: symptom.shown, symptoms):
            by_volume.setdefault(symptom.volume, []).append(symptom)
        yield from (self._problem(symptom, nodes) for symptom, nodes in _grouped(by_volume.pop("")))
        for symptom in filter(lambda symptom: symptom.shown, own):
            yield replace(self._problem(symptom, (self.state.me,)), local=True)
        volumes = {volume.name: volume for volume in self.state.volumes}
        for name, found in by_volume.items():
            for symptom, nodes in _merged(volumes.get(name), found):
                yield self._problem(symptom, nodes, volumes.get(name))

    def _problem(self, symptom: Symptom, nodes: tuple[str, ...], volume: VolumeStatus | None = None) -> Problem:
        kind, text = symptom.kind, symptom.text
        return Problem(
            code=kind.code,
            severity=kind.severity,
            volume=symptom.volume or None,
            nodes=nodes,
            text=self._named(f"{', '.join(nodes)}: {text}" if symptom.volume and nodes else text),
            step=self._named(symptom.step or self._step(symptom, nodes, volume)),
            runbook=kind.runbook,
            since_unix_s=symptom.since_unix_s,
            fails_check=not kind.advisory,
            planned=kind.planned or self._is_planned(symptom, nodes, volume),
        )

    def _named(self, text: str) -> str:
        """A WWID in a command stays, because the command may run on another node."""
        return _COMMAND_OR_WWID.sub(lambda found: self.names.get(found[0], found[0]), text)

    def _step(self, symptom: Symptom, nodes: Sequence[str], volume: VolumeStatus | None) -> str:
        state, kind = self.state, symptom.kind
        lost = [node.name for node in state.nodes if not node.reachable]
        if volume and state.quorum and state.leader:
            lost = [name for name in lost if kind.needs_nodes and _uses(volume, name)]
        elif not volume and kind not in (kinds.NO_QUORUM, kinds.NO_LEADER):
            lost = []
        if lost and not kind.advisory:
            return f"bring {' and '.join(lost)} back"
        return kind.step.format(volume=symptom.volume, node=next(iter(nodes), (volume and volume.server) or state.me))

    def _is_planned(self, symptom: Symptom, nodes: Sequence[str], volume: VolumeStatus | None) -> bool:
        if symptom.host in self.excused:
            return True
        if volume is None:
            return symptom.kind in _OF_AN_ABSENT_NODE and bool(nodes) and set(nodes) <= set(self.excused)
        if symptom.kind is kinds.VOLUME_MOVING:
            return volume.name in self.moving
        if symptom.kind is kinds.NO_BACKUP_NODE:
            nodes = [*filter(volume.is_meant_for, {row.name for row in self.state.nodes} - {volume.server or ""})]
            nodes = nodes or [host for host in volume.hosts.values() if host in self.excused]  # It sees no disk yet.
        elif symptom.kind in (kinds.SINGLE_COPY, kinds.MIRROR_DEGRADED) and not volume.sick_legs:
            nodes = [volume.hosts.get(wwid, "") for wwid, state in volume.mirror.items() if state not in IN_ORDER]
        elif symptom.kind is not kinds.NODE_NOT_READY:
            return False
        return bool(nodes) and set(nodes) <= set(self.excused)


def _uses(volume: VolumeStatus, node: str) -> bool:
    return node in volume.hosts.values() or volume.is_meant_for(node)


def _grouped(symptoms: Iterable[Symptom]) -> list[tuple[Symptom, tuple[str, ...]]]:
    """Returns each symptom once. Those of a volume are shared by all nodes that report the same."""
    groups: dict[object, tuple[Symptom, dict[str, None]]] = {}
    for symptom in symptoms:
        key = symptom.text if symptom.volume else (symptom.text, symptom.node)
        groups.setdefault(key, (symptom, {}))[1][symptom.node] = None
    return [(symptom, tuple(filter(None, nodes))) for symptom, nodes in groups.values()]


def _merged(volume: VolumeStatus | None, symptoms: Sequence[Symptom]) -> list[tuple[Symptom, tuple[str, ...]]]:
    """An outage absorbs its only cause, and a single copy absorbs the lack of a backup node."""
    if volume and volume.awaits_reports:  # The other symptoms and their remedies may follow from the missing reports.
        return _grouped(symptom for symptom in symptoms if symptom.kind is kinds.VOLUME_UNKNOWN)
    remedies: dict[kinds.ProblemKind, list[str]] = {}
    for symptom in symptoms:
        remedies.setdefault(symptom.kind, []).extend([] if symptom.text else [symptom.step])
    groups = _grouped(_without_prefix(symptom) for symptom in symptoms if symptom.text)
    for main, part in ((kinds.VOLUME_DOWN, kinds.NODE_NOT_READY), (kinds.SINGLE_COPY, kinds.NO_BACKUP_NODE)):
        mains, parts = ([group for group in groups if group[0].kind is kind] for kind in (main, part))
        if len(mains) == len(parts) == 1:
            (whole, _), (cause, nodes) = mains[0], parts[0]
            text = f"{whole.text}; {', '.join(nodes)}: {cause.text}" if nodes else f"{cause.text}, and {whole.text}"
            groups[groups.index(mains[0])] = replace(whole, text=text), ()
            groups.remove(parts[0])
    return [(replace(each, step="; ".join(remedies[each.kind]) or each.step), nodes) for each, nodes in groups]


def _without_prefix(symptom: Symptom) -> Symptom:
    """An error message begins with the name of its volume."""
    return replace(symptom, text=symptom.text.removeprefix(f"{symptom.volume}: "))


@dataclass(slots=True)
class Onsets:
    """Remembers when each problem was first seen, for as long as it lasts."""

    _since_unix_s: Mapping[tuple[str, str | None, tuple[str, ...]], int] = field(default_factory=dict)

    def dated(self, problems: Sequence[Problem], now_unix_s: int) -> tuple[Problem, ...]:
        before = self._since_unix_s
        self._since_unix_s = since = {each.identity: before.get(each.identity, now_unix_s) for each in problems}
        return tuple(replace(each, since_unix_s=each.since_unix_s or since[each.identity]) for each in problems)
