"""Answers the kernel's requests about users and groups, in place of `rpc.mountd --manage-gids` and rpc.idmapd."""

from __future__ import annotations

import os
import time
from functools import partial

from fs.kernel.threads._background import BackgroundThread
from fs.names._resolver import Resolver
from fs.names.cache import RETRY_S
from fs.nfs.exports import identities

_RPC = "/proc/thread-self/net/rpc"
_LINE_BYTES = 2048
_RECENT_S = 10.0
"""The kernel asks for a name once per client, and one lookup serves all requests within this time."""


class IdentityResponder:
    """Serves some of the kernel's caches for one volume."""

    def __init__(self, caches: tuple[str, ...], background: BackgroundThread, names: Resolver) -> None:
        self._caches = caches
        self._background = background
        self._names = names
        self._channels: dict[str, int] = {}

    def prepare(self) -> None:
        """Only the worker thread may call it, because a channel stays in the namespace where it was opened."""
        for cache in self._caches:
            if cache not in self._channels:
                fd = self._channels[cache] = os.open(f"{_RPC}/{cache}/channel", os.O_RDWR | os.O_NONBLOCK)
                self._background.watch(fd, partial(self._serve, cache, fd))

    def close(self) -> None:
        channels, self._channels = self._channels, {}
        self._background.discard(*channels.values())

    def _serve(self, cache: str, fd: int) -> None:
        try:
            request = os.read(fd, _LINE_BYTES)
        except OSError:
            return
        if subject := identities.subject_of(cache, request):
            self._names.request([subject], _RECENT_S if self._names.fact(subject) else RETRY_S)
            self._answer(cache, request, subject)

    def _answer(self, cache: str, request: bytes, subject: str) -> None:
        fact = self._names.fact(subject)
        if self._names.defer([subject], partial(self._answer, cache, request, subject), has_fallback=bool(fact)):
            return
        if (fd := self._channels.get(cache)) is not None:
            os.write(fd, identities.reply(cache, request, fact, int(time.time()) + self._names.valid_s(subject)))
