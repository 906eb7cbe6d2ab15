"""The life of a parser process: it gives up its privileges, waits for its sockets, and serves until its parent ends.

Its standard input is a socket to the parent, whose side is `fs/nfs/v3/_parser.py`.
"""

from __future__ import annotations

import asyncio
import errno
import itertools
import json
import os
import resource
import signal
import socket
import struct
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from fs.nfs.v3.wire import questions
from fs.nfs.v3.wire.questions import InvalidQuestion, Question
from fs.shared import _libc

USER = 65533
"""The user ID and the group ID. Distributions do not assign it. As `nobody`, a parser could trace other daemons."""
_SETTINGS_BYTES_MAX, _ANSWER_BYTES_MAX = 1 << 16, 1 << 26
_SOCKETS_MAX = 253


class PrivilegedSide:
    """Carries a parser's questions to its parent."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer
        self._serials = itertools.count()
        self._awaited: dict[int, asyncio.Future[list[Any]]] = {}

    @classmethod
    async def connect(cls, channel: socket.socket) -> PrivilegedSide:
        return cls(*await asyncio.open_unix_connection(sock=channel, limit=_ANSWER_BYTES_MAX))

    def tell(self, question: Question) -> int:
        """Does not wait for the answer. Raises OSError for a question for which the parent would end the parser."""
        line = questions.encode(serial := next(self._serials), question)
        try:
            questions.decode(line, [type(question)])
        except InvalidQuestion as error:
            raise OSError(errno.EINVAL, str(error)) from error
        self._writer.write(line)
        return serial

    async def ask(self, question: Question) -> Any:
        """Raises OSError if the parent could not answer."""
        answer = self._awaited[self.tell(question)] = asyncio.get_running_loop().create_future()
        if not (values := await answer):
            raise OSError(errno.EIO, "the privileged process could not answer")
        return values[0]

    async def listen(self) -> None:
        """Delivers the answers until the parent closes the channel."""
        try:
            while (line := await self._reader.readline()).endswith(b"\n"):
                serial, *values = json.loads(line)
                if (answer := self._awaited.pop(serial, None)) is not None and not answer.done():
                    answer.set_result(values)
        finally:
            self._writer.close()


StartParser = Callable[[PrivilegedSide, list[socket.socket], Any], Awaitable[object]]
"""Starts serving the sockets with the parent's settings. Returns an object that keeps the service alive."""


def run_parser(name: str, start: StartParser) -> None:
    """The process must have only one thread. It cannot import anything afterwards."""
    Path("/proc/self/comm").write_text(name)
    _give_up_privileges()
    asyncio.run(_serve(socket.socket(fileno=0), start))


def _give_up_privileges() -> None:
    os.chroot("/proc/self/fdinfo")  # This directory always exists, holds nothing of value, and cannot be written.
    os.chdir("/")
    _libc.become_unprivileged(USER)
    resource.setrlimit(resource.RLIMIT_NPROC, (0, 0))  # A child could keep the ports after the parser was killed.
    _libc.signal_at_parents_end(signal.SIGKILL)


async def _serve(channel: socket.socket, start: StartParser) -> None:
    settings, attached, _, _ = channel.recvmsg(_SETTINGS_BYTES_MAX, socket.CMSG_SPACE(4 * _SOCKETS_MAX))
    if not settings:
        return
    sockets = [socket.socket(fileno=fd) for _, _, data in attached for (fd,) in struct.iter_unpack("i", data)]
    parent = await PrivilegedSide.connect(channel)
    _service = await start(parent, sockets, json.loads(settings))
    await parent.listen()
