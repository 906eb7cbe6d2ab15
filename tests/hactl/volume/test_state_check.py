"""A node that cannot record an epoch takes no volume."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest

from hactl.volume.health.state_check import StateCheck
from hactl.volume.record import Records
from tests.nodewatch.consensus.test_reserved_file import fill, small_disk  # noqa: F401


@pytest.mark.parametrize(
    ("wrong", "trouble"),
    [
        (
            OSError(28, "No space left on device"),
            "/state is not writable (No space left on device): free up space there",
        ),
        (MemoryError("no room"), "cannot test whether /state is writable: MemoryError('no room')"),
    ],
)
def test_a_write_that_fails_is_a_reason_to_take_no_volume(wrong: Exception, trouble: str) -> None:
    def write() -> None:
        raise wrong

    records = SimpleNamespace(directory="/state", try_write=write, try_allocate=list, free_bytes=lambda: 1 << 20)
    changes: list[str] = []
    check = StateCheck(records, lambda: changes.append(check.trouble), tuple)  # type: ignore[arg-type]
    asyncio.run(check.check())
    assert changes[0].startswith(trouble)
    records.try_write = lambda: None
    asyncio.run(check.check())
    assert changes[1:] == [""] and check.low == "/state has only 1 MB left"


def test_a_node_with_a_full_disk_can_take_the_volumes_that_it_saw_while_there_was_room(small_disk):  # noqa: F811
    records, names = Records(small_disk, small_disk), ["v1"]
    check = StateCheck(records, lambda: None, lambda: names)
    asyncio.run(check.check())
    assert (check.trouble, check.full, records.floor("v1")) == ("", False, 0)
    fill(small_disk)
    asyncio.run(check.check())
    assert (check.trouble, check.full) == ("", True)
    assert f"{small_disk} is full" in check.low
    for epoch in (1, 2, 3):
        records.intend("v1", epoch)
        asyncio.run(check.check())
        assert records.floor("v1") == epoch
    names.append("v2")
    asyncio.run(check.check())
    assert "No space left on device" in check.trouble
