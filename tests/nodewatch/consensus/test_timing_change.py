"""The timing changes all the time, under simulated faults (M7 of `membership.py`)."""

import os
from dataclasses import asdict, replace

import pytest

from nodewatch.config.timing import LIVE_SETTINGS, BridgeTiming, Timing
from nodewatch.consensus.membership import Change, ChangeRefused
from tests.nodewatch.cluster_sim import Violation, cluster
from tests.nodewatch.consensus.change_sim import ChangingSimulation, run_changes
from tests.sim.conftest import take_shortcuts  # noqa: F401

SEEDS = int(os.environ.get("NODEWATCH_SEEDS", "10"))
TIMINGS = (Timing(), Timing(overdue_ms=5000, lease_ms=6000, heartbeat_ms=300), Timing(overdue_ms=400, heartbeat_ms=100))


def step(config, timing):
    values = {name: asdict(timing)[name] for name in LIVE_SETTINGS}
    return Change(version=config.version + 1, previous=config.digest().hex(), timing=values)


class RetimedSimulation(ChangingSimulation):
    def draw_change(self, config, leader):
        bridged = isinstance(config.timing, BridgeTiming)
        others = [timing for timing in TIMINGS if timing != config.timing]
        return step(config, config.timing.after if bridged else self.random.choice(others))


@pytest.mark.sim
@pytest.mark.parametrize("seed", range(SEEDS))
def test_no_two_nodes_serve_at_once(seed):
    sim = run_changes(RetimedSimulation(seed, hosts=3), storms=8)
    assert sim.changes >= 1


LONG_LEASE = TIMINGS[1]


class ShortenedSimulation(ChangingSimulation):
    """The timing becomes LONG_LEASE, and then the default again."""

    def draw_change(self, config, leader):
        return step(config, LONG_LEASE if config.version < 3 else Timing())


def freeze_an_owner_that_missed_the_bridge():
    sim = ShortenedSimulation(0, hosts=3)
    sim.owner = 3
    owner = sim.hosts[3]
    owner.exact = True
    sim.wishes = [3000.0, 3000.0]
    sim.run_until(25_000)
    owner.make = lambda change: None
    sim.wishes = [sim.now]
    sim.run_until(35_000)
    assert isinstance(sim.newest.timing, BridgeTiming) and owner.cluster.timing == LONG_LEASE
    assert sim.owner == 3 and owner.gate_open()
    owner.paused = True
    sim.run_until(45_000)
    return sim


def test_a_node_on_the_bridge_waits_for_the_long_lease_of_a_node_that_is_not():
    assert freeze_an_owner_that_missed_the_bridge().takeovers == 1


def test_a_bridge_that_has_the_new_values_already_is_caught(monkeypatch):
    monkeypatch.setattr(BridgeTiming, "between", lambda old, new: BridgeTiming(**asdict(new), before=old, after=new))
    monkeypatch.setattr(BridgeTiming, "guard_ms", Timing.guard_ms)
    with pytest.raises(Violation, match="before its gate shuts"):
        freeze_an_owner_that_missed_the_bridge()


@pytest.mark.parametrize("timings", [TIMINGS[:2], TIMINGS[1::-1], TIMINGS[1:]])
def test_the_bridge_assumes_every_lease_that_its_neighbours_take_and_takes_none_that_they_do_not(timings):
    bridge = BridgeTiming.between(*timings)
    for neighbour in timings:
        assert bridge.guard_ms >= neighbour.guard_ms and bridge.lease_ms <= neighbour.lease_ms
        assert bridge.overdue_ms >= neighbour.overdue_ms and bridge.heartbeat_ms <= neighbour.heartbeat_ms
    assert not bridge.can_be_quick and not bridge.quick_saves_ms


def test_no_step_skips_the_bridge_or_turns_off_on_it():
    config = cluster(3)
    bridged = step(config, TIMINGS[1]).applied(config)
    assert isinstance(bridged.timing, BridgeTiming) and step(bridged, TIMINGS[1]).applied(bridged).timing == TIMINGS[1]
    with pytest.raises(ChangeRefused, match="must finish first"):
        step(bridged, TIMINGS[2]).applied(bridged)
    with pytest.raises(ChangeRefused, match="drift_percent cannot change"):
        replace(step(config, TIMINGS[1]), timing={"drift_percent": 1}).applied(config)
