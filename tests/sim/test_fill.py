"""The fill of a blank leg, on a simulated mirror whose pool has mapped nearly all chunks."""

import itertools
import logging
import math
from collections import Counter
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from functools import partial

import pytest

from fencing.mirror import members
from fs.mount.mirror.model import CLEAR_S
from hactl.volume.storage.mirror.fill import Fill

from .mirror import World
from .mirror_model.cluster import simulated
from .mirror_model.disks import CHUNK_BYTES, CHUNKS, FOREIGN
from .mirror_model.md import Md
from .mirror_model.node import USED
from .mirror_model.reader import Reader
from .mirror_model.threads import pause

LAST = CHUNKS[-1]
"""md copies this chunk to every leg that is attached."""


def write(world, *chunks):
    owner = world.owner()
    world.start(owner, owner.in_kernel, lambda: [owner.write(chunk) for chunk in chunks])
    world.run(1)


@contextmanager
def filling(*, marks_expired=True):
    """Leg b has just become blank, and has other contents. It gets one chunk in a second."""
    with simulated(World(2)) as world:
        world.unanswered, world.reading = 0, False
        world.heal()
        write(world, *USED)
        world.run(4 * CLEAR_S * marks_expired)
        owner = world.owner()
        owner.order(partial(owner.keeper.update, lambda label: replace(label, copy_mb_s=CHUNK_BYTES >> 20)))
        owner.order(partial(world._overwrite, owner, "b"))
        world.run(0.3)
        world.arrays["b"].chunks = dict.fromkeys(CHUNKS, frozenset({FOREIGN}))
        yield world


@pytest.fixture
def copied(monkeypatch):
    """Counts how often each chunk is read for the fill, and for md's copy."""
    counts, fill, copy = {"fill": Counter(), "md": Counter()}, Reader._write, Md._copy

    def count_fill(reader, wwid, chunk, block):
        counts["fill"][chunk] += 1
        fill(reader, wwid, chunk, block)

    def count_copy(md, chunk, targets):
        counts["md"][chunk] += any(target.leg.wwid == "b" for target in targets) and bool(counts["fill"])
        return copy(md, chunk, targets)

    monkeypatch.setattr(Reader, "_write", count_fill)
    monkeypatch.setattr(Md, "_copy", count_copy)
    return counts


def test_md_copies_only_what_clients_have_written_during_the_fill(copied):
    with filling() as world:
        world.run(4)
        write(world, USED[0])
        world.heal()
    assert copied["fill"] == Counter(USED) and set(+copied["md"]) == {USED[0], LAST}


@pytest.mark.parametrize("event", ["move", "restart", "crash", "array"])
def test_a_fill_continues_from_its_place(copied, event):
    with filling() as world:
        while world.owner().recorded.annex.filled.get("b", 0) < 3 * CHUNK_BYTES:
            world.run(0.5)
        write(world, USED[0])
        world.strike([event])
        world.heal()
    assert [copied["fill"][chunk] for chunk in USED[:3]] == [1, 1, 1] and set(+copied["md"]) == {USED[0], LAST}


def test_the_chunks_that_a_fill_leaves_to_md_stay_marked_when_the_kernel_stops_md():
    with filling(marks_expired=False) as world:
        while not world.arrays["a"].label.annex.filled.get("b"):
            world.run(0.05)
        owner = world.owner()
        world.start(owner, owner.in_kernel, owner.kernel.stop)
        world.run(0.1)
        owner.crash()
        world.heal()
        assert world.arrays["b"].has(world.checker.acknowledged)


@pytest.mark.parametrize("waits_for_labels", [True, False])
def test_a_restore_that_no_label_shows_loses_no_chunk_of_a_fill(monkeypatch, waits_for_labels):
    if not waits_for_labels:
        verify = Fill._verify
        monkeypatch.setattr(Fill, "_verify", lambda *arguments: verify(*arguments[:3], math.inf))
    with nullcontext() if waits_for_labels else pytest.raises(AssertionError, match="lacks an acknowledged write"):
        for tenths in range(0, 14, 2):
            with filling() as world:
                leg = world.arrays["b"]
                assert world.run(9, until=["fill"])
                world.run(0.9)
                snapshot = leg.snapshot(world.now_s)
                assert world.run(9, until=["fill"])
                world.run(tenths / 10)
                leg.restore(snapshot)
                world.heal()


def test_a_leg_that_takes_labels_but_no_data_is_dropped_for_its_write_errors(caplog):
    with caplog.at_level(logging.INFO, "hactl.volume.storage.mirror.fill"), filling() as world:
        world.arrays["b"].sickness, world.arrays["b"].sick_until_s = "failing", math.inf
        world.run(12)
        assert world.owner().keeper.troubles()["b"].reason == "write errors"
    assert "md copies the rest to b" in caplog.text and "a write has failed twice" in caplog.text


@pytest.mark.parametrize("requests_per_step", [0, 1000])
def test_a_fill_rests_as_long_as_it_has_worked_only_while_clients_are_busy(monkeypatch, requests_per_step):
    requests, write, began = itertools.count(step=requests_per_step), Reader._write, []

    def slowly(reader, *arguments):
        began.append(start_s := reader.world.now_s)
        while reader.world.now_s < start_s + 2:
            pause()
        write(reader, *arguments)

    monkeypatch.setattr(Fill, "_requests", lambda *_: next(requests))
    monkeypatch.setattr(Reader, "_write", slowly)
    with filling() as world:
        world.run(15)
    gaps = [later - earlier for earlier, later in itertools.pairwise(began)]
    assert len(gaps) >= 2 and {gap >= 4 for gap in gaps} == {requests_per_step > 0}


def test_a_source_that_was_changed_while_it_was_away_is_compared_after_the_fill():
    with filling() as world:
        world.heal()
        owner = world.owner()
        owner.order(partial(world._replace, owner, "b"))
        assert world.run(9, until=["fill"])
        world.tamper("a")
        world.heal()
        assert members.legs(world.owner().recorded) == {"a", "new3"} and world.counts["differences resolved"]
