"""Carries the calls of one RPC program over TCP and UDP, in an asyncio loop."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
from collections.abc import Coroutine, Iterable
from typing import Any

from fs.nfs.v3.wire import rpc
from fs.nfs.v3.wire.portmap import is_local
from fs.nfs.v3.wire.rpc import RpcCall, RpcCaller, RpcProgram, XdrReader

CONNECTIONS_MAX = 512
"""One more connection closes the oldest. Clients need theirs for a few calls only."""
DATAGRAMS_MAX = 256
"""The number of UDP calls that may wait for their results. Further ones are dropped."""
_IP_FREEBIND = 15


def bind(addresses: Iterable[str], port: int) -> list[socket.socket]:
    """Returns a TCP and a UDP socket for each address, in the network namespace of the calling thread.

    The addresses need not exist yet. With one socket for all, a UDP reply could leave from the wrong one."""
    with contextlib.ExitStack() as opened:
        sockets = []
        for address in addresses:
            for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
                sock = opened.enter_context(socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, kind))
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, kind == socket.SOCK_STREAM)
                sock.setsockopt(socket.IPPROTO_IP, _IP_FREEBIND, 1)
                sock.bind((address, port))
                if kind == socket.SOCK_STREAM:
                    sock.listen(CONNECTIONS_MAX)
                sockets.append(sock)
        opened.pop_all()
        return sockets


class RpcDatagrams(asyncio.DatagramProtocol):
    """A UDP socket that answers calls, and makes calls from the same port."""

    transport: asyncio.DatagramTransport

    def __init__(self, program: RpcProgram, own: str) -> None:
        self._program = program
        self._own = own
        self._answering: set[asyncio.Task[None]] = set()
        self._awaited: dict[int, asyncio.Future[XdrReader]] = {}

    def connection_made(self, transport: Any) -> None:
        self.transport = transport

    def datagram_received(self, data: bytes, addr: Any) -> None:
        if reply := rpc.result(data):
            if (waiting := self._awaited.get(reply[0])) is not None and not waiting.done():
                waiting.set_result(reply[1])
        elif len(self._answering) < DATAGRAMS_MAX:
            start_task(self._answering, self._answer(data, addr))

    async def _answer(self, message: bytes, sender: Any) -> None:
        reply = await rpc.answer(self._program, message, RpcCaller(sender[0], sender[1], self._own, "udp"))
        if reply is not None and not self.transport.is_closing():
            self.transport.sendto(reply, sender)

    async def call(self, host: str, port: int, call: RpcCall, within_s: float) -> XdrReader | None:
        """Sends the call once. Returns its result, or None if it failed or was not answered in time."""
        xid = int.from_bytes(os.urandom(4))
        reply = self._awaited[xid] = asyncio.get_running_loop().create_future()
        try:
            self.transport.sendto(call.encode(xid), (host, port))
            await asyncio.wait([reply], timeout=within_s)
            return reply.result() if reply.done() else None
        finally:
            self._awaited.pop(xid, None)


class RpcServer:
    def __init__(self, program: RpcProgram) -> None:
        self.program = program
        self._listeners: list[asyncio.Server] = []
        self._remote: dict[asyncio.StreamWriter, None] = {}
        """The connections of other hosts, the oldest first."""
        self.datagrams: dict[str, RpcDatagrams] = {}
        """The UDP socket of each address."""

    async def start(self, sockets: Iterable[socket.socket]) -> None:
        for sock in sockets:
            if sock.type == socket.SOCK_STREAM:
                self._listeners.append(await asyncio.start_server(self._serve, sock=sock, backlog=CONNECTIONS_MAX))
            else:
                await self._receive(sock, sock.getsockname()[0])

    async def _receive(self, sock: socket.socket, own: str) -> None:
        self.datagrams[own] = RpcDatagrams(self.program, own)
        await asyncio.get_running_loop().create_datagram_endpoint(lambda: self.datagrams[own], sock=sock)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError, EOFError, rpc.MalformedXdr):
            if (peer := writer.get_extra_info("peername")) is None:
                return
            caller = RpcCaller(peer[0], peer[1], writer.get_extra_info("sockname")[0], "tcp")
            if not is_local(caller):
                self._admit(writer)
            try:
                while (reply := await rpc.answer(self.program, await _read_record(reader), caller)) is not None:
                    writer.write(rpc.record(reply))
                    await writer.drain()
            finally:
                self._remote.pop(writer, None)

    def _admit(self, writer: asyncio.StreamWriter) -> None:
        if len(self._remote) >= CONNECTIONS_MAX:
            oldest, *_ = self._remote
            del self._remote[oldest]
            oldest.transport.abort()
        self._remote[writer] = None


async def _read_record(reader: asyncio.StreamReader) -> bytes:
    """Joins the fragments of one message. Their headers count towards the limit, so that empty ones end, too."""
    message, left, header = b"", rpc.MESSAGE_BYTES_MAX, 0
    while not header & rpc.LAST_FRAGMENT:
        header = int.from_bytes(await reader.readexactly(4))
        length = header & ~rpc.LAST_FRAGMENT
        if (left := left - 4 - length) < 0:
            raise rpc.MalformedXdr("the message is too long")
        message += await reader.readexactly(length)
    return message


def start_task(tasks: set[asyncio.Task[None]], work: Coroutine[Any, Any, None]) -> None:
    """The task is in the set until it ends, because the loop keeps only a weak reference."""
    task = asyncio.create_task(work)
    tasks.add(task)
    task.add_done_callback(tasks.discard)
