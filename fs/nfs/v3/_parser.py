"""The privileged side of the channel to a parser process. The parser's side is `wire/_sandbox.py`."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import json
import socket
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Any

from fs.kernel._device import retry_busy
from fs.nfs.v3.wire import questions
from fs.nfs.v3.wire._transport import bind, start_task
from fs.nfs.v3.wire.questions import LINE_BYTES_MAX, Question

_UNANSWERED_MAX = 1024
_PORT_FREE_WITHIN_S, _POLL_S = 5.0, 0.004

Answerers = Mapping[type[Question], Callable[[Any], Awaitable[object]]]
"""The questions that a parser may ask. An OSError becomes a failure of the client's call."""


def hand_over(channel: socket.socket, addresses: Collection[str], ports: Collection[int], settings: object) -> None:
    """Binds the ports in the calling thread's network namespace, and leaves the sockets to the parser alone.

    Calls wait in the sockets until the parser reads them, so a failover need not wait for the parser."""
    with contextlib.ExitStack() as opened:
        sockets = [opened.enter_context(sock) for port in ports for sock in _bind_when_free(addresses, port)]
        socket.send_fds(channel, [json.dumps(settings).encode()], [sock.fileno() for sock in sockets])


def _bind_when_free(addresses: Collection[str], port: int) -> list[socket.socket]:
    """The previous parser has been killed, but may not have closed its sockets yet."""
    return retry_busy(lambda: bind(addresses, port), _PORT_FREE_WITHIN_S, _POLL_S, errno.EADDRINUSE)


async def answer_parser(channel: socket.socket, answerers: Answerers) -> str:
    """Answers until the parser ends or breaks the rules, and returns which. The caller must then end the parser."""
    reader, writer = await asyncio.open_unix_connection(sock=channel, limit=LINE_BYTES_MAX)
    answering, free = set[asyncio.Task[None]](), asyncio.Semaphore(_UNANSWERED_MAX)

    async def answer(serial: int, question: Question) -> None:
        reply: list[object] = [serial]
        try:
            with contextlib.suppress(OSError):
                reply.append(await answerers[type(question)](question))
        finally:
            free.release()
            if not writer.is_closing():
                writer.write(json.dumps(reply).encode() + b"\n")

    try:
        with contextlib.suppress(OSError):
            while line := await reader.readline():
                serial, question = questions.decode(line, answerers)
                await free.acquire()
                start_task(answering, answer(serial, question))
                await writer.drain()
        return "has ended"
    except ValueError as error:  # `readline` also raises this for a line that is too long.
        return f"broke the rules ({error})"
    finally:
        writer.transport.abort()
