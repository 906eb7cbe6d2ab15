"""hactl-mountd, the parser of the MOUNT protocol (RFC 1813, appendix I). `fs/nfs/v3/_mountd.py` decides the answers.

Mounts are not recorded, so `showmount -a` lists none. Version 1 belongs to NFSv2, and only serves `showmount`.
"""

from __future__ import annotations

import socket

from fs.nfs.v3.wire import rpc
from fs.nfs.v3.wire._sandbox import PrivilegedSide, run_parser
from fs.nfs.v3.wire._transport import RpcServer
from fs.nfs.v3.wire.portmap import MOUNT
from fs.nfs.v3.wire.questions import ListExports, MountAnswer, MountPath
from fs.nfs.v3.wire.rpc import RpcCaller, RpcProgram, XdrReader

NAME = "hactl-mountd"
_MOUNT, _DUMP, _UNMOUNT, _UNMOUNT_ALL, _EXPORTS = 1, 2, 3, 4, 5


class MountProtocol:
    def __init__(self, hactld: PrivilegedSide) -> None:
        self._hactld = hactld
        listing = {_DUMP: self._dump, _UNMOUNT: self._unmount, _UNMOUNT_ALL: self._unmount, _EXPORTS: self._list}
        self.program = RpcProgram(MOUNT, {1: listing, 3: {**listing, _MOUNT: self._mount}})

    async def _mount(self, arguments: XdrReader, caller: RpcCaller) -> bytes:
        question = MountPath(arguments.text(), caller.host, caller.port, caller.user)
        status, handle, flavors = MountAnswer(*await self._hactld.ask(question))
        if status:
            return rpc.numbers(status)
        return rpc.numbers(status) + rpc.opaque(bytes.fromhex(handle)) + rpc.numbers(len(flavors), *flavors)

    async def _list(self, arguments: XdrReader, caller: RpcCaller) -> bytes:
        exports = await self._hactld.ask(ListExports())
        return rpc.linked_list(rpc.text(path) + rpc.linked_list(map(rpc.text, clients)) for path, clients in exports)

    async def _dump(self, arguments: XdrReader, caller: RpcCaller) -> bytes:
        return rpc.linked_list(())

    async def _unmount(self, arguments: XdrReader, caller: RpcCaller) -> bytes:
        return b""


async def _start(hactld: PrivilegedSide, sockets: list[socket.socket], settings: object) -> RpcServer:
    server = RpcServer(MountProtocol(hactld).program)
    await server.start(sockets)
    return server


if __name__ == "__main__":
    run_parser(NAME, _start)
