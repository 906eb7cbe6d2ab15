"""Defects, each of which breaks one rule of the shipped code. The simulation must find every one."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Callable, Iterable, Iterator
from typing import Any
from unittest.mock import patch

from fencing.acquisition import acquire
from fencing.acquisition.ownership import Preempt
from fencing.model import Key
from fs.health.faults import ServiceCheck
from hactl.cluster.placement import decision, effects, revocation, safety
from hactl.cluster.placement.effects import Cause, Give, Release, Revoke, SwitchOff
from hactl.config.directive_store import _DirectiveFile
from hactl.volume.steps.executor import Executor
from hactl.volume.steps.gate import GateKeeper
from nodewatch.config.options import POWER, RESERVATION
from nodewatch.config.timing import Timing
from nodewatch.lease.closures import Closure
from tests.nodewatch.broken_cores import QuickLeaseTooLong, VotesBeforeTheDisk

from .schedule import Fault

COLD_START_WITH_A_NAMESAKE = {
    "nodes": 3,
    "volumes": 1,
    "non_voters": 0,
    "schedule": [
        Fault(3500, "same-name", "n1", 11_000, 1),
        *(Fault(4000, "crash", node, 500, 1) for node in ("n1", "n2", "n3")),
    ],
}
"""Only a node that has forgotten which volume it knew can choose the wrong one. Random schedules rarely do that."""

PRIMARY_RETURNS_BEFORE_A_BACKUP = {
    "nodes": 5,
    "volumes": 1,
    "schedule": [
        Fault(2500, "maintenance", "n1", 14_000, 1),
        Fault(5000, "isolate", "n3", 8000, 1),
        Fault(5500, "crash", "server", 2000, 1),
    ],
}
"""In maintenance mode, the leader wants a node off only when it gives a volume back to its primary."""

Plant = Callable[[], contextlib.AbstractContextManager[dict[str, Any]]]
"""The defect exists in the context, which gives arguments for `run_seed`."""


@contextlib.contextmanager
def lease_too_long() -> Iterator[dict[str, Any]]:
    """R11: by 5 ms."""
    yield {"make_watch": QuickLeaseTooLong, "nodes": 3, "links": 1, "volumes": 1, "timing": Timing(drift_percent=0)}


@contextlib.contextmanager
def vote_not_persisted() -> Iterator[dict[str, Any]]:
    """E1: a vote is sent before it is durable."""
    yield {"make_watch": VotesBeforeTheDisk}


@contextlib.contextmanager
def preempt_not_read_back() -> Iterator[dict[str, Any]]:
    """Every result of PREEMPT AND ABORT, even an unknown one, counts as success, and nothing is read back."""

    class Credulous(acquire.Contest):
        def _try(self, step: Any, state: Any) -> None:
            super()._try(step, state)
            if isinstance(step, Preempt):
                raise _Believed

        def run(self) -> None:
            with contextlib.suppress(_Believed):
                super().run()

    with (
        patch("fencing.acquisition.acquire.Contest", Credulous),
        patch("fencing.acquisition.acquire.must_be_good", lambda handle: None),
    ):
        yield {"often": "blind-takeover"}


class _Believed(Exception):
    pass


@contextlib.contextmanager
def epoch_reused() -> Iterator[dict[str, Any]]:
    """The new epoch is the highest known one, not one more. The label and the record reject it, so nobody is served."""

    def highest(seen: Iterable[int], *, cluster_tag: int, floor: int) -> int:
        return max([floor, *(Key.parse(key).epoch for key in seen)])

    with patch("fencing.acquisition.acquire.next_epoch", highest):
        yield {"nodes": 3, "links": 1, "volumes": 1, "storms": 0, "schedule": []}


@contextlib.contextmanager
def gate_left_open() -> Iterator[dict[str, Any]]:
    """A node that releases a volume does not remove its address."""

    async def shut(self: GateKeeper, volume: str) -> None:
        pass

    with patch.object(GateKeeper, "shut", shut):
        yield {}


@contextlib.contextmanager
def name_trusted() -> Iterator[dict[str, Any]]:
    """A volume is identified by its name alone, even if two disks have it."""
    with patch("hactl.cluster.members.contested", lambda reports: {}):
        yield COLD_START_WITH_A_NAMESAKE


@contextlib.contextmanager
def health_check_blind() -> Iterator[dict[str, Any]]:
    """The check of the service never finds a fault."""

    async def check_service(self: Executor, served: bool, run: object) -> ServiceCheck:
        return ServiceCheck()

    with patch.object(Executor, "check_service", check_service):
        yield {"often": "client-switch-down"}


@contextlib.contextmanager
def gate_never_expires() -> Iterator[dict[str, Any]]:
    """Node watch forgets for how long a gate was closed, so it reopens the gate without a new grace period."""
    with patch.object(Closure, "closed_ms", lambda self, now_ms: 0):
        yield {"often": "outage"}


@contextlib.contextmanager
def node_revoked_for_one_lun() -> Iterator[dict[str, Any]]:
    """The leader revokes a node that has lost the disk of one volume."""
    shipped = revocation._revocations

    def revocations(plan: Any, facts: Any) -> Iterator[Revoke]:
        yield from shipped(plan, facts)
        for assignment in plan.table.values():
            if assignment.cause.endswith("does not reach its storage"):
                yield Revoke(Cause.FAULT, assignment.source)

    with patch.object(revocation, "_revocations", revocations):
        yield {"often": "one-volume", "volumes": 2, "together": True}


@contextlib.contextmanager
def fence_not_loaded() -> Iterator[dict[str, Any]]:
    """A fence lives only in the memory of the hactld processes."""
    shipped = _DirectiveFile._load

    def load(self: _DirectiveFile) -> dict[str, Any]:
        return {subject: order for subject, order in shipped(self).items() if not subject.startswith("fence ")}

    with patch.object(_DirectiveFile, "_load", load):
        yield {"schedule": [Fault(4000, "fence", "n2", math.inf, 1), Fault(8000, "restart-hactlds", "n1", 500, 1)]}


@contextlib.contextmanager
def power_ignores_maintenance() -> Iterator[dict[str, Any]]:
    """The leader's filter lets every power action pass."""
    shipped = effects.permitted

    def permitted(effect: Any, plan: Any, facts: Any) -> bool:
        return isinstance(effect, SwitchOff) or shipped(effect, plan, facts)

    with patch.object(effects, "permitted", permitted), patch.object(safety, "permitted", permitted):
        yield {**PRIMARY_RETURNS_BEFORE_A_BACKUP, "levels": (POWER, RESERVATION)}


@contextlib.contextmanager
def failover_ignores_maintenance() -> Iterator[dict[str, Any]]:
    """The leader's filter lets every effect on a volume pass."""
    shipped = effects.permitted

    def permitted(effect: Any, plan: Any, facts: Any) -> bool:
        return isinstance(effect, Give | Release) or shipped(effect, plan, facts)

    with patch.object(effects, "permitted", permitted), patch.object(decision, "permitted", permitted):
        yield {"often": "two-lost"}


PLANTED: dict[str, Plant] = {
    plant.__name__: plant
    for plant in (
        lease_too_long,
        vote_not_persisted,
        preempt_not_read_back,
        epoch_reused,
        gate_left_open,
        name_trusted,
        health_check_blind,
        gate_never_expires,
        node_revoked_for_one_lun,
        fence_not_loaded,
        power_ignores_maintenance,
        failover_ignores_maintenance,
    )
}
