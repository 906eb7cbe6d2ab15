"""Reports travel as changes, and arrive whole whatever is lost."""

from __future__ import annotations

import json
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

from hactl.cluster import messages
from hactl.cluster.messages import ORDER_NONE, Message, Report, VolumeReport
from hactl.cluster.updates import IN_TURN, Updates
from hactl.config.directives import MAINTENANCE, Directive, placement_of

IDLE = VolumeReport(phase="standby", holding=False, ready=True, why="", order=ORDER_NONE, epoch=1, owner="", wanted="")
TAKING = replace(IDLE, phase="mounting", holding=True)


def report(boot: str = "a", **volumes: VolumeReport) -> Report:
    return Report(boot=boot, term=1, standby=False, volumes=volumes)


class Pair:
    def __init__(self) -> None:
        self.nodes = {name: SimpleNamespace(state="alive", daemon="ok", generation=1, links=()) for name in "ab"}
        self.lost, self.sent, self.has, self.ends = False, [], {}, {}
        for name in "ab":
            self.start(name, name)
        self.ends["a"].publish(report(v1=IDLE, v2=IDLE, v3=IDLE))
        self.ends["b"].publish(report("b"))
        self.rounds(IN_TURN)
        self.sent.clear()

    def start(self, name: str, boot: str) -> None:
        self.has[name] = None
        self.ends[name] = Updates(me=name, boot=boot, send=partial(self.send, name), nodes=lambda: self.nodes)

    def send(self, sender: str, _: str, message: Message) -> None:
        self.sent.append(message)
        if not self.lost:
            to, body = "a" if sender == "b" else "b", json.loads(json.dumps(messages.encode(message)))
            self.has[to] = self.ends[to].take(sender, messages.decode(body)) or self.has[to]

    def rounds(self, count: int) -> None:
        for _ in range(count):
            for end in self.ends.values():
                end.repeat()


def test_only_what_changed_is_sent_and_an_idle_node_is_nearly_silent() -> None:
    pair = Pair()
    pair.rounds(3 * IN_TURN)
    assert len(pair.sent) == 2 * 3
    pair.ends["a"].publish(report(v1=TAKING, v2=IDLE))
    assert (pair.sent[-1].report.volumes, pair.sent[-1].gone) == ({"v1": TAKING}, ("v3",))
    assert pair.has["b"] == report(v1=TAKING, v2=IDLE)


def test_a_loss_is_mended_by_the_next_change_the_next_round_or_in_turn() -> None:
    for lost_rounds, rounds in ((0, 0), (0, 1), (20, IN_TURN)):
        pair = Pair()
        pair.lost = True
        pair.ends["a"].publish(whole := report(v1=TAKING, v2=IDLE))
        pair.rounds(lost_rounds)
        pair.lost = False
        if not rounds:
            pair.ends["a"].publish(whole := report(v1=TAKING, v2=TAKING))
        pair.rounds(rounds)
        assert pair.has["b"] == whole


def test_a_node_knows_that_it_is_behind_until_it_has_the_whole_report():
    pair = Pair()
    pair.lost = True
    for volume in (TAKING, IDLE):
        pair.ends["a"].publish(report(v1=volume))
    pair.ends["b"].take("a", pair.sent[-1])
    assert pair.ends["b"].behind == {"a"}
    pair.lost = False
    pair.rounds(1)
    assert pair.ends["b"].behind == set()


def test_a_restarted_node_has_everything_after_a_round() -> None:
    pair = Pair()
    pair.start("b", "again")
    pair.ends["b"].publish(report("again"))
    pair.rounds(1)
    assert pair.has == {"a": report("again"), "b": report(v1=IDLE, v2=IDLE, v3=IDLE)}


def test_a_node_that_has_not_reported_gets_the_whole_every_second() -> None:
    pair = Pair()
    pair.ends["a"]._readers.clear()
    pair.ends["a"].publish(report(v1=TAKING, v2=IDLE))
    pair.ends["a"].repeat()
    assert pair.sent == [report(v1=TAKING, v2=IDLE)] * 2


def test_the_order_of_a_volume_is_sent_only_when_it_changes():
    pair, order = Pair(), Directive(term=1, number=1)
    first = replace(report(), directives={MAINTENANCE: order, placement_of("1"): order})
    second = replace(first, directives={**first.directives, placement_of("2"): order})
    for whole in (first, second):
        pair.ends["a"].publish(whole)
    assert pair.sent[-1].report.directives.keys() == {placement_of("2")}
    assert pair.has["b"] == second
