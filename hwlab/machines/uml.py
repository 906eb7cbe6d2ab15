"""Driver `uml`: a host is a User-Mode Linux kernel, an ordinary process of this machine."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

from hwlab.errors import LabError
from hwlab.image.nvme_kernel import nvme_kernel_dir
from hwlab.image.uml_kernel import uml_kernels_dir
from hwlab.machines import netns, write_cache
from hwlab.machines.guests import Guest, common_arguments, image_below, mac_address, recorded
from hwlab.machines.topology import HostRole
from hwlab.paths import runtime_dir


def command(guest: Guest) -> list[str]:
    """The kernel to run and its command line; what a former boot left of its sockets is removed."""
    uml_dir = runtime_dir(guest.lab) / "uml"
    shutil.rmtree(uml_dir / guest.spec.name, ignore_errors=True)
    uml_dir.mkdir(parents=True, exist_ok=True)
    if guest.spec.role is HostRole.TARGET:
        saved_reservations(guest).mkdir(parents=True, exist_ok=True)
    image = image_below(guest)
    if guest.spec.loses_cache:
        write_cache.ensure(guest)
    if guest.topology.needs_nvme_kernel(guest.spec):
        kernel = nvme_kernel_dir(recorded(guest.lab).nvme_kernel)
    elif guest.spec.kernel:
        kernel = uml_kernels_dir() / recorded(guest.lab).uml_kernels[guest.spec.kernel]
    else:
        return [str((image / "linux").resolve()), *kernel_arguments(guest, image)]
    if not kernel.exists():
        raise LabError(f"a kernel of lab {guest.lab} is gone: run `hwlab --lab {guest.lab} down`, then up")
    modules = (kernel / "lib/modules").resolve()
    return [str(kernel / "linux"), *kernel_arguments(guest, image), f"hwlab.modules={modules}"]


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
    if guest.spec.loses_cache:
        disks[0] = f"hwlab.cache={','.join(write_cache.portal(guest))}"
    arguments += disks
    if guest.spec.role is HostRole.TARGET:
        arguments.append(f"hwlab.saved={saved_reservations(guest)}")
    return arguments + common_arguments(guest, nic="vec", first_lun="/dev/ubdb")
