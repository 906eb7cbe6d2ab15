"""The history of the cluster: the same on every node, whatever was lost on the way and whatever the clocks show."""

from __future__ import annotations

import asyncio
import json
import random
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

from hactl.cluster.history import store as history
from hactl.cluster.history.store import History, Takeover
from hactl.cluster.levels import Power, Proof
from hactl.cluster.messages import Assignment, OrderNumber
from hactl.config.orders import Orders
from hactl.protocol.codec import encode
from hactl.protocol.history import TimedStep
from hactl.volume.timeline import HostClock, Timeline
from tests.hactl.api.examples import ME, VIEW
from tests.hactl.cluster.examples import facts, gone, node
from tests.hactl.conftest import PromptFiles

STEP = TimedStep(name="fence", node="n2", start_unix_ms=1.0, end_unix_ms=2.0)
ONE = Takeover(
    volume="v1", source="n1", target="n2", epoch=5, key=0xAB, cause="c", verdict="serving", unix_ms=7, steps=(STEP,)
).as_json()


def at(folder: Path) -> History:
    return History(folder / "stable/new.jsonl", PromptFiles(), folder / "stable/history.jsonl")


def read(of: History, **words: Any) -> list[dict[str, Any]]:
    return encode(asyncio.run(of.read(**words)))


def test_it_survives_restarts_and_power_losses(tmp_path: Path) -> None:
    kept = at(tmp_path)
    for epoch, torn in enumerate(("", '{"volume": "v1", "ep', "\0" * 4096)):
        with open(kept.path, "a") if torn else open("/dev/null", "w") as file:
            file.write(torn)
        kept.add(kept.make("takeover", {**ONE, "epoch": epoch}, 0))
    again = at(tmp_path)
    assert read(again) == read(kept) and again.state() == kept.state()
    assert [(each["number"], each["epoch"], each["from"], each["key"]) for each in read(again)] == [
        (1, 0, "n1", "0x00000000000000ab"),
        (2, 1, "n1", "0x00000000000000ab"),
        (3, 2, "n1", "0x00000000000000ab"),
    ]


def test_takeovers_of_the_release_before_are_the_same_entry_on_every_node(tmp_path: Path) -> None:
    """It wrote them without a number and a date, each node into its own file; it may still send some."""
    old = {name: value for name, value in ONE.items() if name not in ("unix_ms", "stall_ms")}
    one, other = at(tmp_path / "1"), at(tmp_path / "2")
    one.former.parent.mkdir(parents=True)
    one.former.write_text(json.dumps(old) + "\n")
    other.add(old)
    assert read(one) == read(other)
    assert (read(one)[0]["unix_ms"], read(one)[0]["stall_ms"]) == (1, None)


def test_what_is_no_entry_is_left_out(tmp_path: Path) -> None:
    kept = at(tmp_path)
    kept.add(ONE)
    for wrong in (
        {},
        {"epoch": 7},
        {**ONE, "epoch": -1},
        {**ONE, "steps": [1]},
        {**ONE, "from": None},
        {**ONE, "unix_ms": 10**30},
        {**ONE, "steps": [{**asdict(STEP), "start_unix_ms": float("nan")}]},
        {"kind": "node"},
    ):
        kept.add(wrong)
    kept.add({**ONE, "cause": "x" * history.ENTRY_BYTES_MAX})
    kept.add({"kind": "of a newer release", "number": 1, "unix_ms": 1, "cause": "", "more": {}})
    assert [each["kind"] for each in read(kept, kind="")] == ["takeover", "of a newer release"]


def exchange(one: History, other: History) -> None:
    """As `HistoryReplica.catch_up`."""
    if one.state() != other.state():
        one.heard(other.state())
        for entry in other.lacking(one.known()):
            one.add(json.loads(json.dumps(entry)))


def test_nodes_that_missed_some_entries_get_them_and_the_order_is_the_same(tmp_path: Path, monkeypatch: Any) -> None:
    """The clock of n2 is a day ahead. More is made than is kept."""
    monkeypatch.setattr(history, "ENTRIES_MAX", 50)
    monkeypatch.setattr(history, "SENT_MAX", 3)
    monkeypatch.setattr(history, "SPARE_BYTES", 1000)
    chance = random.Random(1)
    nodes = [at(tmp_path / str(number)) for number in range(3)]
    assert [read(each, kind="") for each in nodes] == [[], [], []]
    made = []
    for number in range(120):
        maker = chance.choice(nodes)
        entry = maker.make(
            "node", {"node": "n9", "state": f"{number}", "cause": ""}, number + 86_400_000 * (maker is nodes[1])
        )
        made.append(entry["state"])
        for each in nodes:
            if each is maker or chance.random() < 0.7:
                each.add(entry)
        for each in nodes:
            exchange(each, chance.choice(nodes))
    for _ in range(40):
        for each in nodes:
            exchange(each, chance.choice(nodes))
    found = [read(each, kind="") for each in nodes]
    assert found[0] == found[1] == found[2] and len(found[0]) == 50
    assert [each["number"] for each in found[0]] == sorted(each["number"] for each in found[0])
    assert found[0][-1]["state"] == made[-1]
    assert [read(at(tmp_path / str(number)), kind="") for number in range(3)] == found, "as it was kept"
    assert len(nodes[0].path.read_text().splitlines()) < 120, "the file does not grow for ever"


