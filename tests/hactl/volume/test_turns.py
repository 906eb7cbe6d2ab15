"""A turn lasts longer on a busy processor, but not for ever."""

import asyncio
import itertools

import pytest

from hactl.volume.steps import turns
from hactl.volume.steps.turns import Turns


@pytest.mark.parametrize(("cpu_step_s", "looks"), [(0, 2), (1, 5)])
def test_the_next_turn_begins_when_the_first_one_has_expired(monkeypatch, cpu_step_s, looks):
    monkeypatch.setattr(turns, "TURN_S", 0.01)
    seen = []
    clock = itertools.count(step=cpu_step_s)

    async def play():
        queue = Turns(1, lambda: seen.append(queue.given) or next(clock))
        await queue.take("hangs")
        await queue.take("next")
        assert queue.busy
        queue.end("next")
        assert not queue.busy

    asyncio.run(play())
    assert seen == [1] * looks + [2]
