"""What `hactl status` shows, and how it looks."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from hactl.api import metrics
from hactl.cli import render
from hactl.cluster import placement
from hactl.cluster.history.counts import cause_of
from hactl.cluster.members import SAME_NAME
from hactl.cluster.messages import ClientCounts, OrderNumber
from hactl.cluster.placement import PlacementPlan
from hactl.config.orders import Orders
from hactl.protocol.codec import encode
from hactl.protocol.status import ClusterStatus
from tests.hactl.api import examples
from tests.hactl.api.examples import node_metrics, reported, takeover, typed_status, wrong
from tests.hactl.cluster.examples import SERVED, facts, gone, node, view, volume

FIRST_ORDER = OrderNumber(term=3, number=1)


def samples_of(metric):
    return [(sample.labels, sample.value) for sample in metric.samples]


def test_a_healthy_cluster_has_nothing_wrong_and_a_next_node() -> None:
    state = typed_status(**SERVED)
    (one,) = state.volumes
    assert (one.state, one.server, one.next, one.problems) == ("serving", "n1", "n2", ())
    assert all(each.ready for each in state.nodes)
    assert "Nothing is wrong." in render.status(state)


def test_the_age_of_a_volumes_newest_snapshot_is_shown_and_measured() -> None:
    made = SERVED | {"n1": node(volume("serving", snapshot_unix_s=1))}
    assert [typed_status(**each).volumes[0].snapshot_age_s for each in (SERVED, made)] == [None, 99]

    def measured(state: ClusterStatus) -> list[Any]:
        answer = node_metrics(state)
        (age,) = (each for each in metrics.families(answer) if each.name == "hactl_volume_snapshot_age_seconds")
        return samples_of(age)

    assert [measured(typed_status(**each)) for each in (SERVED, made)] == [[], [({"volume": "v1"}, 99)]]


def test_the_primarys_expected_replay_is_a_metric() -> None:
    answer = node_metrics(typed_status(**SERVED | {"n1": node(volume("serving", replay_ms=250))}))
    (replay,) = (each for each in metrics.families(answer) if each.name == "hactl_volume_replay_seconds")
    assert samples_of(replay) == [({"volume": "v1"}, 0.25)]


def test_a_node_that_could_not_take_over_is_not_ready_and_says_why() -> None:
    state = typed_status(n1=SERVED["n1"], n2=node(volume(ready=False, why="no PR OUT")), n3=gone())
    ready = {each.name: each.ready for each in state.nodes}
    assert ready == {"n1": True, "n2": False, "n3": False}
    text = render.status(state)
    assert "volume v1: n2: no PR OUT" in text and text.count("no PR OUT") == 1
    assert "node n3: unreachable" in text
    assert "volume v1: no other node could take it now" in text


def test_a_fault_of_the_service_is_in_the_status_and_in_the_metrics() -> None:
    cut_off = volume("waiting", fault="network", why="interface eth1 is down")
    state = typed_status(**SERVED | {"n1": node(cut_off)})
    assert (state.volumes[0].state, state.volumes[0].fault) == ("suspended", "network")
    assert wrong(state) == ["volume v1: n1: interface eth1 is down"]
    disks = {"v1": {"paths": (1, 0), "usage": None, "repairs": {"nfsd": 2}}}
    answer = node_metrics(state, disks)
    samples = {family.name: samples_of(family) for family in metrics.families(answer)}
    assert samples["hactl_volume_fault"] == [({"volume": "v1", "cause": "network"}, 1)]
    assert samples["hactl_volume_repairs"] == [({"node": state.me, "volume": "v1", "cause": "nfsd"}, 2)]


def test_a_volume_that_no_node_serves_is_a_problem_even_if_all_nodes_are_ready() -> None:
    assert wrong(typed_status(n1=node(), n2=node(), n3=node())) == ["volume v1: no node serves it"]


def test_a_node_whose_node_watch_is_silent_does_not_call_a_volume_healthy() -> None:
    assert "volume v1: its state is unknown" in wrong(typed_status(view_is_current=False, **SERVED))[-1]


def test_a_primary_that_receives_no_heartbeats_is_not_called_healthy(monkeypatch):
    monkeypatch.setattr(examples, "ME", replace(examples.ME, links=view(False).links))
    assert "volume v1: its state may be outdated" in wrong(typed_status(**SERVED))[-1]


def test_without_a_leader_each_started_volume_is_named():
    assert wrong(typed_status(leader=None, **SERVED))[-1] == "volume v1: it cannot fail over until a leader is elected"


def test_a_started_volume_that_no_node_reports_is_down():
    state = typed_status(missing={"v2": "uuid-2"}, **SERVED)
    assert encode(state.missing_volumes) == [{"name": "v2", "uuid": "uuid-2"}]
    assert [line.partition(":")[0] for line in wrong(state)] == ["volume v2"]
    answer = node_metrics(state)
    (down,) = (family for family in metrics.families(answer) if family.name == "hactl_volume_down")
    assert samples_of(down) == [({"volume": "v1"}, 0), ({"volume": "v2"}, 1)]


def test_removing_a_volume_is_not_advised_while_reports_are_missing():
    for n3, advised in ((node(), True), (replace(node(), report=None), False)):
        problem = typed_status(missing={"v2": "uuid-2"}, **{**SERVED, "n3": n3}).problems[0]
        assert problem.startswith("volume v2: ") and ("volume remove" in problem) is advised


def test_a_failover_is_incomplete_until_the_new_primary_has_counted_its_clients() -> None:
    assert "is not complete" in wrong(typed_status(**SERVED | {"n1": node(volume("reclaiming"))}))[0]
    assert wrong(typed_status(**SERVED | {"n1": node(volume("reclaiming", nfs=ClientCounts()))})) == []


def test_a_handover_counts_as_a_failure_in_the_metrics() -> None:
    seen = facts(**SERVED | {"n1": node(volume("waiting", hand_over=True, why="no carrier", order=FIRST_ORDER))})
    released = placement.decide(PlacementPlan(), seen).table["v1"]
    assert (released.node, released.cause) == ("", "n1 cannot serve it: no carrier")
    assert cause_of(replace(takeover(released.cause, leave=1), after_fault=True)) == "failure"


def test_a_lost_path_is_a_problem_of_a_volume_that_is_served() -> None:
    why = "1 of 2 paths to naa.1 work (sdb is transport-offline)"
    state = typed_status(**{**SERVED, "n1": node(volume("serving", problems=reported("path-lost", why)))})
    assert f"volume v1: n1: {why}" in render.status(state)


def test_a_backup_in_the_servers_domain_is_a_problem_if_no_other_comes_first() -> None:
    def problems(**domains: str) -> list[str]:
        (one,) = typed_status(domains=domains, **SERVED).volumes
        return list(one.problems)

    assert problems(n1="a", n2="a", n3="b") == problems() == []
    assert problems(n1="a", n2="a", n3="a") == ["n1 and its backup node n2 are in the same failure domain: a"]


def test_a_volume_that_nobody_could_take_says_what_each_attempt_met() -> None:
    """The disk decides: a node may be ready by all that it can see, and fail."""
    key = "acquire: /dev/sda: in use by somebody outside this cluster: 0x00000000abcd0001"
    failed = node(volume(why=key, failed=OrderNumber(term=3, number=7)))
    text = render.status(typed_status(n1=gone(), n2=failed, n3=node()))
    assert f"volume v1: no node serves it; n2: {key}" in text
    served = typed_status(n1=SERVED["n1"], n2=failed, n3=node())
    assert served.volumes[0].problems == (), "an old attempt is no problem once another node serves"


def test_two_volumes_of_one_name_are_told_once_and_no_node_is_called_ready() -> None:
    why = "2 volumes have this name (...)"
    backup = node(volume(ready=False, why=SAME_NAME, uuid="u2"))
    state = typed_status(contested={"v1": why}, n1=node(volume("serving", uuid="u1")), n2=backup, n3=backup)
    (one,) = state.volumes
    assert one.uuid == "u1" and one.problems == (why, "no other node could take it now")
    assert [each.reasons for each in state.nodes] == [(), (f"v1: {SAME_NAME}",), (f"v1: {SAME_NAME}",)]


def test_a_volume_that_nobody_serves_is_down() -> None:
    state = typed_status(n1=gone(), n2=node(), n3=node())
    assert (state.volumes[0].state, state.volumes[0].server) == ("down", None)


def test_a_barred_node_is_not_shown_as_the_server() -> None:
    revoked = replace(SERVED["n1"], revoked=True, confirmed=True)
    state = typed_status(n1=revoked, n2=node(volume("mounting")), n3=node())
    assert (state.volumes[0].server, state.volumes[0].state) == ("n2", "starting")


def test_a_volume_wanted_stopped_is_stopped_and_no_problem() -> None:
    seen = facts(**{name: node(volume(wanted="stopped")) for name in ("n1", "n2", "n3")})
    state = typed_status(placement.decide(PlacementPlan(), seen), **seen.nodes)
    assert (state.volumes[0].state, state.volumes[0].problems) == ("stopped", ())


def test_a_stop_is_doubted_until_the_other_nodes_have_reported_their_orders():
    seen = facts(n1=node(volume(wanted="stopped")), n2=replace(node(), report=None), n3=node())
    state = typed_status(placement.decide(PlacementPlan(), seen), **seen.nodes)
    assert "it may have been started" in state.volumes[0].problems[0]


def test_an_outage_is_doubted_until_the_other_nodes_have_reported():
    def problems(n2):
        return " ".join(typed_status(n1=node(), n2=n2, n3=node()).volumes[0].problems)

    assert "it may be served" in problems(replace(node(), report=None))
    assert "it may be served" not in problems(node()) + problems(gone())


def test_a_node_that_an_administrator_fenced_is_named_whether_it_is_on_or_off() -> None:
    fenced = "an administrator fenced it, so it serves nothing until `hactl unfence n3`"
    step = "find out why it was fenced; then run `hactl unfence n3`, and switch it on"
    for member, reasons in ((node(revoked=True), (fenced,)), (gone(), ("unreachable", f"{fenced}; {step}"))):
        state = typed_status(orders=Orders(fenced=frozenset({"n3"})), **{**SERVED, "n3": member})
        assert [(row.excluded, row.reasons) for row in state.nodes] == [(False, ()), (False, ()), (True, reasons)]


def test_an_unreadable_record_of_clients_is_named_instead_of_being_counted_as_empty():
    clients = ClientCounts(record_unreadable=True, grace_left_s=19)
    text = render.status(typed_status(**SERVED | {"n1": node(volume("reclaiming", nfs=clients))}))
    assert "volume v1: n1 cannot read the record of clients" in text and "0 of 0" not in text
