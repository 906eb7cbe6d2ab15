"""Drivers `uml` and `qemu`: every host is an emulated machine in the network namespace of its lab.

What there is of a lab on this machine, and so what `down` has to remove:

- one network namespace (bridges and taps go with it);
- processes, all of them inside that namespace: that is how they are found, whoever started them;
- two directories (state: disks, logs, records; runtime: sockets). No mounts.

A User-Mode Linux guest is one kernel process, which leads a session, a few helpers (disk I/O), and one traced process
per guest process; a QEMU guest is one process. All of them have the command line that the guest was started with, which
tells one guest's processes from another's.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import time
from pathlib import Path

from hwlab.errors import LabError, LabLost
from hwlab.image.archive import run
from hwlab.image.build import ensure_image
from hwlab.image.debian_kernel import ensure_debian_kernel
from hwlab.image.nvme_kernel import ensure_nvme_kernel
from hwlab.image.preconditions import preconditions
from hwlab.image.uml_kernel import ensure_uml_kernel
from hwlab.machines import bmc, lab_record, netns, procs, qemu, ssh, uml
from hwlab.machines.guests import Guest, key_file
from hwlab.machines.protocols import Host, Lab, PowerState
from hwlab.machines.ssh import SshCommand, in_parallel
from hwlab.machines.topology import MGMT, QEMU, UML, HostRole, HostSpec
from hwlab.paths import LogFunction, runtime_dir, state_dir

# A whole lab boots in about 12 s on two idle cores, and in a minute if QEMU emulates its processors; a busy machine may
# take several times as long. A key exchange alone takes an emulated processor a second.
BOOT_TIMEOUT_S, SLOW_BOOT_TIMEOUT_S = 120, 580
SLOW_HANDSHAKE_S = 30
BOOT_NICENESS = 2
"""Every guest of a QEMU lab has it until the next `up`. A boot keeps a core busy, which the primary needs more."""
KERNEL_LIST_VARIABLE = "HWLAB_KERNEL_LIST"
"""If it names a file, each new lab appends the versions of its kernels."""

# A User-Mode Linux guest that reboots runs its own argv[0] again, in the same process and with all its descriptors, so
# that its own taps would be busy. argv[0] is therefore this script, which closes them.
_STARTER = """#!/bin/bash
for path in /proc/self/fd/*; do
    fd=${path##*/}
    [ "$fd" -le 2 ] || eval "exec $fd>&-"
