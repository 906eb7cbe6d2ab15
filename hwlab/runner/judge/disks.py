"""The disks below the legs: their image files on this machine, and their dm devices on the lab's hosts."""

import os
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path

from hwlab.errors import CommandFailed, LabError
from hwlab.machines.guests import Guest
from hwlab.machines.protocols import Host, Lab, PowerState
from hwlab.machines.ssh import SSH_FAILED, in_parallel
from hwlab.runner.judge import labels, tables
from hwlab.runner.judge.blocks import BLOCK_BYTES
from hwlab.runner.judge.plan import HEALTHY_DELAY_MS
from hwlab.runner.judge.tables import BOOT_DIR, DiskState

FIRST_SIZE_MB = 128
BOOT_S = 180.0
_UNIT = "hwlab-judge.service"
_SERVICE = f"""[Unit]
Description=Lab host: the disks of the judge
DefaultDependencies=no
After=hwlab-boot.service hwlab-cache.service systemd-udevd.service
Before=hwlab-target.service hactl-disks.service hactld.service

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=modprobe --all dm-mod dm-delay dm-dust
ExecStart=sh -ec 'for script in {BOOT_DIR}/*.sh; do . $script; done'
ExecStart=udevadm settle

[Install]
WantedBy=multi-user.target hwlab-target.service
"""
_WRITE_BLOCKS = f"""
import os, sys
disk = os.open(sys.argv[1], os.O_WRONLY)
while record := sys.stdin.buffer.read(8 + {BLOCK_BYTES}):
    os.pwrite(disk, record[8:], int.from_bytes(record[:8]))
os.fsync(disk)
"""


def run_script(host: Host, script: str, *arguments: str, data: bytes | None = None) -> None:
    """Runs a script that may be repeated. The host may be rebooting, for example because of its watchdog.

    The script has a high priority, because a busy hactld would otherwise delay a fault by many seconds.
    """
    argv = ["nice", "-n", "-20", "sh", "-ec", script, "sh", *arguments]
    try:
        host.command.run(argv, input=data, timeout_s=BOOT_S)
    except CommandFailed as error:
        if error.status != SSH_FAILED:
            raise
        host.command.forget()
        await_boot(host)
        host.command.run(argv, input=data, timeout_s=BOOT_S)


def await_boot(host: Host) -> None:
    host.command.wait_reachable(BOOT_S)
    host.sh(f"if [ -e {BOOT_DIR} ]; then systemctl start {_UNIT}; fi", timeout_s=BOOT_S)


