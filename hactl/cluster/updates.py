"""Reports and assignments travel as what changed in them. Pure.

Each has a version. An `Update` leads from one version to the next, with the volumes that changed. Who lacks the version
that it starts from asks for the whole. The last update may be the one that is lost, so its version alone is sent again:
a few times after each change, a few times to a node to which something happened, and now and then to each one in turn.

Until every working node has reported, everything is sent whole, and once a second.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from hactl.cluster.messages import Assign, Message, Report, Update, UpdateWanted
from nodewatch.ipc.view import NodeView

AGAIN = (0, 1, 3, 7)
"""In which rounds after a change its version is sent again. Node watch tries each message for five seconds."""
IN_TURN = 10
"""Rounds between two versions that are sent for no reason."""


def _without_known_orders(report: Report, before: Report) -> Report:
    """There may be an order for each of many volumes and disks, so an update has only those that changed."""
    known = before.directives
    return replace(report, directives={key: each for key, each in report.directives.items() if known.get(key) != each})


def _update(before: str, after: str, part: Report | Assign, gone: tuple[str, ...] = ()) -> Update:
    update = Update(of=type(part).__name__, before=before, after=after, gone=gone)
    return replace(update, report=part) if isinstance(part, Report) else replace(update, assign=part)


@dataclass(slots=True, kw_only=True)
class Updates:
    me: str
    boot: str
    """Of this process: no other one uses its versions."""
    send: Callable[[str, Message], None]
    nodes: Callable[[], Mapping[str, NodeView]]
    behind: set[str] = field(default_factory=set)
    """Nodes that are known to have a newer report than the one that this node has."""
    _own: dict[str, tuple[str, Report | Assign]] = field(default_factory=dict)
    """By kind, with its version."""
    _theirs: dict[tuple[str, str], tuple[str, Report | Assign]] = field(default_factory=dict)
    """By sender and kind."""
    _readers: dict[str, str] = field(default_factory=dict)
    """The nodes that have reported, with their `boot`."""
    _count: int = 0
    _round: int = 0
    _seen: dict[str, tuple[object, int]] = field(default_factory=dict)
    """By node: its condition and this node's versions, and since which round they are so."""

    def _others(self) -> dict[str, NodeView]:
        working = ((name, node) for name, node in self.nodes().items() if (node.state, node.daemon) == ("alive", "ok"))
        return {name: node for name, node in working if name != self.me}

    def publish(self, whole: Report | Assign) -> None:
        """To all others, if it changed."""
        kind = type(whole).__name__
        version, before = self._own.get(kind, ("", None))
        if whole == before:
            return
        self._count += 1
        following = f"{self.boot}.{self._count}"
        self._own[kind] = following, whole
        if self._others().keys() - self._readers.keys():
            self.send("*", whole)
            return
        known: Mapping[str, object] = {} if before is None else before.volumes
        changed: Any = {name: each for name, each in whole.volumes.items() if known.get(name) != each}
        gone = tuple(name for name in known if name not in whole.volumes)
        if isinstance(whole, Report) and isinstance(before, Report):
            whole = _without_known_orders(whole, before)
        self.send("*", _update(version, following, replace(whole, volumes=changed), gone))

    def step_down(self) -> None:
        self._own.pop(Assign.__name__, None)

    def repeat(self) -> None:
        """One round, once a second."""
        self._round += 1
        others, before, self._seen = self._others(), self._seen, {}
        if others.keys() - self._readers.keys():
            for _, whole in self._own.values():
                self.send("*", whole)
            return
        for place, (name, node) in enumerate(others.items()):
            now = self._count, self._readers[name], node.generation, [link.hears_us for link in node.links]
            since = before[name][1] if name in before and before[name][0] == now else self._round
            self._seen[name] = now, since
            if self._round - since in AGAIN or self._round % (IN_TURN * len(others)) == IN_TURN * place:
                for kind, (version, _) in self._own.items():
                    self.send(name, Update(of=kind, before=version, after=version))

    def take(self, sender: str, message: Message) -> Message | None:
        """An update gives the whole, also when nothing changed; any other message itself. None: it is dealt with."""
        found: Message | None = message
        if isinstance(message, UpdateWanted):
            if message.of in self._own:
                self.send(sender, _update("", *self._own[message.of]))
            return None
        if isinstance(message, Update):
            found = self._apply(sender, message)
        if isinstance(found, Report):
            self.behind.discard(sender)
            self._readers[sender] = found.boot
        return found

    def _apply(self, sender: str, update: Update) -> Report | Assign | None:
        version, known = self._theirs.get((sender, update.of), ("", None)) if update.before else ("", None)
        if version != update.before:
            if update.of == Report.__name__:
                self.behind.add(sender)
            self.send(sender, UpdateWanted(of=update.of))
            return None
        part = update.report or update.assign
        if part is None or type(part).__name__ != update.of:
            return known
        volumes: Any = {**(known.volumes if known is not None else {}), **part.volumes}
        for name in update.gone:
            volumes.pop(name, None)
        whole = replace(part, volumes=volumes)
        if isinstance(whole, Report) and isinstance(known, Report):
            whole = replace(whole, directives=known.directives | whole.directives)
        self._theirs[sender, update.of] = update.after, whole
        return whole
