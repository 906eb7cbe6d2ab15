"""Records what a simulated cluster decides, in plain words that do not change when a class is renamed.

Nothing is random here: a transcript changes only when a decision or its time does.
"""

from __future__ import annotations

import contextlib
import random
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from fencing.model import Key
from hactl.cluster import messages
from hactl.cluster.messages import Assign
from hactl.volume.state_machine.events import LeaseChanged, StepFailed, VolumeEvent
from hactl.volume.state_machine.machine import Volume
from nodewatch import events as ev
from nodewatch.consensus.stable import Stable
from nodewatch.core.watch import NodeWatch
from nodewatch.ipc.view import View
from nodewatch.liveness.daemon import RELIEF

from .cluster import Cluster, seams
from .disk import SimPort
from .kernel import Kernel
from .process import SimClient
from .world import World

if TYPE_CHECKING:
    from .host import Host

Add = Callable[[str, str, str], None]
"""Notes a decision: node, subject, what was decided."""


class Average(random.Random):
    """Every delay is the average one, every clock exact, and nothing unlikely happens."""

    def random(self) -> float:
        return 0.5

    def choice(self, seq: Sequence[Any]) -> Any:
        return seq[len(seq) // 2]


def _rounded(ms: float | None) -> int:
    """To 10 ms: what is below depends on details of the simulation."""
    return round((ms or 0) / 10) * 10


class Transcript:
    def __init__(self, world: World) -> None:
        self._world = world
        self._since = 0.0
        self.begun = False
        self._rows: list[tuple[int, str, str, str]] = []

    def begin(self) -> None:
        """Times count from now, and what was decided before is left out."""
        self._since, self.begun = self._world.now, True
        self._rows.clear()

    def add(self, node: str, subject: str, decision: str) -> None:
        self._rows.append((_rounded(self._world.now - self._since), node, subject, decision))

    def take(self) -> str:
        """What was decided since the last call."""
        rows, self._rows = self._rows, []
        return "".join(f"{ms:>6}  {node:<3} {subject:<11} {decision}\n" for ms, node, subject, decision in rows)


@contextlib.contextmanager
def recorded_cluster(nodes: int, volumes: int) -> Iterator[tuple[Cluster, Transcript]]:
    world = World(0)
    world.random = Average()
    transcript = Transcript(world)
    add = transcript.add
    with seams(world), contextlib.ExitStack() as stack:
        for target, name, stand_in in (
            (Volume, "step", _volume_step(world, add)),
            (SimClient, "send", _send(add)),
            (SimPort, "_change", _change_of_disk(add)),
            (Kernel, "renew_gate", _renew_gate(add)),
            (Kernel, "close_gate", _close_gate(add)),
        ):
            stack.enter_context(patch.object(target, name, stand_in))
        cluster = Cluster(world, nodes=nodes, volumes=volumes, make_watch=_recorded_watch(transcript))
        yield cluster, transcript
        cluster.checker.nothing_unhandled()
        cluster.bury()


def _recorded_watch(transcript: Transcript) -> type[NodeWatch]:
    class RecordedWatch(NodeWatch):
        """Compares what it shows before and after each event, and what it writes to its disk."""

        def __init__(self, **rest: Any) -> None:
            super().__init__(**rest)
            self._names = {node.number: node.name for node in rest["config"].nodes}
            self._written: Stable = rest["stored"]
            self._shown: View | None = None

        def step(self, event: ev.Event) -> tuple[ev.Effect, ...]:
            old = (self._shown or self.view(self.state.now_ms)) if transcript.begun else None
            effects = super().step(event)
            written = [text for effect in effects if isinstance(effect, ev.Persist) for text in self._write(effect)]
            if old is not None:
                new = self._shown = self.view(event.now_ms)
                for decision in (*_observed(old, new), *written, *_decided(old, new)):
                    transcript.add(new.me, "cluster", decision)
            return effects

        def _write(self, effect: ev.Persist) -> Iterator[str]:
            old, new = self._written, effect.stable
            self._written = new
            if new.voted_for and (new.term, new.voted_for) != (old.term, old.voted_for):
                yield f"votes for {self._names[new.voted_for]} in term {new.term}"
            for number in sorted({promise[0] for promise in new.promises} - {promise[0] for promise in old.promises}):
                yield f"promises to renew no lease of {self._names[number]}"

    return RecordedWatch


def _observed(old: View, new: View) -> Iterator[str]:
    both = [(name, old.nodes[name], node) for name, node in new.nodes.items() if name in old.nodes]
    overdue = [name for name, before, node in both if node.state == "overdue" != before.state]
    if overdue:
        yield f"finds {', '.join(overdue)} overdue"
    for name, before, node in both:
        if new.role == "leader" and node.daemon == "hung" != before.daemon:
            yield f"finds hactld of {name} hung"


def _decided(old: View, new: View) -> Iterator[str]:
    if new.role == "leader" != old.role:
        yield f"leads term {new.term}"
    if bool(new.lease_left_ms) != bool(old.lease_left_ms):
        yield "has a lease" if new.lease_left_ms else "has no lease any more"
    if new.config.accepted and not old.config.accepted:
        yield f"accepts version {old.config.version + 1} of the configuration"
    if new.config.safe_in_ms is not None and old.config.safe_in_ms is None:
        wait = f"it counts in {_rounded(new.config.safe_in_ms)} ms"
        yield f"version {old.config.version + 1} is accepted by {', '.join(new.config.accepted_by)}: {wait}"
    if new.config.version != old.config.version:
        yield f"uses version {new.config.version} of the configuration: {', '.join(new.nodes)}"
    if new.role != "leader":
        return
    for name, node in new.nodes.items():
        before = old.nodes.get(name, node)
        if node.revoked and not before.revoked:
            yield f"wants to revoke {name}"
        if node.confirmed and not before.confirmed:
            wait = f"its lease ends within {_rounded(node.safe_in_ms)} ms" if node.safe_in_ms else "it has no lease"
            yield f"revoked {name}, as promised by {', '.join(node.promised_by)}: {wait}"
        if before.revoked and not node.revoked:
            yield f"restores {name}"


def _volume_step(world: World, add: Add) -> Any:
    original = Volume.step

    def step(self: Volume, event: VolumeEvent) -> Any:
        new, effects = original(self, event)
        if new.phase is not self.phase:
            host: Host = world.current.host
            cause = ""
            if isinstance(event, StepFailed):
                cause = f" ({event.step} failed: {event.text})"
            elif isinstance(event, LeaseChanged):
                cause = " (has a lease)" if event.held else " (has no lease)"
            add(host.name, self.name, f"{self.phase} -> {new.phase}{cause}")
        return new, effects

    return step


def _send(add: Add) -> Any:
    original, last = SimClient.send, {}

    def send(self: SimClient, to: str, body: dict[str, Any]) -> None:
        if body == RELIEF:
            add(self._process.host.name, "cluster", f"asks {to} to stop serving")
        message = None if body == RELIEF else messages.decode(body)
        if isinstance(message, messages.Update):
            message = message.assign
        if isinstance(message, Assign):
            for volume, assignment in message.volumes.items():
                if last.get(volume) != assignment.order:
                    last[volume] = assignment.order
                    wait = f", to be served in {_rounded(assignment.wait_ms)} ms" if assignment.wait_ms else ""
                    decision = f"assigned to {assignment.node or 'nobody'}{wait} ({assignment.cause})"
                    add(self._process.host.name, volume, decision)
        original(self, to, body)

    return send


def _change_of_disk(add: Add) -> Any:
    original = SimPort._change

    def change(self: SimPort, operation: str, call: Any) -> None:
        unit, host = self._path.unit, self._path.host
        before = unit.state().registrants
        original(self, operation, call)
        if operation == "register" and unit.state().registrants == before:  # This is a readiness check.
            return
        keys = [(Key.parse(each.key), each.holder) for each in unit.state().registrants]
        shown = [f"n{key.node} epoch {key.epoch}{' (holder)' * holder}" for key, holder in keys]
        volume = host.cluster.volumes[list(host.cluster.units.values()).index(unit)]
        add(host.name, f"{volume} disk", f"{operation}: keys {', '.join(shown) or 'none'}")

    return change


def _renew_gate(add: Add) -> Any:
    original = Kernel.renew_gate

    def renew_gate(self: Kernel, volume: str, until_ms: float) -> None:
        if not self.gate_open(volume):
            add(self.host.name, f"{volume} address", "opened")
        original(self, volume, until_ms)

    return renew_gate


def _close_gate(add: Add) -> Any:
    original = Kernel.close_gate

    def close_gate(self: Kernel, volume: str) -> None:
        if self.gate_open(volume):
            add(self.host.name, f"{volume} address", "closed")
        original(self, volume)

    return close_gate