def test_each_change_of_a_nodes_state_is_an_entry_once(tmp_path: Path) -> None:
    kept = at(tmp_path)
    asyncio.run(kept.load())
    overdue = {"state": "overdue", "why": "silent for 900 ms"}
    off = Proof(power=Power.OFF)

    def step(node_view: dict[str, Any], member: Any, kept_out: tuple[str, ...] = ()) -> list[str]:
        view = replace(VIEW, nodes={"n1": ME, "n2": replace(ME, **node_view)})
        seen = replace(facts(n1=node(), n2=member), orders=Orders(fenced=frozenset(kept_out)))
        made = list(kept.changes(view, seen))
        for kind, change in made:
            kept.add(kept.make(kind, change, 0))
        assert not list(kept.changes(view, seen))
        return [f"{change['node']} {change.get('state', 'leads')}: {change['cause']}" for _, change in made]

    assert step({}, node()) == ["n1 leads: elected in term 3"]
    assert step(overdue, gone()) == ["n2 lost: silent for 900 ms"]
    assert step({**overdue, "revoked": True}, gone()) == []
    assert step({**overdue, "revoked": True}, replace(gone(), proof=off)) == ["n2 stopped: confirmed by: power"]
    assert step({"revoked": True}, node(revoked=True)) == [], "heard, but not back yet"
    assert step({}, node()) == ["n2 back: it may serve again"]
    assert step({"revoked": True, "daemon": "hung"}, node(revoked=True)) == ["n2 revoked: its hactld is hung"]
    assert step({}, node()) == ["n2 back: it may serve again"]
    assert step({"revoked": True}, node(revoked=True), ("n2",)) == ["n2 revoked: fenced by an administrator"]
    own = replace(VIEW, nodes={"n1": replace(ME, revoked=True)})
    assert [change["cause"] for _, change in kept.changes(own, facts(n1=node()))] == ["its node lease was revoked"]


class Clocks:
    """Of a host whose wall clock is a day ahead and is then set right."""

    def __init__(self) -> None:
        self.now_s, self.ahead_ms = 100.0, 86_400_000.0

    def clock(self) -> HostClock:
        return HostClock(
            monotonic_s=lambda: self.now_s, unix_ms=lambda: self.now_s * 1000 + self.ahead_ms, pause_s=print
        )


def test_no_duration_depends_on_the_wall_clocks() -> None:
    host = Clocks()
    timeline = Timeline(node="n2", clock=host.clock())
    order = OrderNumber(term=3, number=7)
    known = {"heard_unix_ms": 1000, "overdue_unix_ms": 1800, "decided_unix_ms": 1900, "outage_ms": 900}
    timeline.begin(Assignment(order=order, node="n2", leader="n3", **known))  # type: ignore[arg-type]
    with timeline.time("mount"):
        host.now_s, host.ahead_ms = 100.5, 0
    with timeline.time("address"):
        host.now_s = 101.0
    takeover = timeline.finish("v1", key=1, epoch=5, verdict="serving", cause="n1 is overdue and revoked")
    assert takeover.stall_ms == 1900
    took = {step.name: (step.node, round(step.end_unix_ms - step.start_unix_ms)) for step in takeover.steps}
    assert took == {
        "detect": ("n3", 800),
        "decide": ("n3", 100),
        "assigned": ("n2", 0),
        "mount": ("n2", 500),
        "address": ("n2", 500),
    }


def test_a_planned_move_has_the_time_that_the_old_node_took_to_leave() -> None:
    timeline = Timeline(node="n2", clock=HostClock(monotonic_s=lambda: 0.0, unix_ms=lambda: 9e3, pause_s=print))
    order = OrderNumber(term=3, number=7)
    timeline.begin(Assignment(order=order, node="n2", leader="n3", left_unix_ms=1000, decided_unix_ms=1200))
    steps = timeline.finish("v1", key=1, epoch=5, verdict="failed", cause="planned move").steps
    assert [(step.name, step.node, step.end_unix_ms - step.start_unix_ms) for step in steps] == [
        ("leave", "n3", 200),
        ("decide", "n3", 0),
        ("assigned", "n2", 0),
    ]
