import os
import threading
from collections.abc import Iterator

import pytest

from fs.kernel.threads._background import BackgroundThread

WITHIN_S = 10.0


@pytest.fixture
def background() -> Iterator[BackgroundThread]:
    thread = BackgroundThread("v1")
    yield thread
    thread.close()


def test_a_readable_descriptor_is_read_until_it_is_discarded(background: BackgroundThread) -> None:
    read, (out, into) = threading.Semaphore(0), os.pipe()

    def readable() -> None:
        assert os.read(out, 1) == b"x"
        read.release()

    background.watch(out, readable)
    for _ in range(2):
        os.write(into, b"x")
        assert read.acquire(timeout=WITHIN_S)
    copy = os.dup(out)
    background.discard(out)
    with pytest.raises(OSError):
        os.fstat(out)
    os.write(into, b"x")
    assert os.read(copy, 1) == b"x"
    os.close(copy)
    os.close(into)


def test_a_callback_that_raises_is_logged_and_does_not_end_the_thread(
    background: BackgroundThread, caplog: pytest.LogCaptureFixture
) -> None:
    ended = threading.Event()
    background.later(0, lambda: os.close(-1))
    background.later(10, ended.set)
    assert ended.wait(WITHIN_S)
    assert "volume=v1 callback failed" in caplog.text


def test_cancelled_callbacks_are_not_called(background: BackgroundThread) -> None:
    called, ended = [], threading.Event()
    background.later(10, lambda: called.append("too late"))
    background.cancel_delayed()
    background.later(50, ended.set)
    assert ended.wait(WITHIN_S)
    assert not called
