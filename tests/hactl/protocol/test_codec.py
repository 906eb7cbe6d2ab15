"""Requests and replies keep the form that other releases send and expect."""

from dataclasses import replace

import pytest

from hactl.errors import HaError
from hactl.protocol.codec import encode
from hactl.protocol.history import GetEvents
from hactl.protocol.nodes import AddNode, RemoveNode, RotateKey, RunTrial, StartWithout
from hactl.protocol.placement import Explain, MoveVolume, PredictedMove
from hactl.protocol.status import GetStatus
from hactl.protocol.volumes import EvictClient, RescanDisks, WriteStop
from hactl.snapshots.requests import ManageSnapshots
from tests.hactl.api.examples import status
from tests.hactl.cluster.examples import SERVED

SNAPSHOT = {"node": "n1", "volume": "v1", "verb": "list"}
TRIAL = {"node": "n1", "session": "", "act": "state", "wwid": ""}


@pytest.mark.parametrize(
    ("sent", "args"),
    [
        (RotateKey(), {}),
        (RescanDisks(), {}),
        (MoveVolume(volume="v1"), {"volume": "v1"}),
        (GetEvents(follow=True), {"follow": "yes"}),
        (Explain(lost=("n1", "n2")), {"lost": "n1,n2"}),
        (StartWithout(nodes=("n2",)), {"nodes": "n2"}),
        (RemoveNode(node="n2", force=False), {"node": "n2", "force": "no"}),
        (AddNode(node="n4", number=4, addresses=("a", "b")), {"node": "n4", "number": "4", "addresses": "a,b"}),
        (WriteStop(volume="v1", node="n1"), {"volume": "v1", "node": "n1"}),
        (EvictClient(volume="v1", client="c", silent_s=0.0), {"volume": "v1", "client": "c", "silent_s": "0.0"}),
        (ManageSnapshots(**SNAPSHOT, keep=3), {**SNAPSHOT, "keep": "3"}),
        (RunTrial(**TRIAL, args={"a": "b"}, timeout_s=1.5), {**TRIAL, "args": '{"a": "b"}', "timeout_s": "1.5"}),
    ],
)
def test_every_argument_of_a_request_is_a_string(sent, args):
    assert sent.to_args() == args
    assert type(sent).from_args(args) == sent


def test_an_argument_of_a_newer_release_is_passed_on():
    args = {"volume": "v1", "node": "", "gently": "yes"}
    assert MoveVolume.from_args(args).to_args() == args


def test_a_reply_of_another_release_is_printed_as_it_came():
    plain = status(**SERVED) | {"newer": 1}
    del plain["missing_volumes"], plain["volumes"][0]["fault"]
    reply = GetStatus().parse_reply(plain)
    assert (reply.missing_volumes, reply.volumes[0].fault) == ((), None)
    assert encode(reply) == plain and encode(reply.volumes) == plain["volumes"]
    assert encode(replace(reply, term=9))["term"] == 9


@pytest.mark.parametrize("plain", [None, [], {}, status(**SERVED) | {"nodes": [1]}])
def test_a_reply_of_another_form_is_one_clear_error(plain):
    with pytest.raises(HaError, match="the reply to status is not understood"):
        GetStatus().parse_reply(plain)


def test_a_field_can_be_named_like_a_keyword():
    assert encode(PredictedMove(volume="v1", from_="n1", to="n2", waits=""))["from"] == "n1"
