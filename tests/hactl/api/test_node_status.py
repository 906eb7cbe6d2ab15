"""What `hactl node show` says about a node, in words and as data."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from hactl.api.node_status import node_status, refusal_to_start_without, verdicts, without_state
from hactl.protocol.codec import encode
from tests.hactl.api.examples import ME, NODE, ROW, SILENT, VIEW


def said(role: str = "leader", **changes: Any) -> str:
    view = replace(VIEW, role=role, nodes={"n1": ME, "n2": replace(SILENT, **changes)})  # type: ignore[arg-type]
    return "\n".join(verdicts(view, "n2"))


def test_the_data_hold_the_evidence_by_link_and_the_hearsay_apart() -> None:
    first, second = NODE.links
    assert (first.link, first.from_, first.address, first.hears_us) == (1, "192.0.2.11", "192.0.2.12", False)
    assert second.why == "no cable"
    assert NODE.probe.told_by == {"n3": 12}
    assert NODE.reachable_from == ("n3",)
    assert NODE.revoke.promised_by == ("n1", "n3")
    assert (NODE.ready, NODE.seen_ms_ago, NODE.volumes) == (False, 40, {"v1": "backup"})


def test_a_silent_node_is_explained_from_the_silence_to_the_end_of_its_lease() -> None:
    words = said()
    assert "overdue: silent for 900 ms" in words
    assert "8 sent, the last one 150 ms ago, also through n3 (n3 received a heartbeat 12 ms ago): no answer" in words
    assert "revoked by a majority (promised by n1, n3): its last lease ends within 700 ms" in words
    assert "hactld ok: it is running (as last reported)" in words


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({"safe_in_ms": 0}, "its last lease has ended"),
        ({"confirmed": False, "safe_in_ms": None}, "not yet by a majority (promised by n1, n3): it may still hold"),
        ({"revoked": False}, "not revoked: the cluster acknowledges"),
        ({"revoked": False, "role": "follower"}, "not revoked: this node acknowledges"),
        ({"role": "follower"}, "the leader knows"),
        ({"daemon": "gone"}, "to allow a restart"),
        ({"daemon": "absent", "gave_up": True}, "the node serves nothing"),
        ({"daemon": "hung", "gave_up": False}, "keeps serving until a healthier one can take over"),
    ],
)
def test_each_verdict_says_what_it_means(changes: dict[str, Any], expected: str) -> None:
    assert expected in said(**changes)


def test_a_node_that_only_votes_and_one_that_uses_the_witness_say_so() -> None:
    witness = {
        "state": "idle",
        "used_by": ["n2"],
        "luns": [{"wwid": "naa.1", "epoch": 4, "claimed_by": "n2"}],
        "problem": "",
        "waits_for": "",
    }
    view = replace(VIEW, witness=witness)
    told = node_status(view, replace(ROW, votes_only=True), [], seen_ms_ago=0)
    assert encode(told.witness) == {"uses": True, "claimed_last": ["naa.1"]}
    assert any("it only votes" in line for line in told.verdicts)
    assert any("it uses the quorum witness" in line for line in told.verdicts)
    assert NODE.witness is None


def test_a_node_without_state_says_whom_it_waits_for_and_what_to_type() -> None:
    assert without_state(VIEW) == []
    [told] = without_state(replace(VIEW, waits_for=("n2",)))
    assert "until it reaches n2" in told and "`hactl node start-without n2` on n1" in told
    [told] = without_state(replace(VIEW, waits_for=()))
    assert "waits a few seconds for a leader" in told


def test_only_the_nodes_that_a_node_waits_for_and_nobody_hears_can_be_called_off() -> None:
    alone = replace(VIEW, waits_for=("n2",), nodes={"n1": ME, "n2": replace(ME, reachable_from=())})
    assert refusal_to_start_without(alone, ["n2"]) == ""
    assert "name exactly these" in refusal_to_start_without(alone, ["n1", "n2"])
    assert "waits for no node" in refusal_to_start_without(replace(alone, waits_for=None), ["n2"])
    heard = replace(alone, nodes={"n1": ME, "n2": replace(ME, reachable_from=("n3",))})
    assert "n2 is not off: n3 can reach it" in refusal_to_start_without(heard, ["n2"])
