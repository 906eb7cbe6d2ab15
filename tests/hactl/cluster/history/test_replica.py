"""The history becomes the same on all nodes."""

import asyncio
from dataclasses import replace

import pytest

from hactl.cluster.history.replica import HistoryReplica
from hactl.cluster.history.store import ENTRY_BYTES_MAX, History, Takeover
from hactl.cluster.messages import HistoryQuery, HistoryState, TakeoverFinished
from tests.hactl.api.examples import ME, VIEW
from tests.hactl.conftest import PromptFiles


def replica(path, send=lambda to, message: None, count=print):
    history = History(path, PromptFiles(), path.with_suffix(".former"))
    return HistoryReplica(history=history, send=send, unix_ms=lambda: 1, count=count)


@pytest.mark.parametrize(("cause", "refused"), [("", False), ("long" * ENTRY_BYTES_MAX, True)], ids=["good", "bad"])
def test_an_own_entry_that_the_history_refuses_is_logged(tmp_path, cause, refused, caplog):
    replica(tmp_path / "n1").record("leader", {"cause": cause, "node": "n2", "term": 1})
    assert ("refused" in caplog.messages[-1]) is refused


def test_a_node_asks_those_that_have_another_history_and_gets_what_it_lacks(tmp_path):
    asked, counted = [], []

    def sender(name):
        def send(to, message):
            asked.extend([to] if isinstance(message, HistoryQuery) else [])
            nodes[to].take(name, message)

        return send

    nodes = {name: replica(tmp_path / name, sender(name), count=counted.append) for name in ("n1", "n2", "n3", "n4")}
    for name in ("n2", "n3"):
        nodes[name].history.add({"kind": "leader", "number": 1, "unix_ms": 1, "cause": "", "node": "n2"})
        nodes["n1"].heard(name, nodes[name].history.state())
    nodes["n1"].heard("n4", HistoryState())
    for _ in range(3):
        asyncio.run(nodes["n1"].catch_up(replace(VIEW, nodes=dict.fromkeys(nodes, ME))))
    assert len(asked) == 1 and asked[0] in ("n2", "n3")
    assert nodes["n1"].history.state() == nodes["n2"].history.state()
    assert counted == []


def test_only_a_takeover_in_a_known_form_is_counted(tmp_path):
    counted = []
    known = Takeover(volume="v1", source="n1", target="n2", epoch=2, key=2, cause="", verdict="serving", unix_ms=1)
    others = [{**known.as_json(), "steps": [{"name": "fence", "took": 1}]}, {"kind": "boot", "cause": ""}]
    for entry in (*others, known.as_json()):
        replica(tmp_path / "n1", count=counted.append).take("n2", TakeoverFinished(takeover=entry))
    assert [(entry.volume, entry.from_) for entry in counted] == [("v1", "n1")]
