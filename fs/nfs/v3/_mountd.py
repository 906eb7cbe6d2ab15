"""Decides what MOUNT answers: the file handle of a path, and the list of exports.

This runs in hactld, which knows the exports. A client that has mounted does not need it.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import math
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from fs.model import Exportable
from fs.nfs.exports._exportd import ExportResponder
from fs.nfs.v3._lookup import look_up
from fs.nfs.v3._parser import Answerers
from fs.nfs.v3.wire.questions import ListExports, MountAnswer, MountPath
from fs.nfs.v3.wire.rpc import AUTH_SYS, TEXT_BYTES_MAX

_log = logging.getLogger(__name__)

_LINKS_MAX = 40
_OK, _ACCESS_DENIED = 0, 13
_STATUSES = {errno.ENOENT: 2, errno.EIO: 5, errno.ENOTDIR: 20, errno.ENAMETOOLONG: 63}
_LOGGED_MAX, _LOG_PERIOD_S = 10, 60.0


class MountService:
    """Answers on the volume's background thread. Another thread looks paths up, since that may wait for the disk."""

    def __init__(self, volume: str, exports: ExportResponder, files: Exportable, control: Path) -> None:
        self._volume = volume
        self._files = files
        self._exports = exports
        self._control = control
        self._lookups = ThreadPoolExecutor(1, thread_name_prefix="mountd")
        self._refusals, self._period_ends_s = 0, -math.inf
        self.answerers: Answerers = {MountPath: self.mount, ListExports: self.exports}

    async def mount(self, question: MountPath) -> MountAnswer:
        try:
            return await self._grant(question)
        except OSError as error:
            self._log_refusal(question, error)
            return MountAnswer(_STATUSES.get(error.errno or 0, _ACCESS_DENIED))
        except RuntimeError:  # The service was closed meanwhile, and the client must try again.
            raise ConnectionAbortedError from None

    async def _grant(self, question: MountPath) -> MountAnswer:
        path = question.path
        for _ in range(_LINKS_MAX):
            located = await asyncio.wrap_future(self._exports.locate(path, question.host))
            if located is None or "\0" in path:
                raise PermissionError(errno.EACCES, "no export admits the client to this path")
            if question.port >= 1024 and not located.access.insecure:
                raise PermissionError(errno.EACCES, f"its port {question.port} needs the export option insecure")
            find = partial(look_up, self._files, self._control, located, located.access.squashed(question.user))
            found = await asyncio.wrap_future(self._lookups.submit(find))
            if isinstance(found, bytes):
                return MountAnswer(_OK, found.hex(), located.access.flavors or (AUTH_SYS,))
            if len(path := found) > TEXT_BYTES_MAX:
                raise OSError(errno.ENAMETOOLONG, "a symbolic link makes the path too long")
        raise OSError(errno.ELOOP, "the path has too many symbolic links")

    def _log_refusal(self, question: MountPath, error: OSError) -> None:
        if (now_s := time.monotonic()) >= self._period_ends_s:
            self._refusals, self._period_ends_s = 0, now_s + _LOG_PERIOD_S
        self._refusals += 1
        if self._refusals <= _LOGGED_MAX:
            _log.warning(
                "volume=%s refused the NFSv3 mount of %r by %s: %s%s",
                *(self._volume, question.path, question.host, error.strerror),
                "; further refusals are not logged for up to a minute" if self._refusals == _LOGGED_MAX else "",
            )

    async def exports(self, question: ListExports) -> list[tuple[str, list[str]]]:
        table = self._exports.table
        paths = {export.path: export for export in table.exports if export.directory is not None}
        paths |= table.separate_shelves
        return [(path, [access.client for access in export.access]) for path, export in paths.items()]

    def close(self, *, wait: bool) -> None:
        """With `wait`, no lookup keeps the file system busy afterwards."""
        self._lookups.shutdown(wait=wait, cancel_futures=True)
