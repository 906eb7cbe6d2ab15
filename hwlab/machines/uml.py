"""Driver `uml`: a host is a User-Mode Linux kernel, an ordinary process of this machine."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

from hwlab.errors import LabError
from hwlab.image.archive import run
from hwlab.image.nvme_kernel import nvme_kernel_dir
from hwlab.image.uml_kernel import uml_kernels_dir
from hwlab.machines import netns, procs
from hwlab.machines.guests import Guest, common_arguments, image_below, mac_address, recorded
from hwlab.machines.topology import MGMT, HostRole
from hwlab.paths import runtime_dir

_CACHE_PORT = 10809


def command(guest: Guest) -> list[str]:
    """The kernel to run and its command line; what a former boot left of its sockets is removed."""
    uml_dir = runtime_dir(guest.lab) / "uml"
    shutil.rmtree(uml_dir / guest.spec.name, ignore_errors=True)
    uml_dir.mkdir(parents=True, exist_ok=True)
    if guest.spec.role is HostRole.TARGET:
        saved_reservations(guest).mkdir(parents=True, exist_ok=True)
    image = image_below(guest)
    if guest.spec.uses_nbd:
        _ensure_cache(guest)
    if (kernel := _chosen_kernel(guest)) is None:
        return [str((image / "linux").resolve()), *kernel_arguments(guest, image)]
    if not kernel.exists():
        raise LabError(f"a kernel of lab {guest.lab} is gone: run `hwlab --lab {guest.lab} down`, then up")
    modules = (kernel / "lib/modules").resolve()
    return [str(kernel / "linux"), *kernel_arguments(guest, image), f"hwlab.modules={modules}"]


def _chosen_kernel(guest: Guest) -> Path | None:
    """The directory of the host's kernel, or None if it boots that of its image."""
    if guest.topology.needs_nvme_kernel(guest.spec):
        return nvme_kernel_dir(recorded(guest.lab).nvme_kernel)
    return uml_kernels_dir() / recorded(guest.lab).uml_kernels[guest.spec.kernel] if guest.spec.kernel else None


def kernel_version(guest: Guest) -> str:
    kernel = _chosen_kernel(guest) or (image_below(guest) / "linux").resolve().parent
    return next((kernel / "lib/modules").iterdir()).name


def pin(guest: Guest, pid: int) -> None:
    """Run the host and all its processes on one processor.

    Each of their system calls is a switch between two processes of this machine: between two processors that takes
    four times as long, and the whole lab with it.
    """
    usable = sorted(os.sched_getaffinity(0))
    os.sched_setaffinity(pid, {usable[list(guest.topology.hosts).index(guest.spec.name) % len(usable)]})


def saved_reservations(guest: Guest) -> Path:
    """Where a target keeps its persistent reservations: a directory of this machine, so a write is there at once."""
    return guest.directory / "reservations"


def kernel_arguments(guest: Guest, image: Path) -> list[str]:
    """The kernel command line of a host: a kernel that is a process takes its devices from there too."""
    arguments = [
        f"mem={guest.spec.memory_mb}M",
        f"ubd0={guest.directory / 'root.cow'},{image / 'root.img'}",
        "root=/dev/ubda",
        # Catch system calls by seccomp if this machine can.
        "seccomp=auto",
        # Nearly a second of each boot goes into finding the fastest RAID-6 code, which nothing here uses. The
        # name of that function depends on the version of Linux.
        "initcall_blacklist=raid6_select_algo,raid6_init",
        # Unlike Debian's other kernels, these forbid real-time scheduling once a unit uses the CPU controller.
        "cgroup_disable=cpu" if guest.spec.kernel in ("6.1", "6.12") else "rt_group_sched=0",
        "con=null",
        "con0=null,fd:1",
        f"uml_dir={runtime_dir(guest.lab) / 'uml'}",
        f"umid={guest.spec.name}",
    ]
    arguments += [
        f"vec{index}:transport=tap,ifname={netns.tap_name(guest.spec.name, network)},depth=64,gro=1"
        f",mac={mac_address(guest.spec.name, network)}"
        for index, network in enumerate(guest.spec.networks)
    ]
    disks = [f"ubd{number}={file}" for number, file in enumerate(guest.disks, start=1)]
    if guest.spec.uses_nbd:
        disks[0] = f"hwlab.cache={','.join(_cache_portal(guest))}"
    arguments += disks
    if guest.spec.role is HostRole.TARGET:
        arguments.append(f"hwlab.saved={saved_reservations(guest)}")
    return arguments + common_arguments(guest, nic="vec", first_lun="/dev/ubdb")


def _cache_portal(guest: Guest) -> tuple[str, str]:
    """Returns the address and the port of the cache in the lab's network."""
    topology = guest.topology
    return str(next(topology.networks[MGMT].hosts())), str(_CACHE_PORT + list(topology.hosts).index(guest.spec.name))


def _ensure_cache(guest: Guest) -> None:
    """Starts the server of the first disk with its write cache, unless it has outlasted a clean shutdown.

    The guest uses NBD, because the disk driver of User-Mode Linux completes a flush without telling this machine."""
    if not procs.started_by(_cache_pid(guest)):
        address, port = _cache_portal(guest)
        server = ["nbdkit", "--pidfile", str(_cache_pid(guest)), "--ipaddr", address, "--port", port]
        # The filter `fua` ends a flush in this machine's page cache, which outlives every guest.
        disk = ["--filter=fua", "file", str(next(iter(guest.disks))), "fuamode=discard"]
        if guest.spec.loses_cache:
            disk = ["--filter=cache", *disk, "cache=writeback", "cache-min-block-size=4096"]
        detached = ["sh", "-c", 'exec "$@" >"$0" 2>&1', str(guest.directory / "cache.log"), "setsid", "--wait"]
        run([*detached, *netns.entering(guest.lab), *server, *disk])


def lose_cache(guest: Guest) -> None:
    procs.kill_all(lambda: procs.started_by(_cache_pid(guest)), f"the write cache of {guest.spec.name}")


def _cache_pid(guest: Guest) -> Path:
    return guest.directory / "cache.pid"
