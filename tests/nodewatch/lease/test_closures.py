"""A gate whose clients were cut off for too long stays closed until nfsd has begun a new grace period."""

from __future__ import annotations

from dataclasses import replace

import pytest

from nodewatch import events as ev
from nodewatch.config.timing import FIRST_OPEN_MS, REGRACE_MS, Timing
from nodewatch.consensus.stable import Stable
from nodewatch.core.watch import NodeWatch
from nodewatch.lease.closures import RECOVERY_MS
from tests.nodewatch.cluster_sim import cluster
from tests.sim.conftest import take_shortcuts  # noqa: F401


class Host:
    """The only node of a cluster, which serves v1. It regains its node lease with its first heartbeat."""

    def __init__(self, exact, timing=None):
        self.exact, self.now, self.renewals = exact, 100_000, 0
        config = replace(cluster(1), timing=timing or Timing())
        stored = Stable(generation=1, joined=True)
        self.watch = NodeWatch(
            config=config, me=config.nodes[0], key=bytes(32), stored=stored, now_ms=self.now, exact_gates=exact
        )
        self.run(5000)

    def feed(self, kind, **fields):
        for effect in self.watch.step(kind(now_ms=self.now, **fields)):
            if isinstance(effect, ev.RenewGates):
                self.renewals += 1
                self.feed(ev.GatesRenewed, results=dict.fromkeys(effect.volumes, True))
            elif isinstance(effect, ev.CloseGates):
                self.feed(ev.GatesClosed, results=dict.fromkeys(effect.volumes, True))
            elif isinstance(effect, ev.Persist):
                self.feed(ev.Persisted, stable=effect.stable)

    def run(self, duration_ms, *, hactld=True):
        for _ in range(duration_ms // 10):
            self.now += 10
            if hactld:
                self.feed(ev.DaemonBeat)
            self.feed(ev.Tick)

    def register(self, nfsd_started_ms):
        self.feed(ev.GateGiven, volume="v1", exact=self.exact, nfsd_started_ms=nfsd_started_ms)
        self.run(300)

    def serve(self):
        started_ms = self.now
        self.register(started_ms)
        self.run(5000)
        return started_ms

    def close_for(self, duration_ms):
        self.feed(ev.YieldWanted, yielded=True)
        self.run(duration_ms)
        self.feed(ev.YieldWanted, yielded=False)

    @property
    def view(self):
        return self.watch.view(self.now)

    @property
    def gate(self):
        return self.view.gates["v1"], self.view.gates_expired


OPEN, EXPIRED = ("open", ()), ("closed", ("v1",))


@pytest.fixture(params=[True, False], ids=["exact", "lifetime"])
def host(request):
    return Host(request.param)


def test_a_gate_reopens_after_a_short_closure(host):
    host.serve()
    host.close_for(1200)
    assert host.view.gates_closed_ms == {"v1": 1200}, "the time in which it refused requests counts"
    host.run(300)
    assert host.gate == OPEN
    host.run(RECOVERY_MS)
    assert host.view.gates_closed_ms == {"v1": 0}


@pytest.mark.parametrize("outage", ["node lease", "hung hactld", "frozen host", "ungate"])
def test_after_a_long_closure_only_a_newer_nfsd_opens_the_gate(host, outage):
    started_ms = host.serve()
    if outage == "node lease":
        host.close_for(REGRACE_MS)
    elif outage == "hung hactld":
        host.run(5000, hactld=False)
    elif outage == "frozen host":
        host.now += 25_000
    else:
        host.feed(ev.GateTaken, volume="v1", closed=True)
        host.run(REGRACE_MS)
    renewals = host.renewals
    host.run(1000)
    assert host.view.lease_left_ms
    assert host.view.gates_expired == ("v1",)
    for same_nfsd in (started_ms, 0):
        host.register(same_nfsd)
        assert (host.gate, host.renewals) == (EXPIRED, renewals)
    host.register(host.now - 100)
    assert host.gate == OPEN


@pytest.mark.parametrize("exact", [True, False])
def test_a_freeze_within_a_long_node_lease_expires_the_gate(exact):
    host = Host(exact, Timing(overdue_ms=30_000, lease_ms=60_000, gate_lifetime_s=30, daemon_hang_ms=60_000))
    host.serve()
    renewals = host.renewals
    host.now += 12_000
    host.run(1000)
    assert (host.gate, host.renewals) == (EXPIRED, renewals)


@pytest.mark.parametrize(("open_ms", "outcome"), [(300, EXPIRED), (RECOVERY_MS + 300, OPEN)])
def test_closures_add_up_until_clients_had_time_to_renew_their_leases(host, open_ms, outcome):
    host.serve()
    host.close_for(1200)
    host.run(open_ms)
    assert host.gate == OPEN
    host.close_for(1200)
    host.run(300)
    assert host.gate == outcome


def test_a_gate_that_stays_open_while_hactld_restarts_does_not_expire(host):
    host.serve()
    host.feed(ev.DaemonGone)
    host.run(8000, hactld=False)
    host.run(10)
    host.register(0)
    assert (host.gate, host.view.gates_closed_ms) == (OPEN, {"v1": 0})


@pytest.mark.parametrize(("age_ms", "outcome"), [(None, EXPIRED), (FIRST_OPEN_MS, EXPIRED), (2000, OPEN)])
def test_a_new_node_watch_counts_from_the_start_of_nfsd(host, age_ms, outcome):
    host.register(0 if age_ms is None else host.now - age_ms)
    assert host.gate == outcome
    assert bool(host.renewals) == (outcome == OPEN)
