"""The status monitor (NSM) of a volume: it records the hosts that have locks, and passes on notices of restarts.

`monitored.py` has the rules. The protocol is in chapter 11 of X/Open's XNFS, and lockd's side in fs/lockd/mon.c.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable

from fs.nfs.v3 import _lockd, portmap, rpc
from fs.nfs.v3._monitor_record import MonitorRecord
from fs.nfs.v3._transport import RpcServer, start_task
from fs.nfs.v3.monitored import COOKIE_BYTES, Monitored, StatdReport, host_address
from fs.nfs.v3.portmap import NLM, NSM, is_local
from fs.nfs.v3.rpc import RpcCall, RpcCaller, RpcProgram, XdrReader

LOOPBACK = "127.0.0.1"
FORGET_AFTER_S = 30.0
"""lockd also unmonitors every host when it stops, although they have locks. It unregisters its ports right after."""
_STAT, _MON, _UNMON, _NOTIFY = 1, 2, 3, 6
_NLM_VERSION, _NLM_HOST_RESTARTED = 3, 16
_SUCCEEDED, _FAILED = 0, 1
_RETRY_S, _RETRY_S_MAX = 0.25, 1.0
_LOCKD_WITHIN_S = 10.0


class StatusMonitor:
    def __init__(
        self, record: MonitorRecord, publish: Callable[[StatdReport], None], log: Callable[[str], None]
    ) -> None:
        self._record = record
        self._publish = publish
        self._log = log
        self._monitored = record.read()
        self._writing = asyncio.Lock()
        self._silent = set(self._monitored.awaited)
        self._acknowledged_s = 0.0
        self._notifying: set[asyncio.Task[None]] = set()
        self._forgetting: dict[str, asyncio.Task[None]] = {}
        procedures = {_STAT: self._stat, _MON: self._monitor, _UNMON: self._unmonitor, _NOTIFY: self._host_restarted}
        self.server = RpcServer(RpcProgram(NSM, {1: procedures}))

    def report(self) -> None:
        hosts, silent = tuple(sorted(self._monitored.cookies)), tuple(sorted(self._silent))
        self._publish(StatdReport(os.getpid(), hosts, bool(self._monitored.awaited), silent, self._acknowledged_s))

    async def _change(self, change: Callable[[Monitored], Monitored], *, durable: bool = False) -> bool:
        """Returns False if a new host (V1), or a change that must be `durable`, could not be recorded.

        Other changes take effect even if the write fails, because the disk then merely lists too many hosts. Refusing
        a host that is listed would make its client give up the locks that it is reclaiming."""
        async with self._writing:
            changed = change(self._monitored)
            if changed == self._monitored:
                return True
            try:
                await asyncio.to_thread(self._record.write, changed)
            except OSError as error:
                self._log(f"cannot record the hosts that have NFSv3 locks: {error}")
                if durable or not changed.hosts <= self._monitored.hosts:
                    return False
            self._monitored = changed
            self.report()
            return True

    async def _stat(self, arguments: XdrReader, caller: RpcCaller) -> bytes:
        return rpc.numbers(_SUCCEEDED, self._monitored.state)

    async def _monitor(self, arguments: XdrReader, caller: RpcCaller) -> bytes:
        name, _ = arguments.text(), arguments.text()
        arguments.fixed(12)  # The program, version and procedure to call back are always those of lockd.
        cookie = arguments.fixed(COOKIE_BYTES)
        if not is_local(caller):
            return rpc.numbers(_FAILED, 0)
        if (host := host_address(name)) is None:
            self._log(f"cannot monitor {name!r}, so its locks are refused; set fs.nfs.nsm_use_hostnames to 0")
            return rpc.numbers(_FAILED, 0)
        self._keep(host)
        recorded = await self._change(lambda monitored: monitored.with_host(host, cookie))
        return rpc.numbers(_SUCCEEDED if recorded else _FAILED, _lockd.host_state())

    async def _unmonitor(self, arguments: XdrReader, caller: RpcCaller) -> bytes:
        host = host_address(arguments.text()) or ""
        if is_local(caller) and host in self._monitored.cookies and host not in self._forgetting:
            self._forgetting[host] = asyncio.create_task(self._forget(host))
        return rpc.numbers(self._monitored.state)

    async def _forget(self, host: str) -> None:
        await asyncio.sleep(FORGET_AFTER_S)
        del self._forgetting[host]  # From now on, the task is not cancelled in the middle of a write.
        await self._change(lambda monitored: monitored.without_host(host))

    def _keep(self, host: str) -> None:
        if (task := self._forgetting.pop(host, None)) is not None:
            task.cancel()

    def lockd_stopped(self) -> None:
        for host in list(self._forgetting):
            self._keep(host)

    async def _host_restarted(self, arguments: XdrReader, caller: RpcCaller) -> bytes:
        """Makes lockd free the locks of the sender. The name in the call is ignored, so no host can free another's."""
        _, state, host = arguments.text(), arguments.number(), caller.host
        if (cookie := self._monitored.cookies.get(host)) is not None:
            call = RpcCall(NLM, _NLM_VERSION, _NLM_HOST_RESTARTED, rpc.text(host) + rpc.numbers(state) + cookie)
            if await self.server.datagrams[LOOPBACK].call(LOOPBACK, portmap.NLM_PORT, call, _LOCKD_WITHIN_S) is None:
                raise TimeoutError("lockd does not reply")  # The client repeats its notice after an error.
        return b""

    def notify(self, addresses: list[str]) -> None:
        """Tells the awaited hosts to reclaim, until they acknowledge it or the grace period ends."""
        self._stop_notifying()
        for host in self._silent:
            if own := [address for address in addresses if (":" in address) == (":" in host)]:
                start_task(self._notifying, self._notify_host(host, own))

    def _stop_notifying(self) -> None:
        for task in self._notifying:
            task.cancel()

    async def _notify_host(self, host: str, addresses: list[str]) -> None:
        """It is not known which of two floating IPs the client uses, so it gets a notice from each."""
        await asyncio.gather(*(self._notify_from(own, host) for own in addresses))
        self._silent.discard(host)
        self._acknowledged_s = time.monotonic()
        self.report()

    async def _notify_from(self, own: str, host: str) -> None:
        socket, within_s = self.server.datagrams[own], _RETRY_S
        notice = RpcCall(NSM, 1, _NOTIFY, rpc.text(own) + rpc.numbers(self._monitored.state))
        while True:
            answer = await socket.call(host, portmap.PORTMAP_PORT, portmap.statd_question(host), within_s)
            if answer is not None:
                if (port := portmap.statd_port(host, answer)) is None:
                    await asyncio.sleep(within_s)
                elif await socket.call(host, port, notice, within_s) is not None:
                    return
            within_s = min(2 * within_s, _RETRY_S_MAX)

    async def end_grace(self) -> None:
        """The awaited hosts are forgotten first, so that none can reclaim a lock that another has taken since.
        If that cannot be recorded, the grace period continues, and hactld asks again."""
        self._stop_notifying()
        for host in sorted(self._silent):
            self._log(f"{host} did not acknowledge the failover, and has lost any NFSv3 locks that it did not reclaim")
        self._silent.clear()
        if await self._change(lambda monitored: monitored._replace(awaited=frozenset()), durable=True):
            _lockd.end_grace()
