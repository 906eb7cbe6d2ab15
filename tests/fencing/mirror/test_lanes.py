"""A member that hangs delays nobody, and gets no further task until it has answered."""

from __future__ import annotations

import threading
from contextlib import closing

from fencing.mirror._lanes import Lanes
from fencing.mirror.quorum import Lane


def test_a_member_that_hangs_is_waited_for_only_if_it_is_needed() -> None:
    thawed, asked = threading.Event(), []

    def task(wwid: str) -> int:
        asked.append(wwid)
        return int(wwid) if wwid != "0" or thawed.wait(60) else -1

    with closing(Lanes(str)) as ask:
        for _ in range(3):
            assert ask(Lane.KEYS, "012", task, lambda some: len(some) > 1) == ({"1": 1, "2": 2}, {})
        assert asked.count("0") == 1
        assert ask(Lane.LABELS, "0", int, bool) == ({"0": 0}, {})
        threading.Timer(0.05, thawed.set).start()
        answers, errors = ask(Lane.KEYS, "01x", task, lambda some: len(some) > 2)
        assert answers == {"0": 0, "1": 1} and isinstance(errors["x"], ValueError)
