"""The local API: one JSON object a line on a Unix socket, answered with one or more JSON objects.

A request is `{"verb": NAME, "args": {…}}`. An answer is `{"ok": true, "result": …}` or `{"ok": false, "error":
TEXT, "kind": NAME}`. The kind `RequestRefused` also has a `"code"`, which is a `RefusalCode`. A verb that streams
(`watch`, `events`) sends answers until the client closes the connection.
Everybody with access to the socket may read, and only root may change anything: the kernel says who asks.
`hactl/protocol/` defines the verbs.
"""

from __future__ import annotations

import asyncio
import json
import os
import select
import socket
import struct
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from fs.shared.decode import structure
from hactl.errors import HaError, RequestRefused
from hactl.protocol.codec import SAME_VERSION, DaemonRequest, RootRequest, encode
from hactl.protocol.handling import Handler
from nodewatch.ipc._server import peer_uid

Verbs = Mapping[type[DaemonRequest[object]], Handler]
Streams = Mapping[type[DaemonRequest[object]], Callable[[Any], AsyncIterator[object]]]
"""A stream that has nothing to send yields None now and then. It ends there if its client has left."""
REQUEST_BYTES_MAX = 65536
REQUEST_S = 10.0
"""How long a client may take to send its request."""
CONNECTIONS_MAX = 64
"""That are being answered, and as many that have not sent a request yet."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ApiRequest:
    verb: str
    args: dict[str, str] = field(default_factory=dict)

    @classmethod
    def parse(cls, line: bytes) -> ApiRequest:
        try:
            return structure(cls, json.loads(line))
        except (ValueError, RecursionError) as wrong:
            raise HaError(f"not a request: {wrong}") from wrong


class Places:
    """Room for so many connections: one more closes the oldest."""

    def __init__(self, size: int) -> None:
        self._size = size
        self._taken: dict[asyncio.StreamWriter, None] = {}

    @contextmanager
    def take(self, writer: asyncio.StreamWriter) -> Iterator[None]:
        if len(self._taken) >= self._size:
            oldest = next(iter(self._taken))
            del self._taken[oldest]
            oldest.transport.abort()
        self._taken[writer] = None
        try:
            yield
        finally:
            self._taken.pop(writer, None)


class Api:
    """Serves the requests for which it has a handler. A `RootRequest` is only for root, and gets the user in `by`."""

    def __init__(self, verbs: Verbs, streams: Streams) -> None:
        self._verbs = verbs
        self._streams = streams
        self._kinds = {kind.VERB: kind for kind in (*verbs, *streams)}
        self._silent = Places(CONNECTIONS_MAX)
        """Connections without a request yet."""
        self._busy = 0

    async def listen(self, path: Path) -> asyncio.AbstractServer:
        """Listen at `path`, readable for its group. A socket left over from an earlier run is replaced."""
        path.unlink(missing_ok=True)
        server = await asyncio.start_unix_server(self._serve, path=str(path), limit=REQUEST_BYTES_MAX)
        os.chmod(path, 0o660)
        return server

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            with self._silent.take(writer):
                line = await asyncio.wait_for(reader.readline(), REQUEST_S)
            self._busy += 1
            try:
                async for result in self._answers(line, writer.get_extra_info("socket")):
                    await _send(writer, {"ok": True, "result": encode(result)})
            except HaError as error:
                code = {"code": error.refusal} if isinstance(error, RequestRefused) else {}
                await _send(writer, {"ok": False, "error": str(error), "kind": type(error).__name__, **code})
            finally:
                self._busy -= 1
        except (ConnectionError, TimeoutError, ValueError):
            pass  # the client is gone, sent nothing, or an endless line
        finally:
            writer.close()

    async def _answers(self, line: bytes, client: socket.socket) -> AsyncIterator[object]:
        if self._busy > CONNECTIONS_MAX:
            raise HaError(f"hactld has {CONNECTIONS_MAX} other clients, such as `hactl watch`: end some")
        envelope = ApiRequest.parse(line)
        kind = self._kinds.get(envelope.verb)
        if kind is None:
            raise HaError(f"this hactld has no verb {envelope.verb!r}: {SAME_VERSION}")
        if issubclass(kind, RootRequest):
            if (uid := peer_uid(client)) != 0:
                raise HaError(f"{kind.VERB} changes the cluster and needs root (you are uid {uid})")
            envelope.args["by"] = given_by(client)
        request = kind.from_args(envelope.args)
        if kind in self._verbs:
            reply = await self._verbs[kind](request)
            yield {} if reply is None else reply
            return
        async for item in self._streams[kind](request):
            if item is not None:
                yield item
            elif _hung_up(client):
                return


def _hung_up(client: socket.socket) -> bool:
    """A client that has closed only its sending side is still reading."""
    poll = select.poll()
    poll.register(client, select.POLLHUP)
    return bool(poll.poll(0))


def given_by(client: socket.socket) -> str:
    """Who gives a command as root, for the history: the user before sudo, if there was one."""
    (pid,) = struct.unpack("i", client.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 4))
    try:
        variables = Path(f"/proc/{pid}/environ").read_bytes().decode(errors="replace").split("\0")
    except OSError:
        return "root"
    known = dict(each.split("=", 1) for each in variables if "=" in each)
    return known.get("SUDO_USER") or ("a systemd unit" if "INVOCATION_ID" in known else "root")


async def _send(writer: asyncio.StreamWriter, answer: Mapping[str, object]) -> None:
    writer.write(json.dumps(answer).encode() + b"\n")
    await writer.drain()
