"""The status monitor (NSM) of a volume: it records the hosts that have locks, and knows which must reclaim them.

`monitored.py` has the rules, and `wire/_nsm.py` speaks the protocol.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable

from fs.nfs.v3 import _lockd
from fs.nfs.v3._monitor_record import MonitorRecord
from fs.nfs.v3._parser import Answerers
from fs.nfs.v3.monitored import Monitored, StatdReport
from fs.nfs.v3.wire.questions import (
    AwaitNotices,
    FindCookie,
    LockdStopped,
    MonitorHost,
    NoticeAcknowledged,
    UnmonitorHost,
)

FORGET_AFTER_S = 30.0
"""lockd also unmonitors every host when it stops, although they have locks. It unregisters its ports right after."""


class StatusMonitor:
    def __init__(
        self, record: MonitorRecord, publish: Callable[[StatdReport], None], log: Callable[[str], None]
    ) -> None:
        self._record = record
        self._publish = publish
        self._log = log
        self._monitored = record.read()
        self.state = self._monitored.state
        self._writing = asyncio.Lock()
        self._silent = set(self._monitored.awaited)
        self._acknowledged_s = 0.0
        self._notices: asyncio.Queue[list[str]] = asyncio.Queue()
        self._forgetting: dict[str, asyncio.Task[None]] = {}
        self.answerers: Answerers = {
            MonitorHost: self._monitor,
            UnmonitorHost: self._unmonitor,
            LockdStopped: self._lockd_stopped,
            FindCookie: self._cookie,
            AwaitNotices: lambda question: self._notices.get(),
            NoticeAcknowledged: self._acknowledged,
        }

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

    async def _monitor(self, question: MonitorHost) -> tuple[bool, int]:
        host, cookie = question.host, bytes.fromhex(question.cookie)
        self._keep(host)
        recorded = await self._change(lambda monitored: monitored.with_host(host, cookie))
        return recorded, _lockd.host_state()

    async def _unmonitor(self, question: UnmonitorHost) -> None:
        if (host := question.host) in self._monitored.cookies and host not in self._forgetting:
            self._forgetting[host] = asyncio.create_task(self._forget(host))

    async def _forget(self, host: str) -> None:
        await asyncio.sleep(FORGET_AFTER_S)
        del self._forgetting[host]  # From now on, the task is not cancelled in the middle of a write.
        await self._change(lambda monitored: monitored.without_host(host))

    def _keep(self, host: str) -> None:
        if (task := self._forgetting.pop(host, None)) is not None:
            task.cancel()

    async def _lockd_stopped(self, question: LockdStopped) -> None:
        for host in list(self._forgetting):
            self._keep(host)

    async def _cookie(self, question: FindCookie) -> str:
        return self._monitored.cookies.get(question.host, b"").hex()

    def notify(self) -> None:
        """Has the awaited hosts told to reclaim, until they acknowledge it or the grace period ends."""
        self._notices.put_nowait(sorted(self._silent))

    async def _acknowledged(self, question: NoticeAcknowledged) -> None:
        if question.host in self._silent:
            self._silent.remove(question.host)
            self._acknowledged_s = time.monotonic()
            self.report()

    async def end_grace(self) -> None:
        """The awaited hosts are forgotten first, so that none can reclaim a lock that another has taken since.
        If that cannot be recorded, the grace period continues, and hactld asks again."""
        self._notices.put_nowait([])
        for host in sorted(self._silent):
            self._log(f"{host} did not acknowledge the failover, and has lost any NFSv3 locks that it did not reclaim")
        self._silent.clear()
        if await self._change(lambda monitored: monitored._replace(awaited=frozenset()), durable=True):
            _lockd.end_grace()
