"""A member that hangs delays nobody, and gets no further task until it has answered."""

from __future__ import annotations

import threading
from types import SimpleNamespace

import pytest

from fencing.devices._disk import RawDisk
from fencing.mirror import _lanes
from fencing.mirror._lanes import Lanes
from fencing.mirror.quorum import Lane
from fs.kernel.threads._pool import CallQueue


def test_a_member_that_hangs_is_waited_for_only_if_it_is_needed() -> None:
    thawed, asked = threading.Event(), []

    def task(wwid: str) -> int:
        asked.append(wwid)
        return int(wwid) if wwid != "0" or thawed.wait(60) else -1

    ask = Lanes(str, CallQueue)
    for _ in range(3):
        assert ask(Lane.KEYS, "012", task, lambda some: len(some) > 1) == ({"1": 1, "2": 2}, {})
    assert asked.count("0") == 1
    assert ask(Lane.LABELS, "0", int, bool) == ({"0": 0}, {})
    threading.Timer(0.05, thawed.set).start()
    answers, errors = ask(Lane.KEYS, "01x", task, lambda some: len(some) > 2)
    assert answers == {"0": 0, "1": 1} and isinstance(errors["x"], ValueError)


@pytest.mark.parametrize(("working_s", "waited_s"), [(0, 10), (25, 30), (1000, 60)])
def test_a_needed_member_is_waited_for_while_its_disk_answers(monkeypatch, working_s, waited_s):
    clock, disk, begun, thawed = [0.0], RawDisk("", ""), threading.Event(), threading.Event()

    def wait(futures, timeout_s, when):
        begun.wait(60)
        clock[0] += timeout_s
        if clock[0] < working_s:
            disk.answered_s = clock[0]
        return SimpleNamespace(done=set())

    monkeypatch.setattr(_lanes, "wait", wait)
    monkeypatch.setattr(_lanes, "time", SimpleNamespace(monotonic=lambda: clock[0]))
    ask = Lanes(lambda wwid: SimpleNamespace(labels=disk), CallQueue)
    ask(Lane.LABELS, "0", lambda lun: begun.set() or thawed.wait(60), bool)
    thawed.set()
    assert clock == [waited_s]


def test_a_commit_waits_for_a_leg_that_it_drops_only_if_it_needs_that_vote(monkeypatch):
    monkeypatch.setattr(_lanes, "LINGER_S", 60)
    monkeypatch.setattr(_lanes, "GIVE_UP_S", 60)
    thawed = threading.Event()
    ask = Lanes(str, CallQueue, lambda: "0")
    assert ask(Lane.LABELS, "012", lambda wwid: wwid != "0" or thawed.wait(20), bool)[0].keys() == {"1", "2"}
    threading.Timer(0.05, thawed.set).start()
    assert ask(Lane.LABELS, "01", int, lambda some: len(some) > 1)[0].keys() == {"0", "1"}
