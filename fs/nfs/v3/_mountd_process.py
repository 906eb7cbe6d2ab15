"""Starts and stops the hactl-mountd of a volume. Unlike the other helpers, it ends with hactld, which answers it."""

from __future__ import annotations

import asyncio
import logging
import os
import socket
import subprocess
import sys
import threading
from collections.abc import Collection
from pathlib import Path

from fs.kernel.threads._background import BackgroundThread
from fs.nfs.v3._parser import Answerers, answer_parser, hand_over
from fs.nfs.v3.wire import _mount, portmap

_log = logging.getLogger(__name__)

NAME = _mount.NAME


class MountdProcess:
    """One process, which is loaded in advance and serves once.

    Only the worker thread may create and start it: it inherits that thread's namespaces, and ends with the thread."""

    def __init__(self, volume: str, run: Path, background: BackgroundThread) -> None:
        self._volume = volume
        self._background = background
        self.started = False
        self._ended = False
        self._answering: asyncio.Task[None] | None = None
        run.mkdir(parents=True, exist_ok=True)
        self._channel, theirs = socket.socketpair()
        with theirs, open(run / f"{NAME}.log", "ab") as log:
            argv = (sys.executable, "-m", _mount.__name__)
            self._child = subprocess.Popen(
                argv, stdin=theirs.fileno(), stdout=log, stderr=log, cwd="/", start_new_session=True
            )

    def works(self) -> bool:
        """Whether the process is alive, is not stopped, and has kept the rules. May be called by any thread."""
        if self._ended:
            return False
        try:
            return os.waitid(os.P_PID, self._child.pid, os.WEXITED | os.WSTOPPED | os.WNOHANG | os.WNOWAIT) is None
        except ChildProcessError:
            return False

    def start(self, addresses: Collection[str], answerers: Answerers) -> None:
        hand_over(self._channel, addresses, [portmap.MOUNT_PORT], None)
        self._background.submit(self._answer(answerers))
        self.started = True

    async def _answer(self, answerers: Answerers) -> None:
        self._answering = asyncio.current_task()
        try:
            _log.error("volume=%s %s %s", self._volume, NAME, await answer_parser(self._channel, answerers))
        finally:
            self._kill()

    def _kill(self) -> None:
        self._ended = True
        self._child.kill()

    async def _stop_answering(self) -> None:
        if self._answering is not None:
            self._answering.cancel()
            await asyncio.wait([self._answering])

    def stop(self) -> None:
        """Does not wait for the end of the process, which would delay a planned move. May be called by any thread."""
        self._background.submit(self._stop_answering()).result()
        self._kill()
        self._channel.close()
        threading.Thread(target=self._child.wait, name="reaper", daemon=True).start()
