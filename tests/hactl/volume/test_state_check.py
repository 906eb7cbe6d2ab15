"""A node that cannot record an epoch takes no volume."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest

from hactl.volume.health.state_check import StateCheck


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

    records = SimpleNamespace(directory="/state", try_write=write, free_bytes=lambda: 1 << 20)
    changes: list[str] = []
    check = StateCheck(records, lambda: changes.append(check.trouble))  # type: ignore[arg-type]
    asyncio.run(check._check())
    assert changes[0].startswith(trouble)
    records.try_write = lambda: None
    asyncio.run(check._check())
    assert changes[1:] == [""] and check.low == "/state has only 1 MB left"