done
exec -a "$0" PROGRAM "$@"
"""


class LocalLab(Lab):
    def up(self, log: LogFunction) -> None:
        """See `Lab.up`. Builds the image and fetches the kernel first if there is none."""
        preconditions()
        with lab_record.locked_lab(self.name, log):
            self._record(log)
            netns.create(self.name, self.topology)
            bmc.ensure(self.name, self.topology)
            for spec in self.topology.hosts.values():
                for file, size_mb in Guest(lab=self.name, spec=spec, topology=self.topology).disks.items():
                    _make_sparse(file, size_mb)
            started = time.monotonic()
            off = [host for host in self.hosts.values() if host.power.state() is PowerState.OFF]
            names = ", ".join(host.name for host in off)
            log(f"lab {self.name}: starting {names or 'nothing, all hosts are on'}")
            # An iSCSI login that comes before its target listens is repeated only after a timeout of 5 s.
            targets = [host for host in off if host.role is HostRole.TARGET and self.topology.driver == UML]
            for host in targets:
                host.power.on()
            in_parallel(self._wait_for, targets)
            for host in off:
                host.power.on()
            in_parallel(self._wait_for, self.hosts.values())
            log(f"lab {self.name}: {len(self.hosts)} hosts reachable [{time.monotonic() - started:.1f} s]")

    def down(self, log: LogFunction) -> None:
        remove(self.name, log)

    def _record(self, log: LogFunction) -> None:
        """Record the lab, with the images below its disks, before anything of it exists."""
        existing = lab_record.read(self.name)
        if existing is None:
            hosts = self.topology.hosts.values()
            images = {system: ensure_image(log, system).name for system in sorted({spec.system for spec in hosts})}
            kernel = nvme = ""
            if any(map(self.topology.needs_nvme_kernel, hosts)):
                nvme = ensure_nvme_kernel(log)
            if any(spec.driver == QEMU for spec in hosts):
                kernel = ensure_debian_kernel(self.topology.kernel, log)
            chosen = {spec.kernel: ensure_uml_kernel(log, spec.kernel).name for spec in hosts if spec.kernel}
            record = lab_record.Record(
                topology=self.topology, images=images, kernel=kernel, nvme_kernel=nvme, uml_kernels=chosen
            )
            lab_record.write(self.name, record)
            run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "hwlab", "-f", str(key_file(self.name))])
            self._name_kernels(kernel, log)
        elif existing.topology != self.topology:
            raise LabError(
                f"lab {self.name} exists with another topology or kernel: run `hwlab --lab {self.name} down` first, "
                "or choose another --lab"
            )

    def _name_kernels(self, of_qemu: str, log: LogFunction) -> None:
        guests = [Guest(lab=self.name, spec=spec, topology=self.topology) for spec in self.topology.hosts.values()]
        versions = sorted({of_qemu if guest.spec.driver == QEMU else uml.kernel_version(guest) for guest in guests})
        log(f"lab {self.name}: Linux {', '.join(versions)}")
        if path := os.environ.get(KERNEL_LIST_VARIABLE):
            with open(path, "a") as kernel_list:
                print(*versions, file=kernel_list)

    def _wait_for(self, host: Host) -> None:
        try:
            slow = any(map(_is_slow, self.topology.hosts.values()))
            host.command.wait_reachable(SLOW_BOOT_TIMEOUT_S if slow else BOOT_TIMEOUT_S)
        except LabLost as error:
            tail = "\n".join(host.console().splitlines()[-5:])
            raise LabLost(f"{error}; the end of its console:\n{tail}") from error
        if isinstance(host.power, GuestPower):
            host.power.booted()

    def _host(self, spec: HostSpec) -> Host:
        command = SshCommand(
            spec.name,
            f"root@{spec.addresses[MGMT]}",
            runtime_dir(self.name) / f"ssh-{spec.name}",
            key_file=key_file(self.name),
            prefix=netns.entering(self.name),
            handshake_s=SLOW_HANDSHAKE_S if _is_slow(spec) else ssh.HANDSHAKE_S,
            is_off=lambda: not power.processes(),
        )
        guest = Guest(lab=self.name, spec=spec, topology=self.topology)
        power: GuestPower = GuestPower(guest, command)
        return Host(
            name=spec.name,
            role=spec.role,
            addresses=spec.addresses,
            command=command,
            power=power,
            console=lambda: _read(guest.directory / "console.log"),
            links={network: netns.TapLink(self.name, spec.name, network) for network in spec.addresses},
            peers=self.topology.peers(spec.name),
            partner=self.topology.partner(spec.name),
            cpu_s=lambda: procs.session_cpu_s(power.processes()[0]),
        )


class GuestPower:
    """`PowerSwitch` of a guest, which is a process: losing power is SIGKILL and freezing is SIGSTOP."""

    def __init__(self, guest: Guest, command: SshCommand) -> None:
        self._guest = guest
        self._command = command
        self._name = f"host {guest.spec.name} of lab {guest.lab}"
        self._starter = guest.directory / "start"

    def on(self) -> None:
        if self.state() is not PowerState.OFF:
            return
        # A tap stays busy until the last process of a kernel is gone.
        procs.kill_all(self.processes, self._name)
        self._guest.directory.mkdir(parents=True, exist_ok=True)
        emulator = uml if self._guest.spec.driver == UML else qemu
        program, *arguments = emulator.command(self._guest)
        self._starter.write_text(_STARTER.replace("PROGRAM", program))
        self._starter.chmod(0o755)
        with (self._guest.directory / "console.log").open("ab") as console:
            console.write(f"\n=== power on at {time.time():.3f} ===\n".encode())
            console.flush()
            kernel = subprocess.Popen(
                [*netns.entering(self._guest.lab), str(self._starter), *arguments],
                stdin=subprocess.DEVNULL,
                stdout=console,
                stderr=console,
                cwd="/",
                # Without TMPDIR and its like, UML finds a tmpfs for the guest's memory by itself.
                env={"PATH": "/usr/sbin:/usr/bin:/sbin:/bin"},
                start_new_session=True,
            )
        if self._guest.spec.driver == UML:
            uml.pin(self._guest, kernel.pid)
        if self._guest.topology.driver == QEMU:
            procs.set_niceness(kernel.pid, BOOT_NICENESS)

    def booted(self) -> None:
        if self._guest.topology.driver == QEMU:
            for pid in filter(procs.is_session_leader, self.processes()):
                procs.set_niceness(pid, 0)

    def off(self) -> None:
        procs.kill_all(self.processes, self._name)
        if self._guest.spec.uses_nbd:
            uml.lose_cache(self._guest)
        self._command.forget()

    def pause(self) -> None:
        """See `PowerSwitch.pause`.

        Only the kernel's own processes are stopped. Guest processes are traced by the kernel and cannot do
        anything without it; a SIGSTOP of their own would, after the thaw, look to the kernel like a fault.
        """
        procs.stop_untraced(self.processes(), self._name)

    def resume(self) -> None:
        procs.signal_untraced(self.processes(), signal.SIGCONT)

    def state(self) -> PowerState:
        kernel = next((pid for pid in self.processes() if procs.is_session_leader(pid)), None)
        if kernel is None:
            return PowerState.OFF
        return PowerState.PAUSED if procs.is_stopped(kernel) else PowerState.ON

    def processes(self) -> list[int]:
        """All processes of the guest, the kernel's own first; also those that outlived their kernel."""
        return procs.started_by(self._starter)


def leftovers(lab: str) -> list[str]:
    """What there is of a lab on this machine."""
    found = [f"process {pid}" for pid in netns.pids(lab)]
    paths = (netns.path_of(lab), state_dir(lab), runtime_dir(lab))
    return found + [str(path) for path in paths if path.exists()]


def remove(lab: str, log: LogFunction) -> None:
    """End and delete all there is of a lab, found by what exists and not by what was recorded. Idempotent."""
    with lab_record.locked_lab(lab, log):
        if not leftovers(lab):
            log(f"lab {lab}: nothing there")
            return
        procs.kill_all(lambda: netns.pids(lab), f"lab {lab}")
        netns.remove(lab)
        for directory in (runtime_dir(lab), state_dir(lab)):
            if directory.exists():
                shutil.rmtree(directory)
        log(f"lab {lab}: removed")


def _is_slow(host: HostSpec) -> bool:
    """A stock host starts several hundred processes at its boot."""
    return host.driver == QEMU or bool(host.system)


def _make_sparse(path: Path, size_mb: int) -> None:
    if not path.exists():
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open("wb") as file:
            file.truncate(size_mb * 1_048_576)


def _read(path: Path) -> str:
    return path.read_text(errors="replace") if path.exists() else ""
