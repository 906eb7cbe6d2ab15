"""Messages between daemons: what is sent comes back the same, and nothing else is ever accepted."""

from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from hactl.cluster import messages
from hactl.cluster.messages import (
    Assign,
    Assignment,
    ChangeDetails,
    ChangeProposal,
    ChangeQuery,
    HistoryQuery,
    Message,
    NodeReply,
    NodeRequest,
    OrderNumber,
    Report,
    Rescan,
    TakeoverFinished,
    VolumeReport,
)
from hactl.config.orders import Fence

ASSIGNMENT = Assignment(
    order=OrderNumber(term=3, number=4), node="n2", wait_ms=900, cause="x", source="n1", leader="n3"
)
SEEN = VolumeReport(
    phase="serving",
    holding=True,
    ready=True,
    why="",
    order=OrderNumber(term=3, number=4),
    epoch=7,
    owner="n2",
    wanted="started",
    nodes=("n1", "n2"),
    key=5,
)
EACH: list[Message] = [
    Report(boot="b", term=3, standby=False, volumes={"v1": SEEN}),
    Assign(term=3, volumes={"v1": ASSIGNMENT}, fenced={"n9": {"power": "confirmed"}}),
    NodeRequest(ident="i", verb="move", args={"volume": "v1"}),
    NodeReply(ident="i", error="", result={"target": "n2"}),
    Rescan(),
    TakeoverFinished(takeover={"volume": "v1"}),
    HistoryQuery(known=("3fa2b1c0d9",)),
    ChangeProposal(term=3, change={"version": 2}, digest="d", secret="s"),
    ChangeDetails(change={"version": 2}, digest="d", secret="", chosen=True),
    ChangeQuery(digest="d"),
]


@pytest.mark.parametrize("message", EACH, ids=lambda m: type(m).__name__)
def test_a_message_survives_the_wire(message: Message) -> None:
    assert messages.decode(json.loads(json.dumps(messages.encode(message, is_upgraded=True)))) == message


FIRST_REPORT = {"boot", "term", "standby", "base", "unfit", "volumes"}
NEWER_THAN_SOME = messages.Report.__dataclass_fields__.keys() - FIRST_REPORT | {"code"}
"""Members that an older release does not send."""


@pytest.mark.parametrize("message", EACH[:4], ids=lambda m: type(m).__name__)
def test_a_message_with_a_member_missing_or_of_another_type_is_refused(message: Message) -> None:
    body = json.loads(json.dumps(messages.encode(message, is_upgraded=True)))
    for name in body:
        for wrong in ({k: v for k, v in body.items() if k != name}, {**body, name: 1.5}):
            if name in NEWER_THAN_SOME and name not in wrong:
                continue
            with pytest.raises(messages.MessageError):
                messages.decode(wrong)


def test_nodes_of_two_releases_understand_each_other() -> None:
    """A newer one sends more fields, at any depth; an older one does not send those that were added since."""
    body: dict[str, Any] = json.loads(json.dumps(messages.encode(EACH[0])))
    newer = {**body, "mood": 1, "volumes": {"v1": {**body["volumes"]["v1"], "mood": {"x": 2}}}}
    assert messages.decode(newer) == EACH[0]
    assert messages.decode({name: value for name, value in body.items() if name not in NEWER_THAN_SOME}) == EACH[0]
    with pytest.raises(messages.MessageError, match="Report: boot: is missing"):
        messages.decode({name: value for name, value in body.items() if name != "boot"})


def test_an_assignment_has_the_fields_without_which_release_0_5_0_drops_it_or_its_orders() -> None:
    update = messages.Update(of="Assign", before="", after="1", assign=Assign(term=3))
    for body in (messages.encode(Assign(term=3)), messages.encode(update)["assign"]):
        assert (body["kept_out"], body["stores_orders"]) == ([], True)


def test_a_directive_travels_as_its_record() -> None:
    report = Report(boot="b", term=3, standby=False, directives={"fence 2": Fence(power=True).stored("root")})
    body = json.loads(json.dumps(messages.encode(report)))
    assert body["directives"] == {"fence 2": {"on": True, "by": "root", "power": True}}
    assert messages.decode(body) == report


def test_a_broken_volume_in_a_report_refuses_the_whole_report() -> None:
    body: dict[str, Any] = json.loads(json.dumps(messages.encode(EACH[0])))
    for name, wrong in (("epoch", -1), ("epoch", True), ("holding", 1), ("order", 3), ("nodes", "n1"), ("why", None)):
        broken = {**body, "volumes": {"v1": {**body["volumes"]["v1"], name: wrong}}}
        with pytest.raises(messages.MessageError):
            messages.decode(broken)


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False) | st.text(),
    lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
    max_leaves=12,
)
KINDS = st.sampled_from([*messages.codec._KINDS, "other"])


@given(JSON, KINDS, st.dictionaries(st.sampled_from(["volumes", "term", "fenced", "boot", "standby", "args"]), JSON))
def test_anything_else_is_refused_with_one_kind_of_error(body: object, kind: str, fields: dict[str, object]) -> None:
    for each in (body, {"kind": kind, **fields}):
        try:
            messages.decode(each)
        except messages.MessageError:
            continue
        assert isinstance(each, dict)
        assert each["kind"] in ("Rescan", "Report", "Assign")
