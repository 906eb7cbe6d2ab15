"""When the agent of a revoked node is run, and how long its result counts."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from dataclasses import replace

import pytest

from hactl.background import Background
from hactl.cluster import _fence_agent
from hactl.cluster.levels import Level, Power
from hactl.cluster.members import MemberFacts
from hactl.cluster.node_fencing import BOOT_MS, GONE_MS, RETRY_MS, Fencer
from hactl.config.directives import power_off_of
from hactl.config.orders import ConfirmedOff
from hactl.errors import RequestRefused
from nodewatch.config.options import Agent, Fencing
from nodewatch.ipc.view import NodeView
from tests.hactl.cluster.examples import facts, gone, ordered, view

CONFIG = Fencing(levels=("reservation", "power"), agents=(Agent(node="n1", agent="fence_lab"),), distrust=("v1",))


def lost(**more: object) -> NodeView:
    """A node that a majority revoked."""
    return view(**{"state": "overdue", "generation": 5, "revoked": True, "confirmed": True, "safe_in_ms": 900, **more})


class Rig:
    def __init__(self, loop: asyncio.AbstractEventLoop, monkeypatch: pytest.MonkeyPatch) -> None:
        self.loop = loop
        self.now_ms = 100_000
        self.answer: str | Exception = "off, confirmed"
        self.runs: list[str] = []
        self.fencer = Fencer(
            config=CONFIG,
            reset_after_ms=30_000,
            now_ms=lambda: self.now_ms,
            background=Background(),
            changed=lambda: None,
        )
        monkeypatch.setattr(_fence_agent, "switch", self._switch)

    async def _switch(self, agent: Agent, wanted: str) -> str:
        self.runs.append(agent.node)
        if isinstance(self.answer, Exception):
            raise self.answer
        return self.answer

    def see(self, seen: NodeView, *, demand: bool = True) -> None:
        """A view, then what the placement asks for; the agent runs to its end."""

        async def once() -> None:
            self.fencer.observe({"n1": seen}, self.now_ms)
            if demand:
                self.fencer.switch_off(["n1"])
            for _ in range(5):
                await asyncio.sleep(0)

        self.loop.run_until_complete(once())

    def power(self, *, alive: bool = False) -> Power:
        return self.fencer.proof("n1", alive=alive).power


@pytest.fixture
def rig(monkeypatch: pytest.MonkeyPatch) -> Iterator[Rig]:
    loop = asyncio.new_event_loop()
    yield Rig(loop, monkeypatch)
    loop.close()


def test_no_node_is_switched_off_before_a_majority_revoked_it(rig: Rig) -> None:
    for seen in (lost(revoked=False, confirmed=False), lost(confirmed=False), lost(safe_in_ms=None)):
        rig.see(seen)
    assert rig.runs == []
    rig.see(lost(), demand=False)
    assert rig.runs == [], "and not unless asked for"
    rig.see(lost())
    assert (rig.runs, rig.power()) == (["n1"], Power.OFF)
    rig.see(lost())
    assert rig.runs == ["n1"], "once is enough"


def test_a_node_counts_as_off_until_it_is_restored_or_heard_in_a_new_life(rig: Rig) -> None:
    rig.see(lost())
    rig.see(lost(generation=6), demand=False)
    assert rig.power() is Power.UNTRIED
    rig.see(lost(generation=6))
    assert rig.runs == ["n1", "n1"] and rig.power() is Power.OFF
    rig.see(lost(revoked=False))
    assert rig.power() is Power.UNTRIED


def test_a_node_that_has_power_again_counts_as_booting_for_a_limited_time(rig):
    rig.see(lost())
    assert not rig.fencer.proof("n1", alive=True).booting
    rig.see(lost(generation=6), demand=False)
    assert [rig.fencer.proof("n1", alive=alive).booting for alive in (True, False)] == [True, False]
    rig.now_ms += BOOT_MS
    assert not rig.fencer.proof("n1", alive=True).booting


def test_a_node_that_is_still_heard_was_not_switched_off(rig: Rig) -> None:
    rig.see(lost())
    assert rig.power(alive=True) is Power.RUNNING
    rig.now_ms += GONE_MS
    proof = rig.fencer.proof("n1", alive=True)
    assert proof.power is Power.FAILED and "another host" in proof.text


def test_a_failed_agent_is_run_again_after_a_while(rig: Rig) -> None:
    rig.answer = RuntimeError("no answer in 60 s")
    rig.see(lost())
    assert (rig.power(), rig.fencer.proof("n1", alive=False).tries) == (Power.FAILED, 1)
    rig.now_ms += RETRY_MS - 1
    rig.see(lost())
    assert rig.runs == ["n1"]
    rig.now_ms += 1
    rig.answer = "off, confirmed"
    rig.see(lost())
    assert (rig.runs, rig.power()) == (["n1", "n1"], Power.OFF)


def test_the_watchdogs_time_counts_from_the_earliest_known_end_of_the_lease(rig: Rig) -> None:
    rig.see(lost(safe_in_ms=900), demand=False)
    rig.now_ms += 1000
    rig.see(lost(safe_in_ms=0), demand=False)
    assert rig.fencer.proof("n1", alive=False).reset_in_ms == 29_900
    rig.now_ms += 29_899
    assert rig.fencer.proof("n1", alive=False).stopped_by is None
    rig.now_ms += 1
    assert rig.fencer.proof("n1", alive=False).stopped_by is Level.WATCHDOG
    rig.see(lost(revoked=False), demand=False)
    rig.see(lost(safe_in_ms=900), demand=False)
    assert rig.fencer.proof("n1", alive=False).reset_in_ms == 30_900, "revoked again, another wait"


def test_a_level_that_is_not_configured_or_unknown_is_refused(rig: Rig) -> None:
    rig.fencer.reset_after_ms = None
    for node, level, why in (
        ("n2", "power", "no .*fencing.agent"),
        ("n1", "watchdog", "not in .fencing. levels"),
        ("n1", "prayer", "no level 'prayer'"),
    ):
        with pytest.raises(RequestRefused, match=why):
            rig.fencer.require_level(node, level)
    rig.fencer.require_level("n1", "reservation")


def test_an_agent_that_would_not_work_is_a_problem_before_it_is_needed(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def missing(agent: Agent) -> None:
        raise _fence_agent.PowerUnknown(f"{agent.agent} is not there")

    async def well(agent: Agent) -> None:
        pass

    monkeypatch.setattr(_fence_agent, "check", missing)
    rig.loop.run_until_complete(rig.fencer.check_agents())
    [problem] = rig.fencer.background.problems()
    assert "the fence agent of n1 fails on this node" in problem and "fence_lab is not there" in problem
    monkeypatch.setattr(_fence_agent, "check", well)
    rig.loop.run_until_complete(rig.fencer.check_agents())
    assert rig.fencer.background.problems() == []


def test_the_leader_decides_on_what_was_proved(rig: Rig) -> None:
    rig.see(lost())
    seen = rig.fencer.add_proofs(facts(n1=MemberFacts(alive=False, revoked=True), n2=MemberFacts(alive=True)))
    assert seen.nodes["n1"].proof.stopped_by is Level.POWER
    assert (seen.levels, seen.distrust) == ((Level.RESERVATION, Level.POWER), frozenset({"v1"}))
    assert rig.fencer.status(seen).keys() == {"n1"} and rig.fencer.status(seen)["n1"]["power"] == "confirmed"
    rig.fencer.config = replace(CONFIG, distrust=())
    assert not rig.fencer.add_proofs(seen).distrust


@pytest.mark.parametrize(
    ("term", "changes", "counts"),
    [
        (3, {"last_life": None}, True),
        (3, {"generation": 6}, False),
        (3, {"alive": True}, False),
        (4, {"generation": 0}, True),
        (4, {"safe_in_ms": 1}, False),
        (4, {"last_life": 6}, False),
        (4, {"last_life": None}, False),
    ],
)
def test_an_administrators_word_counts_while_the_node_cannot_have_run_since(rig, term, changes, counts):
    rig.see(lost(), demand=False)
    word = replace(ConfirmedOff(generation=5, life=5).stored("root"), term=3, number=1)
    silent = replace(gone(0), **{"generation": 5, "last_life": 5, **changes})
    seen = rig.fencer.add_proofs(ordered(facts(term=term, n1=silent), {power_off_of(1): word}))
    assert (seen.nodes["n1"].proof.stopped_by is Level.POWER, rig.runs) == (counts, [])
