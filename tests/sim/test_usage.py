"""The history of the load and the warnings about quotas, on a whole simulated cluster."""

import json
from types import SimpleNamespace

import pytest

from fs.model import SpaceUse
from hactl.errors import RequestRefused
from hactl.notify import courier
from hactl.usage import quotas, week
from hactl.usage.requests import GetLoad, GetPastLoad, SetUserQuota, StoreLoad
from tests.hactl.usage.examples import MIB, reading

from .kernel import SimVolumeService
from .scenario import scenario
from .test_notifications import SET

ADDRESS = "10.0.0.1"


@pytest.fixture
def cluster(monkeypatch, tmp_path):
    """One client writes 1 MiB in one request each second."""
    with scenario() as cluster:

        def traffic(service):
            now_s = int(cluster.world.now / 1000)
            entries, segments = [("/t/home", ADDRESS, 0, 0, now_s * MIB)], {ADDRESS: (700 * now_s, now_s)}
            return reading(now_s, entries, segments, names={ADDRESS: "writer"})

        monkeypatch.setattr(SimVolumeService, "traffic", traffic)
        monkeypatch.setattr(week, "path_of", lambda _, uuid: tmp_path / cluster.world.current.host.name / uuid)
        monkeypatch.setattr(week, "remove_outdated", lambda *_: None)
        yield cluster


def past(cluster, host):
    now_s = int(host.wall_ms() / 1000)
    return cluster.call(host, GetPastLoad(volume="v1", start_unix_s=now_s - 3600, end_unix_s=now_s, limit=8))


def test_any_node_has_the_load_and_its_history_although_the_primary_died_and_it_was_away(cluster):
    primary, (one, late) = cluster.serve()
    present = cluster.call(late, GetLoad(volume="v1", interval_s=2, limit=8))
    assert [(each.name, each.write_bytes_per_s, each.requests_per_s) for each in present.clients] == [
        ("writer", MIB, 1)
    ]
    assert past(cluster, late).total is None
    late.crash()
    cluster.run(65_000)
    late.boot()
    cluster.until(lambda: cluster.is_ready(late))
    primary.crash()
    cluster.until(lambda: cluster.server("v1") in (one, late))
    before = past(cluster, late)
    assert before.total.measured_s >= 40
    assert [(each.name, each.write_bytes_per_s) for each in before.clients + before.exports] == [
        ("writer", MIB),
        ("/home", MIB),
    ]
    cluster.run(45_000)
    after = past(cluster, late)
    assert after.total.measured_s >= before.total.measured_s + 20 and len(after.failovers_unix_s) == 1
    assert cluster.server("v1").daemon.node.volumes.seen["v1"].shares.traffic["/home"][1] >= 20 * MIB
    with pytest.raises(RequestRefused, match="not understood"):
        cluster.call(late, StoreLoad(node=one.name, tallies={"a": {"unix_s": -1}}))


def test_an_export_and_two_users_at_their_limits_each_cause_one_message(cluster, monkeypatch):
    titles, exports, users, full = [], {}, {}, SpaceUse(used_bytes=MIB, limit_bytes=MIB)

    async def deliver(channel, settings, notice):
        titles.append(json.loads(notice)["title"])
        return courier.Delivery(accepted=True)

    monkeypatch.setattr(courier, "deliver", deliver)
    monkeypatch.setattr(quotas, "_read", lambda *_: (dict(exports), dict(users)))
    monkeypatch.setattr(quotas, "IDLE_LOOK_S", 10)
    monkeypatch.setattr(quotas.pwd, "getpwuid", {1500: SimpleNamespace(pw_name="alice")}.__getitem__)
    monkeypatch.setattr(SimVolumeService, "apply_quotas", lambda _: True, raising=False)
    cluster.relabel(cluster.unit, mount_options=("usrquota", "prjquota"))
    _, (other, _) = cluster.serve()
    cluster.call(other, SET)
    for uses, key in ((exports, "/home"), (users, 1500), (users, 1501)):
        uses[key] = full
        cluster.run(85_000)
    assert [title.partition("the ")[2].partition(" has reached")[0] for title in titles] == [
        "export /home",
        "user alice (1500)",
        "user 1501",
    ]
    with pytest.raises(RequestRefused, match="out of range"):
        cluster.call(other, SetUserQuota(volume="v1", uid=0, size_bytes=MIB))
