"""What this host's kernel knows of the heartbeat links: carrier, address, route. A change is reported at once.

A process of its own looks (`python -m nodewatch.liveness._links`, started by node watch, ends with it): the
kernel may keep such a question waiting, and no heartbeat shall wait for it. It asks `ip`: pyroute2 would take 20 MB.
"""

from __future__ import annotations

import json
import os
import select
import subprocess
import sys
import time
from typing import TYPE_CHECKING, Any

from fs.shared._link_events import ADDRESSES_AND_ROUTES, LINKS, NetworkEvents, is_about_host_path

if TYPE_CHECKING:  # the process itself needs none of it
    from nodewatch.config.cluster import ClusterConfig, NodeConfig

_GROUPS = LINKS | ADDRESSES_AND_ROUTES[4] | ADDRESSES_AND_ROUTES[6]
_PAUSE_S = 0.02
"""Between two looks: events come in bursts, and a router's table may change all the time."""


class LinkMonitor:
    """Node watch's end: a readable descriptor, and what was reported."""

    def __init__(self, config: ClusterConfig, me: NodeConfig) -> None:
        """Raises OSError: the process cannot be started."""
        others = [node for node in config.nodes if node.number != me.number]
        links = [[address, *(node.addresses[link] for node in others)] for link, address in enumerate(me.addresses)]
        self._process = subprocess.Popen(
            [sys.executable, "-m", "nodewatch.liveness._links", json.dumps(links)],
            stdin=subprocess.PIPE,  # its end tells the process that we ended
            stdout=subprocess.PIPE,
        )
        assert self._process.stdout is not None
        self._reports = self._process.stdout
        os.set_blocking(self._reports.fileno(), False)
        self._rest = b""

    def fileno(self) -> int:
        return self._reports.fileno()

    def take(self) -> dict[int, str] | None:
        """By link, what keeps it from working, "" = nothing; empty = no news. None = the process ended: nothing is
        known any more."""
        try:
            data = os.read(self._reports.fileno(), 65536)
        except BlockingIOError:
            return {}
        if not data:
            return None
        *lines, self._rest = (self._rest + data).split(b"\n")
        return dict(enumerate(json.loads(lines[-1]))) if lines else {}

    def close(self) -> None:
        with self._process:  # closes the pipes, and waits
            self._process.kill()


def main() -> None:
    """Write the state of every link, one JSON list a line, now and at each change, until the other end hangs up."""
    os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))  # node watch's own priority is not for this
    links: list[list[str]] = json.loads(sys.argv[1])
    events = NetworkEvents(_GROUPS, lambda message: not is_about_host_path(message))
    reported: list[str] = []
    while True:
        if events.changed():
            interfaces = _ip("address", "show", check=True)
            found = [trouble_of(interfaces, address, peers) for address, *peers in links]
            if found != reported:
                reported = found
                print(json.dumps(found), flush=True)
        if sys.stdin in select.select([events, sys.stdin], [], [])[0]:
            return
        time.sleep(_PAUSE_S)


def trouble_of(interfaces: list[Any], address: str, peers: list[str]) -> str:
    """Why nothing can be heard at `address` or sent to any of `peers`; "" = nothing is known against it."""
    holder = next((each for each in interfaces if any(has["local"] == address for has in each["addr_info"])), None)
    if holder is None:
        # An address of the loopback network need not be listed.
        local = any(route.get("type") == "local" for route in _ip("route", "get", address))
        return "" if local else f"no interface has the address {address}"
    if "UP" not in holder["flags"]:
        return f"{holder['ifname']} is down"
    if "LOWER_UP" not in holder["flags"]:
        return f"{holder['ifname']} has no carrier"
    if peers and not any(_ip("route", "get", peer) for peer in peers):
        return f"no route to {', '.join(peers)}"
    return ""


def _ip(*words: str, check: bool = False) -> Any:
    done = subprocess.run(["ip", "-json", *words], capture_output=True, check=check)
    return [] if done.returncode else json.loads(done.stdout)


if __name__ == "__main__":
    main()
