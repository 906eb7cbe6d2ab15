"""Measures the client pause of one failover or planned move, whichever cluster manager serves the clients."""

import json
import random
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from hwlab.bench.measurement import Measurement
from hwlab.checker.gather import Row
from hwlab.errors import LabError
from hwlab.machines.protocols import Host
from hwlab.machines.topology import LAN
from hwlab.runner.feed import Feed, run_script

ANSWER_S = 300.0
SETTLE_S = 3.0
"""The time for which the load runs before an event, so that the primary has recorded its connections."""
CROWD_FIRST = 52
"""The host number of the first of many clients."""
MOUNT = """
for pair; do
    mkdir -p ${pair#*=}
    mountpoint -q ${pair#*=} || mount -t nfs -o vers=4.2,hard ${pair%=*}:/ ${pair#*=} || exit
done
"""


def start_script(client: Host, name: str, ready: str, **settings: Any) -> Feed:
    start = partial(client.command.start, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
    feed = run_script(start, Path(__file__).with_name(name), **settings)
    if feed.next(ready, ANSWER_S) is None:
        with closing(feed):
            raise LabError(f"{name} {feed.fate()}")
    return feed


def ask(feed: Feed, command: str, kind: str) -> Row:
    if (answer := feed.ask(command, kind, ANSWER_S)) is None:
        raise LabError(f"the client load {feed.fate()}")
    return answer


def start_crowd(client: Host, primary: Host, *, count: int, opens: int, locks: int) -> Feed:
    """Starts `many_clients.py` on the volume v1 of the default topology."""
    names = f"for c in range({count}):\n for f in range({opens}): open(f'{{c}}.{{f}}', 'w')"
    primary.sh('mkdir -p /srv/v1/export/many; cd /srv/v1/export/many; python3 -c "$1"; sync', names, timeout_s=ANSWER_S)
    place = {"network": "10.77.1.", "first": CROWD_FIRST, "prefix": 24, "server": "10.77.1.50", "link": LAN}
    return start_script(client, "many_clients.py", "ready", count=count, opens=opens, locks=locks, **place)


def mount_point(address: str) -> str:
    return f"/run/bench/{address}"


@contextmanager
def mounted(client: Host, addresses: Sequence[str]) -> Iterator[list[str]]:
    """Yields the mount points. They stay after an error, because an unmount could wait for a lost server."""
    points = list(map(mount_point, addresses))
    client.sh(MOUNT, *map("=".join, zip(addresses, points, strict=True)), timeout_s=ANSWER_S)
    yield points
    client.sh('umount "$@"', *points, timeout_s=ANSWER_S)


@contextmanager
def load(client: Host, directories: Sequence[str]) -> Iterator[Feed]:
    with closing(start_script(client, "load.py", "started", directories=directories)) as feed:
        yield feed


def observe(feed: Feed, event: Callable[[], object], *, settle_s: float = SETTLE_S) -> Row:
    """The random delay keeps the event from following a timer at a fixed distance."""
    time.sleep(settle_s + random.random())
    ask(feed, "mark", "marked")
    began_s = time.monotonic()
    event()
    command_ms = round((time.monotonic() - began_s) * 1000)
    found = ask(feed, "check", "checked")
    return {"pauses_ms": found["pauses_ms"], "problems": found["problems"], "command_ms": command_ms}


def record(measurement: Measurement, row: str, run: Mapping[str, Any]) -> None:
    """The slowest application counts."""
    measurement.add_run(row, None if run["problems"] else max(run["pauses_ms"]))
    measurement.details.append({"row": row, **run})
    measurement.log(json.dumps(measurement.details[-1]))
