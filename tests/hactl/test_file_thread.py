"""Files that hang hold up what is written to them, and nothing else."""

from __future__ import annotations

import asyncio
import threading

import pytest

from hactl import file_thread
from hactl.errors import HaError
from hactl.file_thread import FileThread


def test_writes_to_a_disk_that_hangs_wait_in_order_and_only_so_many(monkeypatch: pytest.MonkeyPatch, caplog) -> None:
    monkeypatch.setattr(file_thread, "WAITING_MAX", 4)
    monkeypatch.setattr(file_thread, "ANSWER_S", 0.05)
    answers, written = threading.Event(), list[int]()

    async def go() -> None:
        files = FileThread()
        files.write("nothing", answers.wait)
        for number in range(2):
            files.write(f"line {number}", lambda number=number: written.append(number))  # type: ignore[misc]
        with pytest.raises(HaError, match="did not answer within"):
            await files.result(lambda: written.append(2))
        files.write("line 3", lambda: written.append(3))
        with pytest.raises(HaError, match="4 reads and writes are waiting"):
            await files.result(lambda: written.append(4))
        assert written == []
        answers.set()
        while files._waiting:
            await asyncio.sleep(0.001)

    asyncio.run(go())
    assert written == [0, 1, 2]
    assert caplog.messages == ["line 3 not written: 4 reads and writes are waiting for a disk that does not answer"]


def test_a_write_that_fails_is_logged_and_the_next_one_is_done(caplog) -> None:
    def fail() -> None:
        raise ValueError("the disk is full")

    async def go() -> int:
        files = FileThread()
        files.write("a line", fail)
        return await files.result(lambda: 5)

    assert asyncio.run(go()) == 5
    assert caplog.messages == ["a line not written: the disk is full"]
