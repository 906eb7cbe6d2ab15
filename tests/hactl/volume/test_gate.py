"""Gates are open and shut when node watch reports it, not when it was asked to."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from fs.model import GateMessages
from hactl.errors import HaError
from hactl.volume.steps.gate import GateKeeper

MESSAGES = GateMessages(fd=3, renew=b"", close=b"", refuse=b"", admit=b"", attach=b"", stay=b"")


def nodewatch(**gates: str) -> Any:
    """Shows these gates, and takes any request."""
    shown = SimpleNamespace(gates=gates, gates_expired=(), made_ms=0)
    return SimpleNamespace(gate=lambda *_, **messages: None, ungate=lambda volume: None, view=shown)


def test_opening_ends_when_node_watch_reports_the_gate_open() -> None:
    async def play() -> None:
        watch = nodewatch()
        keeper = GateKeeper(watch, wait_s=30.0)
        opening = asyncio.ensure_future(keeper.open("v1", MESSAGES))
        for state in ("closed", "open"):
            await asyncio.sleep(0.001)
            assert not opening.done()
            watch.view.gates["v1"] = state
            keeper.note()
        assert await opening

    asyncio.run(play())


def test_a_gate_that_stays_open_is_an_error() -> None:
    with pytest.raises(HaError, match="gate of v1 as 'open', not ''"):
        asyncio.run(GateKeeper(nodewatch(v1="open"), wait_s=0.001).shut("v1"))


def test_a_gate_left_for_a_volume_whose_disk_is_not_seen_is_shut_and_no_other() -> None:
    shut: list[str] = []
    nodewatch = SimpleNamespace(ungate=shut.append, view=None)
    asyncio.run(GateKeeper(nodewatch, wait_s=1.0).shut_orphans(["v1", "v2"], {"v2": None}))
    assert shut == ["v1"]


@pytest.mark.parametrize(
    ("left_ms", "revoked", "leased"), [(301, False, True), (300, False, False), (0, False, False), (301, True, False)]
)
def test_a_lease_counts_from_when_the_view_was_made(left_ms: int, revoked: bool, leased: bool) -> None:
    """Node watch does not answer."""
    watch = Mock(view=SimpleNamespace(made_ms=1000, lease_left_ms=left_ms, revoked=revoked))
    assert asyncio.run(GateKeeper(watch, wait_s=0.001).leased(lambda: 1300)) is leased


def test_an_expired_gate_concerns_only_the_nfsd_that_ran_behind_it(monkeypatch):
    watch = nodewatch()
    watch.view.gates_expired, watch.view.made_ms = ("v1",), 50_000
    keeper = GateKeeper(watch, wait_s=30.0)
    assert asyncio.run(keeper.open("v1", MESSAGES)) is False
    monkeypatch.setattr("hactl.volume.steps.gate.clock_ms", lambda: 50_000)
    keeper.nfsd_started("v1")
    assert not keeper.expired("v1")
    watch.view.made_ms = 52_500
    assert keeper.expired("v1")


@pytest.mark.parametrize(("now_ms", "admits"), [(1000, True), (25_000, False)])
def test_an_old_view_does_not_show_that_clients_get_through(monkeypatch, now_ms, admits):
    monkeypatch.setattr("hactl.volume.steps.gate.clock_ms", lambda: now_ms)
    assert GateKeeper(nodewatch(v1="open"), wait_s=30.0).admits("v1") is admits
