"""A change of LUNs is cancelled, also when a node ends at any single command, or when a LUN has failed."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from fencing import _lost_luns
from fencing.errors import FormatRefused
from fencing.label import Label
from fencing.mirror import members
from fencing.mirror.members import MirrorMember
from fencing.testing.fake import FakeLogicalUnit, seed_label
from fencing.testing.faulty import Crash
from hactl.errors import RequestRefused
from hactl.protocol.changes import Cancelled
from hactl.volume.changes import lun_set
from hactl.volume.storage.mirror import change_rules
from tests.fencing.conftest import label_for
from tests.hactl.volume.test_lun_change import (
    NEW,
    OLD,
    SIZE,
    Node,
    Storage,
    all_of_it,
    carry_on,
    open_as,
    take,
)
from tests.hactl.volume.test_lun_change import storage as storage
from tests.sim.conftest import take_shortcuts  # noqa: F401

Patch = pytest.MonkeyPatch
crashes = pytest.mark.parametrize("after", [False, True], ids=["before", "after"])


def attempts(storage: Storage, after: bool, folder: Path) -> Iterator[tuple[int, Path]]:
    """The same storage each time, and one command more until the crash. The caller stops when there was none."""
    first = {wwid: replace(unit, blocks=dict(unit.blocks)) for wwid, unit in storage.units.items()}
    for steps in range(200):
        storage.units = {wwid: replace(u, registrations={}, blocks=dict(u.blocks)) for wwid, u in first.items()}
        storage.data, storage.left, storage.after = set(OLD), -1, after
        yield steps, folder / f"{steps}"
    raise AssertionError("it never ends")


def begin(storage: Storage, folder: Path, patch: Patch, *, moved: bool) -> Node:
    """naa.1 is being replaced. `moved`: the server has the new LUN, and LVM uses it."""
    server = take(storage, 1, folder, patch)
    server.begin(NEW, "naa.1")
    if moved:
        server = take(storage, 2, folder, patch)
        storage.data.add(NEW)
    return server


@crashes
@pytest.mark.parametrize("moved", [False, True])
def test_a_cancellation_counts_or_not_wherever_its_node_ends(
    storage: Storage, moved: bool, after: bool, tmp_path: Path, monkeypatch: Patch
) -> None:
    for steps, folder in attempts(storage, after, tmp_path):
        server, answer = begin(storage, folder, monkeypatch, moved=moved), None
        storage.left = steps
        with suppress(Crash):
            answer = asyncio.run(server.change.cancel())
            carry_on(storage, server, folder, monkeypatch)
        ended, storage.left = storage.left < 0, -1
        node = carry_on(storage, take(storage, 20, folder, monkeypatch), folder, monkeypatch)
        all_of_it(storage, node, set(OLD) if answer or NEW not in storage.data else {NEW, "naa.2"})
        if not ended:
            assert steps > 5 and answer == Cancelled(cancelled=[NEW], abandoned=[])
            break


def test_cancelling_twice_does_not_resume_the_change(storage: Storage, tmp_path: Path, monkeypatch: Patch) -> None:
    server = begin(storage, tmp_path, monkeypatch, moved=True)
    for _ in range(3):
        for _ in range(2):
            assert asyncio.run(server.change.cancel()).cancelled == [NEW]
        asyncio.run(server.change.start_next_step())
    all_of_it(storage, carry_on(storage, server, tmp_path, monkeypatch), set(OLD))


def test_a_finished_copy_is_not_cancelled(storage: Storage, tmp_path: Path, monkeypatch: Patch) -> None:
    server = begin(storage, tmp_path, monkeypatch, moved=True)
    asyncio.run(server.change.start_next_step())
    with pytest.raises(RequestRefused, match=f"already on {NEW}"):
        asyncio.run(server.change.cancel())


def test_a_new_lun_that_is_gone_is_abandoned(storage: Storage, tmp_path: Path, monkeypatch: Patch) -> None:
    server = begin(storage, tmp_path, monkeypatch, moved=False)
    del storage.units[NEW]
    assert asyncio.run(server.change.cancel()) == Cancelled(cancelled=[NEW], abandoned=[NEW])
    all_of_it(storage, server, set(OLD))


def test_no_data_move_while_a_failed_cancellation_is_on_some_luns(
    storage: Storage, tmp_path: Path, monkeypatch: Patch
) -> None:
    server = begin(storage, tmp_path, monkeypatch, moved=True)
    storage.left, storage.after = 0, True
    with pytest.raises(Crash):
        asyncio.run(server.change.cancel())
    assert storage.sets().label.leaving == (NEW,)
    seen = []
    monkeypatch.setattr(server, "settle", lambda: seen.append(storage.sets().label.joining) or "copying")
    asyncio.run(server.change.start_next_step())
    assert seen == [(NEW,)]


def test_a_misfit_is_refused_before_anything_changes(storage: Storage, tmp_path: Path, monkeypatch: Patch) -> None:
    def refuse(*args: object) -> int:
        raise FormatRefused("its sectors differ", device=NEW)

    server = take(storage, 1, tmp_path, monkeypatch)
    monkeypatch.setattr(lun_set, "refuse_misfit", refuse)
    before = [unit.fingerprint() for unit in storage.units.values()]
    with pytest.raises(FormatRefused):
        server.begin(NEW, "naa.1")
    assert [unit.fingerprint() for unit in storage.units.values()] == before


@crashes
def test_a_volume_that_is_down_for_its_new_lun_gets_rid_of_it(
    storage: Storage, after: bool, tmp_path: Path, monkeypatch: Patch
) -> None:
    def cancel(by: Node) -> None:
        devices, drop = [f"/dev/{wwid}" for wwid in OLD], partial(storage.data.discard, NEW)
        _lost_luns.cancel_unserved(
            devices, storage.sets().label, by.disk.identity, floor=0, intent=lambda _: None, drop=drop, reachable=()
        )

    for steps, folder in attempts(storage, after, tmp_path):
        begin(storage, folder, monkeypatch, moved=True)
        del storage.units[NEW]
        open_as(by := Node(storage, 50, folder, storage.sets()), monkeypatch)
        storage.left = steps
        with suppress(Crash):
            cancel(by)
        ended, storage.left = storage.left < 0, -1
        if storage.sets().gone:
            cancel(by)
        all_of_it(storage, take(storage, 20, folder, monkeypatch), set(OLD))
        if not ended:
            assert steps > 3
            break


def test_the_lun_that_was_replacing_a_lost_one_takes_its_place(
    storage: Storage, tmp_path: Path, monkeypatch: Patch
) -> None:
    for wwid in OLD:
        seed_label(storage.units[wwid], replace(storage.sets().label, stack="md"))
    begin(storage, tmp_path, monkeypatch, moved=True)
    del storage.units["naa.1"]
    storage.units["naa.3"] = FakeLogicalUnit(name="naa.3", size_bytes=SIZE)
    storage.data.remove("naa.1")
    open_as(by := Node(storage, 50, tmp_path, storage.sets()), monkeypatch)
    lost = partial(_lost_luns.replace_lost, [f"/dev/{NEW}", "/dev/naa.2"], "naa.1", floor=0, intent=lambda _: None)
    with pytest.raises(FormatRefused, match=f"{NEW} is already replacing naa.1"):
        lost("/dev/naa.3", by.disk.identity)
    lost(f"/dev/{NEW}", by.disk.identity)
    node = carry_on(storage, take(storage, 20, tmp_path, monkeypatch), tmp_path, monkeypatch)
    all_of_it(storage, node, {NEW, "naa.2"})


def mirror(joining: str = "", leaving: str = "", **states: str) -> Label:
    """Each LUN is one letter."""
    luns = {wwid: MirrorMember(SIZE, state) for wwid, state in states.items()}
    return members.with_members(label_for("a"), luns, joining=tuple(joining), leaving=tuple(leaving), data_bytes=4096)


WHOLE = {"a": "complete", "b": "complete", "w": "witness"}


@pytest.mark.parametrize(
    ("label", "wwids", "leaving"),
    [
        (mirror("n", "a", **WHOLE, n="blank"), "abw", ""),
        (mirror("n", "w", **WHOLE, n="witness"), "abw", ""),
        (mirror("", "a", **WHOLE, n="copying"), "abnw", "n"),
        (mirror("m", "an", **WHOLE, n="copying", m="blank"), "abnw", "n"),
        (mirror("nw", a="complete", n="blank", w="witness"), "a", ""),
    ],
)
def test_a_mirror_keeps_the_luns_that_it_had(label: Label, wwids: str, leaving: str) -> None:
    after = change_rules.cancelled(label)
    assert (after.wwids, after.joining, after.leaving) == (tuple(wwids), (), tuple(leaving))
    assert change_rules.cancelled(after) == after and bool(after.stack) is (len(wwids) > 1)


@pytest.mark.parametrize(
    ("label", "why"),
    [
        (mirror("", "a", **WHOLE, n="complete"), "complete copy"),
        (mirror("", "a", **WHOLE | {"b": "copying"}, n="copying"), "two of its legs"),
        (mirror("", "aw", **WHOLE), "add-leg"),
    ],
)
def test_what_a_mirror_cannot_take_back_is_refused(label: Label, why: str) -> None:
    with pytest.raises(RequestRefused, match=why):
        change_rules.cancelled(label)
