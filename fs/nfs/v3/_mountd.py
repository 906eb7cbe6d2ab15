"""The MOUNT protocol (RFC 1813, appendix I), which gives a client the file handle of a path and lists the exports.

It runs in hactld, which knows the exports. A client that has mounted does not need it. Mounts are not recorded, so
`showmount -a` lists none. Version 1 belongs to NFSv2, and only serves `showmount`.
"""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Coroutine, Iterable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

from fs.kernel._background import BackgroundThread
from fs.model import Exportable
from fs.nfs.exports._exportd import ExportResponder
from fs.nfs.v3 import rpc
from fs.nfs.v3._lookup import look_up
from fs.nfs.v3._transport import RpcServer, bind
from fs.nfs.v3.portmap import MOUNT, MOUNT_PORT
from fs.nfs.v3.rpc import RpcCaller, RpcProgram, XdrReader

_MOUNT, _DUMP, _UNMOUNT, _UNMOUNT_ALL, _EXPORTS = 1, 2, 3, 4, 5
_LINKS_MAX = 40
_OK, _ACCESS_DENIED = 0, 13
_STATUSES = {errno.ENOENT: 2, errno.EIO: 5, errno.ENOTDIR: 20, errno.ENAMETOOLONG: 63}


class MountService:
    """Answers on the volume's background thread. Another thread looks paths up, since that may wait for the disk."""

    def __init__(self, exports: ExportResponder, files: Exportable, control: Path) -> None:
        self._files = files
        self._exports = exports
        self._control = control
        self._lookups = ThreadPoolExecutor(1, thread_name_prefix="mountd")
        listing = {_DUMP: self._dump, _UNMOUNT: self._unmount, _UNMOUNT_ALL: self._unmount, _EXPORTS: self._list}
        self.program = RpcProgram(MOUNT, {1: listing, 3: {**listing, _MOUNT: self._mount}})

    async def _mount(self, arguments: XdrReader, caller: RpcCaller) -> bytes:
        path = arguments.text()
        for _ in range(_LINKS_MAX):
            located = await asyncio.wrap_future(self._exports.locate(path, caller.host))
            if located is None or "\0" in path or not (located.access.insecure or caller.port < 1024):
                break
            find = partial(look_up, self._files, self._control, located, located.access.squashed(caller.user))
            try:
                found = await asyncio.wrap_future(self._lookups.submit(find))
            except OSError as error:
                return rpc.numbers(_STATUSES.get(error.errno or 0, _ACCESS_DENIED))
            except RuntimeError:  # The service was closed meanwhile, and the client must try again.
                raise ConnectionAbortedError from None
            if isinstance(found, bytes):
                flavors = located.access.flavors or (rpc.AUTH_SYS,)
                return rpc.numbers(_OK) + rpc.opaque(found) + rpc.numbers(len(flavors), *flavors)
            if len(path := found) > rpc.TEXT_BYTES_MAX:
                return rpc.numbers(_STATUSES[errno.ENAMETOOLONG])
        return rpc.numbers(_ACCESS_DENIED)

    async def _list(self, arguments: XdrReader, caller: RpcCaller) -> bytes:
        return rpc.linked_list(
            rpc.text(export.path) + rpc.linked_list(rpc.text(access.client) for access in export.access)
            for export in self._exports.table.exports
            if export.directory is not None
        )

    async def _dump(self, arguments: XdrReader, caller: RpcCaller) -> bytes:
        return rpc.linked_list(())

    async def _unmount(self, arguments: XdrReader, caller: RpcCaller) -> bytes:
        return b""

    def close(self, *, wait: bool) -> None:
        self._lookups.shutdown(wait=wait, cancel_futures=True)


class Mountd:
    """The service with its sockets. The thread that makes it must be in the volume's namespace."""

    def __init__(self, service: MountService, addresses: Iterable[str], background: BackgroundThread) -> None:
        self._service = service
        self._background = background
        self._server = RpcServer(service.program)
        self._run(self._server.start(bind(addresses, MOUNT_PORT)))

    def _run(self, work: Coroutine[Any, Any, None]) -> None:
        self._background.submit(work).result()

    def close(self, *, wait: bool) -> None:
        """With `wait`, no lookup keeps the file system busy afterwards."""
        self._run(self._server.close())
        self._service.close(wait=wait)
