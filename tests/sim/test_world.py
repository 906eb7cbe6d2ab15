from __future__ import annotations

import asyncio
import contextlib
import inspect

import pytest

from .scenario import scenario
from .world import Violation, World


def test_a_violation_ends_the_run_though_the_code_under_test_catches_it() -> None:
    world = World(1)

    def careless() -> None:
        with contextlib.suppress(Exception):
            world.fail("two writers")

    world.after(1, careless)
    with pytest.raises(Violation, match="two writers"):
        world.run_until(2)


def test_a_process_that_is_killed_leaves_no_coroutine_that_was_never_awaited() -> None:
    with scenario(nodes=1) as cluster:
        cluster.n1.daemon.start()
        work = asyncio.sleep(0)
        cluster.n1.daemon.spawn(work)
        cluster.n1.daemon.kill()
        assert inspect.getcoroutinestate(work) == inspect.CORO_CLOSED
