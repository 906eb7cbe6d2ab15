"""hactl-statd, the port mapper and status monitor of one volume. This process survives restarts of hactld.

A backup node starts it in advance, and it begins when it reads a line. It then publishes a `StatdReport`, and takes two
orders from hactld as signals.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import signal
import sys
import time
from pathlib import Path

from fs.kernel._atomic_file import write_atomic
from fs.kernel.record import Room
from fs.nfs.v3._monitor import LOOPBACK, StatusMonitor
from fs.nfs.v3._monitor_record import MonitorRecord
from fs.nfs.v3._transport import RpcServer, bind, start_task
from fs.nfs.v3.monitored import StatdReport
from fs.nfs.v3.portmap import NSM_PORT, PORTMAP_PORT, PortMapper

NAME = "hactl-statd"
NOTIFY, END_GRACE = signal.SIGUSR1, signal.SIGUSR2


def main() -> None:
    report, settings = Path(sys.argv[1]), json.loads(sys.argv[2])
    if sys.stdin.readline():
        Path("/proc/self/comm").write_text(NAME)
        partitions, *place = settings["room"]
        record = MonitorRecord(Room(tuple(partitions), *place))
        asyncio.run(_serve(record, report, settings["addresses"], settings["versions"]))


async def _serve(record: MonitorRecord, path: Path, addresses: list[str], versions: list[str]) -> None:
    def publish(report: StatdReport) -> None:
        with contextlib.suppress(OSError):  # A full /run must not cost a client its lock.
            write_atomic(path, report.encode(), stable=False)

    monitor = StatusMonitor(record, publish, _log)
    port_mapper = RpcServer(PortMapper(versions, monitor.lockd_stopped).program)
    await monitor.server.start(bind([LOOPBACK, *addresses], NSM_PORT))
    await port_mapper.start(bind([LOOPBACK, *addresses], PORTMAP_PORT))
    loop, ending = asyncio.get_running_loop(), set[asyncio.Task[None]]()
    loop.add_signal_handler(NOTIFY, monitor.notify, addresses)
    loop.add_signal_handler(END_GRACE, lambda: start_task(ending, monitor.end_grace()))
    monitor.report()
    await asyncio.Event().wait()


def _log(text: str) -> None:
    with contextlib.suppress(OSError):
        print(time.strftime("%F %T"), text, file=sys.stderr)


if __name__ == "__main__":
    main()
