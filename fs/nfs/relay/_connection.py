"""Relays one connection of a returning client, on a thread of its own.

When its host is released, the connection is reset, and the client connects to nfsd directly. Two rules keep that fast:

- No request may be running. nfsd would answer its repeat with DELAY, after which Linux waits for 15 s.
- The client must have had a reply. Otherwise Linux waits for 3 s before it connects again.
"""

from __future__ import annotations

import select
import socket
import struct
import time
from contextlib import ExitStack, suppress
from typing import Protocol

from fs.kernel._mode_loans import lent
from fs.nfs.relay import calls
from fs.nfs.relay._files import ExportedFiles
from fs.nfs.relay.calls import NameChange, Reclaim, Removal, Request
from fs.nfs.relay.hosts import OTHERS_S, QUIET_S

RESET_AT_CLOSE = struct.pack("ii", 1, 0)
_MESSAGE_BYTES_MAX = 8 << 20
"""nfsd accepts at most 4 MiB of data in a request."""
_READ_BYTES = 64 << 10
_HELD_LOOK_S = 0.002


class Shared(Protocol):
    """What the connections of one relay have in common. A `key` stands for a host."""

    in_grace: bool

    def relays(self, key: int) -> bool: ...
    def note_request(self, key: int, request: Request | None) -> None: ...
    def note_doubtful(self, sender: object, request: NameChange) -> None: ...
    def may_repeat(self, sender: object, key: int, removal: Removal, files: ExportedFiles) -> bool: ...

    def note_answered(self, key: int) -> bool:
        """Notes that nfsd has answered all that the host has sent. Returns whether that holds for all hosts."""


class _Stream:
    def __init__(self, sock: socket.socket) -> None:
        self.socket, self._received = sock, bytearray()
        sock.settimeout(QUIET_S)

    def read(self) -> list[bytes]:
        """Waits for data, and returns the messages that it completes."""
        if not (data := self.socket.recv(_READ_BYTES)) or len(self._received) > _MESSAGE_BYTES_MAX:
            raise ConnectionAbortedError
        self._received += data
        messages = []
        while 0 < (length := calls.message_bytes(self._received)) <= len(self._received):
            messages.append(bytes(self._received[:length]))
            del self._received[:length]
        return messages


class RelayedConnection:
    def __init__(
        self,
        shared: Shared,
        key: int,
        client: socket.socket,
        nfsd: socket.socket,
        root: int,
        files: ExportedFiles,
        *,
        inspects: bool,
    ) -> None:
        self._shared, self._key, self._root, self._files, self._inspects = shared, key, root, files, inspects
        self._client, self._nfsd = _Stream(client), _Stream(nfsd)
        self._running: dict[bytes, Request | None] = {}
        self._held: list[tuple[Removal, bytes]] = []
        """The doubtful removals that wait for the requests of other hosts, each with nfsd's reply."""
        self._held_until_s = 0.0
        self._has_replied = self._has_shown = False

    def run(self) -> None:
        """Returns when the connection may be reset. Raises ConnectionError or TimeoutError if one side has left."""
        poll = select.poll()
        poll.register(self._client.socket, select.POLLIN)
        poll.register(self._nfsd.socket, select.POLLIN)
        while not self._is_ending or self._running or self._held:
            ready = dict(poll.poll(1000 * (_HELD_LOOK_S if self._held else QUIET_S)))
            if not ready and not self._held and not self._running:
                return
            if self._nfsd.socket.fileno() in ready:
                self._pass_replies()
            if self._client.socket.fileno() in ready:
                for message in self._client.read():
                    self._pass_request(message)
            if self._held or not self._has_shown:
                self._decide_held()

    @property
    def _is_ending(self) -> bool:
        return self._has_replied and not self._shared.relays(self._key)

    def _pass_request(self, message: bytes) -> None:
        """A request that is dropped because the host is released is sent again on the next connection."""
        if not calls.is_call(message):
            self._nfsd.socket.sendall(message)
            return
        request = calls.parse(message) if self._inspects else None
        self._shared.note_request(self._key, request)
        if self._is_ending:
            return
        self._running[calls.xid(message)] = request
        if not (isinstance(request, Reclaim) and self._shared.in_grace and self._reclaim_on_loan(request)):
            self._nfsd.socket.sendall(message)

    def _reclaim_on_loan(self, reclaim: Reclaim) -> bool:
        """Returns False if the request has not been sent. The client must not cache the mode that the file has then."""
        with ExitStack() as stack:
            is_lent = False
            with suppress(OSError):  # nfsd will report what is wrong with the file.
                file = stack.enter_context(self._files.open(reclaim.file))
                is_lent = stack.enter_context(lent(self._root, file, reclaim.owner_bits))
            if not is_lent:
                return False
            self._nfsd.socket.sendall(reclaim.without_mode)
            replies: list[bytes] = []
            while calls.xid(reclaim.without_mode) not in map(calls.xid, replies):
                replies += self._nfsd.read()
        for reply in replies:
            self._pass_reply(reply)
        return True

    def _pass_replies(self) -> None:
        for reply in self._nfsd.read():
            self._pass_reply(reply)

    def _pass_reply(self, reply: bytes) -> None:
        request = None if calls.is_call(reply) else self._running.pop(calls.xid(reply), None)
        if not calls.is_bad_session(reply):
            self._reply(reply)
            return
        if isinstance(request, NameChange):
            self._shared.note_doubtful(self, request)
        if not isinstance(request, Removal):
            self._reply(reply, request)
        elif self._may_repeat(request):
            self._held.append((request, reply))
            self._held_until_s = time.monotonic() + OTHERS_S
        else:
            self._reply(request.refusal, request)

    def _decide_held(self) -> None:
        all_shown = False
        if (self._has_replied or self._held) and not self._running:
            self._has_shown, all_shown = True, self._shared.note_answered(self._key)
        if all_shown or time.monotonic() >= self._held_until_s:
            while self._held:
                removal, reply = self._held.pop()
                self._reply(reply if self._may_repeat(removal) else removal.refusal, removal)

    def _may_repeat(self, removal: Removal) -> bool:
        return self._shared.may_repeat(self, self._key, removal, self._files)

    def _reply(self, reply: bytes, doubtful: Request | None = None) -> None:
        for directory in calls.changed_directories(doubtful):
            self._files.count_change(directory)
        self._client.socket.sendall(reply)
        self._has_replied = True
