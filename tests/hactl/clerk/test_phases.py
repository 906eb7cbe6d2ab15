"""A clerk and the server's notices, over loopback."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from fs.kernel.threads._background import BackgroundThread
from fs.nfs import _notices
from fs.nfs._notices import Notices
from hactl.clerk import phases
from hactl.clerk.phases import MountPhase


@pytest.fixture
def notices(monkeypatch: pytest.MonkeyPatch) -> Iterator[Notices]:
    assert _notices.PORT == phases.PORT
    monkeypatch.setattr(_notices, "PORT", 0)
    with closing(BackgroundThread("v1")) as thread, closing(Notices("v1", thread, "127.0.0.1".__eq__)) as made:
        made.tell(in_grace=True)
        made.open(socket.AF_INET)
        monkeypatch.setattr(phases, "PORT", made._listener.getsockname()[1])
        yield made


def test_a_notice_makes_the_clerk_ask_the_mount_and_only_that_is_believed(
    notices: Notices, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("ANSWER_S", "OPEN_S"):
        monkeypatch.setattr(phases, name, 30)

    async def play() -> None:
        reported = asyncio.Queue[MountPhase]()
        following = asyncio.create_task(phases.follow(str(tmp_path), "127.0.0.1", reported.put_nowait))
        assert await reported.get() is MountPhase.SERVING
        tmp_path.rmdir()
        notices.tell(in_grace=False)
        assert await reported.get() is MountPhase.DOWN
        following.cancel()

    asyncio.run(asyncio.wait_for(play(), 60))


def test_only_admitted_hosts_get_notices_and_on_few_connections(notices: Notices) -> None:
    with ExitStack() as opened:

        def heard(source: str) -> bytes:
            return opened.enter_context(socket.create_connection(("127.0.0.1", phases.PORT), 30, (source, 0))).recv(11)

        assert heard("127.0.0.2") == b""
        assert {heard("127.0.0.1") for _ in range(_notices.PER_HOST_MAX)} == {b"reclaiming\n"}
        assert heard("127.0.0.1") == b""
