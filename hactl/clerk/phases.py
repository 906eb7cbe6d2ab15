"""Follows a mounted volume through the phases of a takeover.

The clerk keeps an idle connection to the volume's address (`fs/nfs/_notices.py`). The server sends a line there
when its phase changes; a server that fails stops answering keep-alives, and the next one resets the connection.

None of that is believed. It only makes the clerk ask through the mount, and that answer is the phase. So a phase is
authenticated exactly as the volume's data are, by Kerberos or TLS where the mount uses them, and the clerk needs no
key. The question is also what makes an idle kernel client notice the new server and reclaim its state.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import subprocess
import uuid
from collections.abc import AsyncIterator, Callable
from enum import StrEnum

PORT = 7749
ANSWER_S = 1.0
"""A server that takes longer counts as down."""
OPEN_S = 0.5
"""An open that takes longer counts as waiting for the end of grace."""
ASK_AGAIN_S = 2.0
"""During grace, if no notice comes."""
CONNECT_AGAIN_S = (0.2, 5.0)
"""At first, and at most."""


class MountPhase(StrEnum):
    DOWN = "down"
    RECLAIMING = "reclaiming"
    """Open files work; new opens and locks wait."""
    SERVING = "serving"


@contextlib.asynccontextmanager
async def _asking(*argv: str) -> AsyncIterator[asyncio.Task[int]]:
    """The exit status of a process that touches the mount: unlike a thread, it can be killed while it waits."""
    process = await asyncio.create_subprocess_exec(*argv, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        yield asyncio.create_task(process.wait())
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await process.wait()


async def _ends(task: asyncio.Task[int], within_s: float) -> bool:
    return bool((await asyncio.wait([task], timeout=within_s))[0])


async def observe(path: str) -> AsyncIterator[MountPhase]:
    """The present phase. After DOWN it waits for the server, and yields the phase that follows."""
    async with _asking("stat", "--file-system", path) as answer:  # statfs(2) is never answered from a cache
        if not await _ends(answer, ANSWER_S):
            yield MountPhase.DOWN
        if await answer:
            yield MountPhase.DOWN
            return
    # During grace the server delays every open, even that of a name that does not exist.
    async with _asking("cat", os.path.join(path, f".hactl-clerk-{uuid.uuid4().hex}")) as opened:
        ended = await _ends(opened, OPEN_S)
    yield MountPhase.SERVING if ended else MountPhase.RECLAIMING


async def follow(path: str, address: str, report: Callable[[MountPhase], None]) -> None:
    """Reports each change of the phase, until it is cancelled. A server that never sent a notice is left alone."""
    noticed, last = asyncio.Event(), None
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(_listen(address, noticed.set))
        while True:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(noticed.wait(), None if last in (None, MountPhase.SERVING) else ASK_AGAIN_S)
            noticed.clear()
            async for phase in observe(path):
                if phase is not last:
                    report(last := phase)


async def _listen(address: str, notice: Callable[[], None]) -> None:
    shortest_s, longest_s = CONNECT_AGAIN_S
    pause_s = shortest_s
    while True:
        heard = False
        with contextlib.suppress(OSError):
            reader, writer = await asyncio.wait_for(asyncio.open_connection(address, PORT), ANSWER_S)
            with contextlib.closing(writer):
                connection = writer.get_extra_info("socket")
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
                for option in (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT):
                    connection.setsockopt(socket.IPPROTO_TCP, option, 1)
                while await reader.read(256):
                    heard = True
                    notice()
        if heard:
            notice()
        pause_s = shortest_s if heard else min(pause_s * 2, longest_s)
        await asyncio.sleep(pause_s)
