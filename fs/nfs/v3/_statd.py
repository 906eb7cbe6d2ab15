"""hactl-statd, the port mapper and status monitor of one volume. This process survives restarts of hactld.

A backup node starts it in advance, and it begins when it reads a line. It then publishes a `StatdReport`, and takes two
orders from hactld as signals. It keeps the record as root, and reads no packets: its child hactl-rpc has the sockets.
Each of the two ends with the other, so hactld watches only this one.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import signal
import socket
import sys
import traceback
from pathlib import Path
from typing import NoReturn

from fs.kernel.record import Room
from fs.nfs.v3._monitor import StatusMonitor
from fs.nfs.v3._monitor_record import MonitorRecord
from fs.nfs.v3._parser import answer_parser, hand_over
from fs.nfs.v3.monitored import StatdReport
from fs.nfs.v3.wire import _nsm
from fs.nfs.v3.wire._sandbox import run_parser
from fs.nfs.v3.wire._transport import start_task
from fs.nfs.v3.wire.portmap import NSM_PORT, PORTMAP_PORT
from fs.shared._atomic_file import write_atomic

NAME = "hactl-statd"
NOTIFY, END_GRACE = signal.SIGUSR1, signal.SIGUSR2


def main() -> None:
    report, settings = Path(sys.argv[1]), json.loads(sys.argv[2])
    partitions, *place = settings["room"]
    record = MonitorRecord(Room(tuple(partitions), *place))
    signal.signal(signal.SIGCHLD, lambda number, frame: _end("has ended or was stopped"))
    with _fork_parser() as channel:
        asyncio.run(_serve(channel, record, report, settings["addresses"], settings["versions"]))


def _fork_parser() -> socket.socket:
    ours, theirs = socket.socketpair()
    if os.fork():
        theirs.close()
        return ours
    try:
        os.dup2(theirs.fileno(), 0)
        ours.close()
        theirs.close()
        run_parser(_nsm.NAME, _nsm.start)
    except Exception:
        traceback.print_exc()
    finally:
        os._exit(1)


async def _serve(
    channel: socket.socket, record: MonitorRecord, path: Path, addresses: list[str], versions: list[str]
) -> None:
    def publish(report: StatdReport) -> None:
        with contextlib.suppress(OSError):  # A full /run must not cost a client its lock.
            write_atomic(path, report.encode(), stable=False)

    if not sys.stdin.readline():  # The loop has nothing else to do yet, and a failover need not create it.
        os._exit(0)
    Path("/proc/self/comm").write_text(NAME)
    monitor = StatusMonitor(record, publish, _nsm.log)
    settings = {"state": monitor.state, "addresses": addresses, "versions": versions}
    hand_over(channel, [_nsm.LOOPBACK, *addresses], [NSM_PORT, PORTMAP_PORT], settings)
    loop, ending = asyncio.get_running_loop(), set[asyncio.Task[None]]()
    loop.add_signal_handler(NOTIFY, monitor.notify)
    loop.add_signal_handler(END_GRACE, lambda: start_task(ending, monitor.end_grace()))
    monitor.report()
    _end(await answer_parser(channel, monitor.answerers))


def _end(outcome: str) -> NoReturn:
    """Does not wait for a write to the record, which survives an interruption."""
    _nsm.log(f"{_nsm.NAME} {outcome}, so {NAME} ends to be replaced")
    os._exit(1)


if __name__ == "__main__":
    main()