@dataclass(eq=False, kw_only=True)
class Disk:
    name: str
    """It is also the name of its dm device."""
    host: Host
    device: str
    image: Path
    loses_cache: bool
    address: str
    """How `replace-lun` names it."""
    state: DiskState = field(default_factory=lambda: DiskState(size_mb=FIRST_SIZE_MB))
    _applied: DiskState = field(default_factory=lambda: DiskState(size_mb=FIRST_SIZE_MB))
    _awaiting: list[Callable[[], None]] = field(default_factory=list)

    @property
    def is_healthy(self) -> bool:
        state = self.state
        is_slow = max(state.delays_ms, default=0) > HEALTHY_DELAY_MS
        return not (state.failures or state.hangs or state.spots or is_slow)

    @property
    def capacity_mb(self) -> int:
        return self.image.stat().st_size >> 20

    def read(self, offset: int = 0, size: int | None = None) -> bytes:
        """Returns what would survive a power loss."""
        with self.image.open("rb", buffering=0) as file:
            return os.pread(file.fileno(), size or self.state.size_mb << 20, offset)

    def label(self) -> labels.Label | None:
        return labels.newest(*(labels.decode(self.read(offset, labels.COPY_BYTES)) for offset in labels.COPY_OFFSETS))

    def change(self, change: Callable[[DiskState], DiskState], then: Callable[[], None] = lambda: None) -> None:
        """Calls `then` when the change has taken effect, which is not before the host is on."""
        self.state = change(self.state)
        self._awaiting.append(then)
        self.apply()

    def apply(self) -> None:
        """Brings the dm device up to date. Call it again when a host that was off has booted."""
        if self.host.power.state() is not PowerState.ON:
            return
        if self.state != self._applied:
            file = f"{BOOT_DIR}/{self.name}"
            save = f'printf %s "$1" >{file}.new; sync {file}.new; mv {file}.new {file}.sh; sync {BOOT_DIR}\n'
            script = tables.change_script(self.name, self.device, self._applied, self.state)
            run_script(self.host, script + save, tables.boot_script(self.name, self.device, self.state))
            self._applied = self.state
        while self._awaiting:
            self._awaiting.pop()()

    def back_up(self) -> bytes:
        """Returns the contents at one moment, for which the disk is stopped, as a hypervisor would do."""
        run_script(self.host, f"dmsetup suspend --nolockfs --noudevsync {self.name}")
        contents = self.read()
        run_script(self.host, f"dmsetup resume --noudevsync {self.name}")
        return contents

    def overwrite(self, contents: bytes, offset: int = 0) -> None:
        """Writes below the dm device. On a running host, the blocks that differ must pass the disk's cache."""
        if self.host.power.state() is PowerState.OFF:
            with self.image.open("r+b") as file:
                file.seek(offset)
                file.write(contents)
        else:
            run_script(self.host, f"sync {self.device}")
            present = self.read(offset, len(contents))
            records = b"".join(
                (offset + start).to_bytes(8) + block
                for start in range(0, len(contents), BLOCK_BYTES)
                if not present.startswith(block := contents[start : start + BLOCK_BYTES], start)
            )
            run_script(self.host, 'python3 -ISc "$1" "$2"', _WRITE_BLOCKS, self.device, data=records)

    def erase(self) -> None:
        flags = "oflag=direct conv=fsync"
        run_script(self.host, f"dd if=/dev/zero of={self.device} bs=1M count={self.state.size_mb} {flags}")

    def grow(self, size_mb: int) -> None:
        self.change(lambda state: replace(state, size_mb=size_mb))


def find_disks(lab: Lab) -> list[Disk]:
    """Returns the legs and the spare disks. Each host that has a leg must have exactly one spare."""
    volume, found = lab.topology.volume, []
    for spec in lab.topology.hosts.values():
        guest = Guest(lab=lab.name, spec=spec, topology=lab.topology)
        for place, image in enumerate(guest.disks if len(guest.disks) == 2 else ()):
            name = guest.luns[place].name if guest.luns else f"{spec.name}{'ab'[place]}"
            loses_cache = spec.loses_cache and place == 0
            disk = Disk(
                name=name,
                host=lab.hosts[spec.name],
                device="/dev/nbd0" if loses_cache else f"/dev/ubd{'bc'[place]}",
                image=image,
                loses_cache=loses_cache,
                address=guest.luns[place].wwid if guest.luns else f"{spec.name}:/dev/mapper/{name}",
            )
            found.append(disk)
    legs = {*volume.luns, *volume.local_disks} if volume else set()
    if len(found) != 4 or sum(disk.name in legs or disk.address in legs for disk in found) != 2:
        raise LabError(f"the judge cannot use topology {lab.topology.name}: take judge, judgesnap or judgearrays")
    return found


def create_devices(lab: Lab, disks: list[Disk]) -> None:
    """Creates the dm devices, now and at every boot. An array has exported its bare disks already, so it restarts."""

    def on(host: Host) -> None:
        own = [disk for disk in disks if disk.host is host]
        files = {f"{BOOT_DIR}/{disk.name}.sh": tables.boot_script(disk.name, disk.device, disk.state) for disk in own}
        files[f"/etc/systemd/system/{_UNIT}"] = _SERVICE
        host.command.put({path: text.encode() for path, text in files.items()})
        host.sh(f"systemctl --quiet enable {_UNIT} && sync")
        if lab.topology.luns:
            host.power.off()
            host.power.on()
        await_boot(host)

    in_parallel(on, {disk.host.name: disk.host for disk in disks}.values())
