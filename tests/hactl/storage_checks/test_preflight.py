"""A preflight over all nodes: sessions, silent nodes, interruptions."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import pytest

from fencing.preflight.plan import PreflightOptions
from fencing.preflight.promises import Verdict
from fencing.testing.fake import own
from hactl.storage_checks.preflight import PreflightRun
from tests.hactl.storage_checks.fake_cluster import DEVICE, NUMBERS, TAG, Cluster


def run(cluster: Cluster, **options: Any) -> PreflightRun:
    return PreflightRun(
        carry=cluster.carry,
        tag=TAG,
        numbers=NUMBERS,
        options=PreflightOptions(rounds=1, read_mib=1, **options),
        say=lambda text: None,
        sleep=lambda seconds: None,
        now_s=lambda: 0.0,
    )


def test_every_device_is_judged_for_itself_and_the_sessions_are_ended() -> None:
    cluster = Cluster("naa.1", "naa.2")
    own(cluster.units["naa.2"], b"n2", 0x1234)
    first, second = run(cluster).all({"naa.1": "/dev/a", "naa.2": "/dev/b"}, ["n1", "n2"])
    assert (first.verdict, second.verdict) == (Verdict.KEPT, Verdict.NOT_TESTED)
    assert cluster.acts[-2:] == [("n1", "end"), ("n2", "end")] or cluster.acts[-2:] == [("n2", "end"), ("n1", "end")]
    assert first.paths[0].mb_per_s == 1.0


def test_a_node_that_does_not_answer_is_reported_and_the_others_are_tried() -> None:
    cluster = Cluster("naa.1")
    cluster.silent.add("n2")
    [found] = run(cluster).all({"naa.1": "/dev/a"}, ["n1", "n2"])
    assert found.verdict == Verdict.NOT_TESTED
    assert any("n2 was not asked" in line for each in found.promises for line in each.found)
    assert ("n2", "end") not in cluster.acts and ("n1", "end") in cluster.acts


@pytest.mark.parametrize(
    "facts",
    [[], {}, {"names": {}, "devices": {"naa.1": {}}}, {"names": {"a": [1]}, "devices": {}}, {"names": 3, "devices": {}},
     {"names": {}, "devices": {"naa.1": DEVICE | {"paths": []}}}],
)  # fmt: skip
def test_a_node_whose_facts_are_not_understood_is_not_asked_any_more(facts: Any) -> None:
    cluster = Cluster("naa.1")
    plain = cluster.carry

    def carry(node: str, act: str, *rest: Any) -> Mapping[str, Any]:
        return {"ok": facts} if (node, act) == ("n2", "facts") else plain(node, act, *rest)

    begun = run(cluster)
    begun.carry = carry
    [found] = begun.all({"naa.1": "/dev/a"}, ["n1", "n2"])
    assert found.verdict == Verdict.NOT_TESTED and "reply cannot be parsed" in begun.silent["n2"]
    assert {node for node, act in cluster.acts if act not in ("begin", "end")} == {"n1"}


def test_an_interruption_ends_the_sessions() -> None:
    cluster = Cluster("naa.1")
    plain = cluster.carry

    def carry(node: str, act: str, wwid: str, args: Mapping[str, str], timeout_s: float) -> Mapping[str, Any]:
        if act == "overrun":
            raise KeyboardInterrupt
        return plain(node, act, wwid, args)

    begun = run(cluster)
    begun.carry = carry
    with pytest.raises(KeyboardInterrupt):
        begun.all({"naa.1": "/dev/a"}, ["n1", "n2"])
    assert {("n1", "end"), ("n2", "end")} <= set(cluster.acts)
