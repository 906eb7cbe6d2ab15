"""Driver `qemu`: a host is a QEMU that emulates its CPU, for Debian's kernels and for stopped clocks.

It boots a kernel of Debian (`hwlab.image.debian_kernel`) from the same disk image as driver `uml`. An emulated
processor is a tenth to a hundredth as fast as a real one, so a topology has only those hosts here that need it.
"""

from __future__ import annotations

import json
import os
import socket
from pathlib import Path

from hwlab.errors import LabError
from hwlab.image.archive import run
from hwlab.image.debian_kernel import cached_debian_kernel
from hwlab.image.tsc import counter_khz
from hwlab.machines import netns
from hwlab.machines.guests import Guest, common_arguments, image_below, mac_address, recorded
from hwlab.paths import runtime_dir

# The image is read by User-Mode Linux guests as well, whose locks QEMU would take for a writer's.
_NO_LOCKS = "file.locking=off,backing.file.locking=off"

# What a guest flushes is then in this machine's page cache, which outlives the emulator. Nobody waits until it is on
# this machine's disk: that takes up to a second beside other work, and no lab outlives this machine.
_NO_SYNC = "cache=unsafe"

# Places on the PCI bus decide the order in which the guest's kernel finds devices, and so their names.
_FIRST_NIC = 0x04
_FIRST_DISK = 0x08

_QUICK_BOOT = (
    "quiet",
    # No processor is emulated that could leak anything.
    "mitigations=off",
    "nokaslr",
    # QEMU translates a library again for each address at which a process maps it.
    "norandmaps",
    "audit=0",
    "apparmor=0",
    "selinux=0",
    # Certificates of modules, and devices that a host of a lab does not have: a tenth of the boot's work.
    "initcall_blacklist=load_system_certificate_list,hid_bpf_struct_ops_init,cec_init",
    # The counter is this machine's own: it continues while a guest is frozen and never wraps, which QEMU's other
    # clocks do after 5 or 43 s. The kernel's watchdog would take a busy machine for a broken counter.
    "tsc=reliable",
    "clocksource=tsc",
    # It would take a busy machine for a hung processor.
    "nowatchdog",
    "net.ifnames=0",
    # Four guests that boot at once on a busy machine need minutes.
    "systemd.default_timeout_start_sec=300",
    "udev.event_timeout=300",
)


def command(guest: Guest) -> list[str]:
    """The emulator and its arguments; makes the host's disk if it has none yet."""
    version = recorded(guest.lab).kernel
    kernel = cached_debian_kernel(version)
    if kernel is None:
        raise LabError(f"kernel {version} of lab {guest.lab} is gone: run `hwlab --lab {guest.lab} down`, then up")
    ensure_disk(root_disk(guest), image_below(guest) / "root.img")
    runtime_dir(guest.lab).mkdir(parents=True, exist_ok=True)
    return ["qemu-system-x86_64", *arguments(guest, kernel)]


def command_monitor(lab: str, host: str, name: str) -> None:
    """`stop` pauses a host with its clocks, as a hypervisor does; `cont` lets it go on."""
    with socket.socket(socket.AF_UNIX) as link, link.makefile("r") as answers:
        link.settimeout(30)
        link.connect(str(_monitor(lab, host)))
        for each in ("qmp_capabilities", name):
            link.sendall(json.dumps({"execute": each}).encode())
            answer = next(found for found in map(json.loads, answers) if found.keys() & {"return", "error"})
            if "error" in answer:
                raise LabError(f"QEMU of {host} refuses {each}: {answer['error']}")


def _monitor(lab: str, host: str) -> Path:
    return runtime_dir(lab) / f"qmp-{host}"


def root_disk(guest: Guest) -> Path:
    """The host's own disk: what it wrote, above the common image."""
    return guest.directory / "root.qcow2"


def ensure_disk(disk: Path, image: Path) -> None:
    """Make a copy-on-write disk above `image`, complete or not at all."""
    if disk.exists():
        return
    partial = disk.with_name(f".{disk.name}.{os.getpid()}")
    run(["qemu-img", "create", "-q", "-f", "qcow2", "-b", str(image), "-F", "raw", str(partial)])
    partial.replace(disk)


def arguments(guest: Guest, kernel: Path) -> list[str]:
    """`kernel`: its directory in the cache."""
    spec = guest.spec
    result = [
        "-name", spec.name,
        "-nodefaults", "-no-user-config",
        "-machine", "pc",
        # When this cache of translated code is full, QEMU empties it, and the daemons stall for seconds.
        "-accel", "tcg,tb-size=1024",
        # On newer processors programs use wider registers, which cost more to emulate than they save.
        "-cpu", "Nehalem",
        "-smp", str(spec.cpus),
        "-m", str(spec.memory_mb),
        "-display", "none",
        "-chardev", "stdio,id=console,signal=off",
        "-serial", "chardev:console",
        "-qmp", f"unix:{_monitor(guest.lab, spec.name)},server=on,wait=off",
        "-kernel", str(kernel / "vmlinuz"),
        "-initrd", str(kernel / "initrd"),
        "-append", " ".join(kernel_arguments(guest)),
    ]  # fmt: skip
    for index, network in enumerate(spec.networks):
        tap = f"tap,id={network},ifname={netns.tap_name(spec.name, network)},script=no,downscript=no"
        nic = f"virtio-net-pci,netdev={network},mac={mac_address(spec.name, network)},romfile="
        result += ["-netdev", tap, "-device", f"{nic},addr={_FIRST_NIC + index:#x}"]
    disks = [f"file={root_disk(guest)},format=qcow2,{_NO_SYNC},{_NO_LOCKS}"]
    disks += [f"file={kernel / 'modules.img'},format=raw,readonly=on"]
    # Every write is in this machine's page cache before it is acknowledged to the guest.
    disks += [f"file={file},format=raw,{_NO_SYNC}" for file in guest.disks]
    for index, disk in enumerate(disks):
        result += ["-drive", f"if=none,id=disk{index},{disk}"]
        place = f"addr={_FIRST_DISK + index:#x}"
        if spec.disk_bus == "virtio-scsi" and index >= len(disks) - len(spec.disks_mb):
            result += ["-device", f"virtio-scsi-pci,id=scsi{index},{place}"]
            result += ["-device", f"scsi-hd,bus=scsi{index}.0,drive=disk{index}"]
        else:
            result += ["-device", f"virtio-blk-pci,drive=disk{index},{place}"]
    return result


def kernel_arguments(guest: Guest) -> list[str]:
    """The kernel command line: /dev/vda is the root, /dev/vdb the kernel's modules, then come logical units."""
    return [
        "console=ttyS0",
        *_QUICK_BOOT,
        # A guest that measures the counter's speed itself, on a busy machine, may be wrong by a factor.
        f"tsc_early_khz={counter_khz()}",
        *common_arguments(guest, nic="eth", first_lun="/dev/vdc"),
    ]
