"""A volatile write cache in front of a disk's file, which loses every write that the guest has not flushed.

nbdkit's cache filter holds the writes. The guest uses NBD, because the disk driver of User-Mode Linux completes a flush
without telling this machine.
"""

from __future__ import annotations

from pathlib import Path

from hwlab.image.archive import run
from hwlab.machines import netns, procs
from hwlab.machines.guests import Guest
from hwlab.machines.topology import MGMT

_FIRST_PORT = 10809


def portal(guest: Guest) -> tuple[str, str]:
    """Returns the address and the port of the cache in the lab's network."""
    topology = guest.topology
    return str(next(topology.networks[MGMT].hosts())), str(_FIRST_PORT + list(topology.hosts).index(guest.spec.name))


def ensure(guest: Guest) -> None:
    """Starts the cache unless it has outlasted a clean shutdown, and returns when it listens."""
    if not procs.started_by(_pid_file(guest)):
        address, port = portal(guest)
        server = ["nbdkit", "--pidfile", str(_pid_file(guest)), "--ipaddr", address, "--port", port]
        # The filter `fua` ends a flush in this machine's page cache, which outlives every guest.
        disk = ["--filter=cache", "--filter=fua", "file", str(next(iter(guest.disks))), "fuamode=discard"]
        detached = ["sh", "-c", 'exec "$@" >"$0" 2>&1', str(guest.directory / "cache.log"), "setsid", "--wait"]
        run([*detached, *netns.entering(guest.lab), *server, *disk, "cache=writeback", "cache-min-block-size=4096"])


def lose(guest: Guest) -> None:
    procs.kill_all(lambda: procs.started_by(_pid_file(guest)), f"the write cache of {guest.spec.name}")


def _pid_file(guest: Guest) -> Path:
    return guest.directory / "cache.pid"
