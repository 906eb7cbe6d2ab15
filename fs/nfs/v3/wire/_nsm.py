"""hactl-rpc, the parser of hactl-statd: the port mapper, and the protocol of the status monitor (NSM).

`fs/nfs/v3/_monitor.py` keeps the state. The protocol is in chapter 11 of X/Open's XNFS, and lockd's side in
fs/lockd/mon.c.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import sys
import time
from typing import Any

from fs.nfs.v3.monitored import COOKIE_BYTES, host_address
from fs.nfs.v3.wire import portmap, rpc
from fs.nfs.v3.wire._sandbox import PrivilegedSide
from fs.nfs.v3.wire._transport import RpcServer, start_task
from fs.nfs.v3.wire.portmap import NLM, NSM, PortMapper, is_local
from fs.nfs.v3.wire.questions import (
    AwaitNotices,
    FindCookie,
    LockdStopped,
    MonitorHost,
    NoticeAcknowledged,
    UnmonitorHost,
)
from fs.nfs.v3.wire.rpc import RpcCall, RpcCaller, RpcProgram, XdrReader

NAME = "hactl-rpc"
LOOPBACK = "127.0.0.1"
_STAT, _MON, _UNMON, _NOTIFY = 1, 2, 3, 6
_NLM_VERSION, _NLM_HOST_RESTARTED = 3, 16
_SUCCEEDED, _FAILED = 0, 1
_RETRY_S, _RETRY_S_MAX = 0.25, 1.0
_LOCKD_WITHIN_S = 10.0


class NsmProtocol:
    def __init__(self, monitor: PrivilegedSide, state: int) -> None:
        self._monitor = monitor
        self._state = state
        procedures = {_STAT: self._stat, _MON: self._mon, _UNMON: self._unmon, _NOTIFY: self._host_restarted}
        self.server = RpcServer(RpcProgram(NSM, {1: procedures}))

    def lockd_stopped(self) -> None:
        self._monitor.tell(LockdStopped())

    async def _stat(self, arguments: XdrReader, caller: RpcCaller) -> bytes:
        return rpc.numbers(_SUCCEEDED, self._state)

    async def _mon(self, arguments: XdrReader, caller: RpcCaller) -> bytes:
        name, _ = arguments.text(), arguments.text()
        arguments.fixed(12)  # The program, version and procedure to call back are always those of lockd.
        cookie = arguments.fixed(COOKIE_BYTES)
        if not is_local(caller):
            return rpc.numbers(_FAILED, 0)
        if (host := host_address(name)) is None:
            log(f"cannot monitor {name!r}, so its locks are refused; set fs.nfs.nsm_use_hostnames to 0")
            return rpc.numbers(_FAILED, 0)
        recorded, host_state = await self._monitor.ask(MonitorHost(host, cookie.hex()))
        return rpc.numbers(_SUCCEEDED if recorded else _FAILED, host_state)

    async def _unmon(self, arguments: XdrReader, caller: RpcCaller) -> bytes:
        if (host := host_address(arguments.text())) and is_local(caller):
            self._monitor.tell(UnmonitorHost(host))
        return rpc.numbers(self._state)

    async def _host_restarted(self, arguments: XdrReader, caller: RpcCaller) -> bytes:
        """Makes lockd free the locks of the sender. The name in the call is ignored, so no host can free another's."""
        _, state, host = arguments.text(), arguments.number(), caller.host
        if cookie := bytes.fromhex(await self._monitor.ask(FindCookie(host))):
            call = RpcCall(NLM, _NLM_VERSION, _NLM_HOST_RESTARTED, rpc.text(host) + rpc.numbers(state) + cookie)
            if await self.server.datagrams[LOOPBACK].call(LOOPBACK, portmap.NLM_PORT, call, _LOCKD_WITHIN_S) is None:
                raise TimeoutError("lockd does not reply")  # The client repeats its notice after an error.
        return b""

    async def notify(self, addresses: list[str]) -> None:
        """Tells the hosts that the monitor names to reclaim, until they acknowledge it or the monitor names others."""
        notifying: set[asyncio.Task[None]] = set()
        while True:
            hosts = await self._monitor.ask(AwaitNotices())
            for task in notifying:
                task.cancel()
            for host in hosts:
                if own := [address for address in addresses if (":" in address) == (":" in host)]:
                    start_task(notifying, self._notify_host(host, own))

    async def _notify_host(self, host: str, addresses: list[str]) -> None:
        """It is not known which of two floating IPs the client uses, so it gets a notice from each."""
        await asyncio.gather(*(self._notify_from(own, host) for own in addresses))
        self._monitor.tell(NoticeAcknowledged(host))

    async def _notify_from(self, own: str, host: str) -> None:
        datagrams, within_s = self.server.datagrams[own], _RETRY_S
        notice = RpcCall(NSM, 1, _NOTIFY, rpc.text(own) + rpc.numbers(self._state))
        while True:
            answer = await datagrams.call(host, portmap.PORTMAP_PORT, portmap.statd_question(host), within_s)
            if answer is not None:
                if (port := portmap.statd_port(host, answer)) is None:
                    await asyncio.sleep(within_s)
                elif await datagrams.call(host, port, notice, within_s) is not None:
                    return
            within_s = min(2 * within_s, _RETRY_S_MAX)


async def start(monitor: PrivilegedSide, sockets: list[socket.socket], settings: dict[str, Any]) -> object:
    nsm = NsmProtocol(monitor, settings["state"])
    port_mapper = RpcServer(PortMapper(settings["versions"], nsm.lockd_stopped).program)
    for server, port in ((nsm.server, portmap.NSM_PORT), (port_mapper, portmap.PORTMAP_PORT)):
        await server.start(sock for sock in sockets if sock.getsockname()[1] == port)
    return port_mapper, asyncio.create_task(nsm.notify(settings["addresses"]))


def log(text: str) -> None:
    with contextlib.suppress(OSError):
        print(time.strftime("%F %T"), text, file=sys.stderr)
