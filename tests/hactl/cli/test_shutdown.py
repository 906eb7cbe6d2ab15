"""The stop command of hactl-drain.service waits only for what can succeed."""

from types import SimpleNamespace

import pytest

from hactl.cli.hosts import shutdown
from hactl.errors import HaError


class Cluster:
    """Stands in for hactld on n1, and for the clock. A move or release takes 3 s."""

    def __init__(self):
        self.now_s, self.verbs, self.released_s, self.copied_s = 0.0, [], float("inf"), None
        self.me, self.leader = "n1", "n3"
        self.nodes = [SimpleNamespace(name=name, state="alive", standby=False) for name in ("n1", "n2", "n3")]
        self.volume = SimpleNamespace(name="v1", phases={"n1": "serving"}, next="n2", is_served=True, copy=None)
        self.volume.hosts, self.volume.data_on, self.volume.needs = {"a": "n1", "b": "n2", "c": "n3"}, ("n1", "n2"), ()
        self.volumes = [self.volume]

    def monotonic(self):
        return self.now_s

    def sleep(self, seconds):
        self.now_s += seconds

    def call(self, request, timeout_s):
        if request.VERB != "status":
            self.verbs.append(request.VERB)
        if request.VERB == "stop-node" or (request.VERB == "drain" and self.leader and self.volume.next):
            self.released_s = min(self.released_s, self.now_s + 3)
        if self.now_s >= self.released_s and "stuck" not in self.volume.phases.values():
            self.volume.phases = {}
        if self.copied_s is not None:
            self.volume.copy = SimpleNamespace(left_s=self.copied_s - self.now_s)
            self.volume.data_on = self.volume.needs = ("n1",) if self.now_s < self.copied_s else ()
        return self


@pytest.fixture
def cluster(monkeypatch):
    fake = Cluster()
    monkeypatch.setattr(shutdown, "time", fake)
    monkeypatch.setattr(shutdown, "call", fake.call)
    return fake


@pytest.mark.parametrize(("leader", "successor"), [(None, "n2"), ("n3", None)])
def test_only_a_shutdown_releases_a_volume_that_cannot_move(cluster, leader, successor):
    cluster.leader, cluster.volume.next = leader, successor
    shutdown.before_restart(60)
    assert cluster.verbs == ["drain", "resume"] and cluster.volume.phases and cluster.now_s < 3
    shutdown.before_shutdown(60)
    assert not cluster.volume.phases and cluster.now_s < 9


@pytest.mark.parametrize(("copy_s", "verbs", "took_s"), [(20, ["drain", "stop-node"], 23), (900, ["stop-node"], 8)])
def test_a_shutdown_waits_only_for_a_copy_that_ends_in_time(cluster, copy_s, verbs, took_s):
    cluster.copied_s = copy_s
    shutdown.before_shutdown(60)
    assert cluster.verbs == verbs and cluster.now_s == pytest.approx(took_s, abs=1)


@pytest.mark.parametrize(("needs", "standby", "took_s"), [((), False, 0), (("n1",), False, 3), ((), True, 3)])
def test_a_disk_stays_until_another_primary_has_released_its_volume(cluster, needs, standby, took_s):
    cluster.volume.phases, cluster.volume.needs, cluster.nodes[1].standby = {"n2": "serving"}, needs, standby
    shutdown.before_shutdown(60)
    assert cluster.now_s == pytest.approx(took_s, abs=0.5)


def test_a_stuck_volume_is_left_to_the_last_resort(cluster):
    cluster.volume.phases = {"n1": "stuck"}
    with pytest.raises(HaError, match="has not released v1"):
        shutdown.before_shutdown(60)
    assert cluster.now_s < 5
