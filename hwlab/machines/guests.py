"""What every emulated host of a lab is made of, whatever emulates it."""

from __future__ import annotations

import hashlib
import uuid
from dataclasses import dataclass
from pathlib import Path

from hwlab.errors import LabError
from hwlab.image import stock
from hwlab.image.build import images_dir
from hwlab.machines import lab_record
from hwlab.machines.topology import CLIENTS, LAN, NVME, HostRole, HostSpec, LunSpec, Topology
from hwlab.paths import state_dir

IQN_PREFIX = "iqn.2026-11.org.hactl"
NQN_PREFIX = "nqn.2026-11.org.hactl"


@dataclass(frozen=True, slots=True, kw_only=True)
class Guest:
    """One host of one lab."""

    lab: str
    spec: HostSpec
    topology: Topology

    @property
    def directory(self) -> Path:
        return host_dir(self.lab, self.spec.name)

    @property
    def luns(self) -> tuple[LunSpec, ...]:
        """The logical units that it exports."""
        return self.topology.luns_of(self.spec.name)

    @property
    def disks(self) -> dict[Path, int]:
        """The files behind its disks other than the root disk, in their order, and the size of each in MiB."""
        local = {self.directory / f"disk{number}.img": size for number, size in enumerate(self.spec.disks_mb, start=1)}
        return {lun_file(self.lab, lun.name): lun.size_mb for lun in self.luns} | local


def host_dir(lab: str, host: str) -> Path:
    """What this machine keeps of a host: its disk and its console."""
    return state_dir(lab) / "hosts" / host


def key_file(lab: str) -> Path:
    """The private key that the lab's hosts accept."""
    return state_dir(lab) / "id_ed25519"


def lun_file(lab: str, lun: str) -> Path:
    """The contents of a logical unit. A write that the guest saw completed is in this machine's page cache, so killing
    the guest loses none."""
    return state_dir(lab) / "luns" / f"{lun}.img"


def recorded(lab: str) -> lab_record.Record:
    """The record of a lab that was started, or LabError."""
    found = lab_record.read(lab)
    if found is None:
        raise LabError(f"lab {lab} has no record: run `hwlab --lab {lab} down`, then up")
    return found


def image_below(guest: Guest) -> Path:
    """The directory of the image below the host's disk, or LabError."""
    image = images_dir() / recorded(guest.lab).images[guest.spec.system]
    if not image.exists():
        raise LabError(f"the image below lab {guest.lab}'s disks is gone: run `hwlab --lab {guest.lab} down`, then up")
    return image


def host_uuid(lab: str, host: str) -> uuid.UUID:
    """The host's identity for systemd and for an NVMe target: the same at each boot, and no other host's.

    Two hosts with one NVMe host id share a registration, so that neither can fence the other.
    """
    return uuid.uuid5(uuid.NAMESPACE_DNS, f"{host}.{lab}.hwlab")


def mac_address(host: str, network: str) -> str:
    """A host keeps its hardware addresses over reboots, as a real one does: ARP caches elsewhere rely on it."""
    digest = hashlib.sha256(f"{host}.{network}".encode()).digest()
    return ":".join(f"{byte:02x}" for byte in (0x02, *digest[:5]))


def common_arguments(guest: Guest, *, nic: str, first_lun: str) -> list[str]:
    """The part of the kernel command line that does not depend on the emulator; hwlab/guest reads what has `hwlab.`

    `nic`: how this emulator's kernel names its network interfaces. `first_lun`: device of the target's first logical
    unit; the others follow by letter.
    """
    spec, topology = guest.spec, guest.topology
    identity = host_uuid(guest.lab, spec.name)
    interfaces = [f"{name},{address}/{topology.networks[name].prefixlen}" for name, address in spec.addresses.items()]
    interfaces += [f"{name}," for name in spec.observes]
    arguments = [
        "rw",
        "panic=1",
        f"systemd.hostname={spec.name}",
        f"systemd.machine_id={identity.hex}",
        f"hwlab.key={key_file(guest.lab).with_suffix('.pub').read_text().split()[1]}",
        f"hwlab.role={spec.role}",
        f"hwlab.transport={topology.transport}",
        f"hwlab.nic={nic}",
        f"hwlab.net={';'.join(interfaces)}",
    ]
    if spec.system:
        arguments += stock.kernel_arguments(spec.driver)
    else:
        # With "nompath" the udev rules of multipath-tools leave every disk alone.
        arguments.append("hwlab.multipath" if topology.multipath and spec.role is HostRole.NODE else "nompath")
    if spec.role is HostRole.NODE and CLIENTS in spec.addresses:
        arguments.append(f"hwlab.switched={CLIENTS}")
    if topology.vlan and LAN in spec.networks:
        arguments.append(f"hwlab.bonded={LAN},{topology.vlan}")
    if spec.routes:
        arguments.append(f"hwlab.routes={';'.join(map(','.join, spec.routes.items()))}")
    for target in [spec] if spec.role is HostRole.TARGET else topology.with_role(HostRole.TARGET):
        prefix = NQN_PREFIX if topology.transport == NVME else IQN_PREFIX
        arguments.append(f"hwlab.target={','.join([f'{prefix}:{target.name}', *topology.portals(target.name)])}")
    if topology.transport == NVME:
        arguments += [f"hwlab.hostid={identity}", f"hwlab.keepalive={topology.keep_alive_s}"]
        # The default leaves all but one of several paths idle, so a drill that cuts another one would cut nothing.
        arguments.append("nvme_core.iopolicy=round-robin")
    elif not spec.system:
        arguments.append(f"hwlab.initiator={IQN_PREFIX}:{spec.name}")
    if topology.queue_s:
        arguments.append(f"hwlab.queue={topology.queue_s}")
    if not topology.iscsi_pings:
        arguments.append("hwlab.nopings")
    if topology.standby:
        arguments.append(f"hwlab.standby={topology.sans.index(topology.standby) + 1}")
    if spec.role is HostRole.TARGET:
        arguments += [f"hwlab.sector={topology.sector_bytes}", *(["hwlab.tgt=1"] if topology.tgt else [])]
        # A target whose kernel failed half way never answers a reservation command again: let it boot.
        arguments.append("oops=panic")
        initiators = [f"{IQN_PREFIX}:{node.name}" for node in topology.with_role(HostRole.NODE)]
        arguments += [f"hwlab.initiators={','.join(initiators)}", f"hwlab.slow={topology.slow_stamps_ms}"]
    for number, lun in enumerate(guest.luns):
        identifier = lun.uuid if topology.transport == NVME else lun.serial
        arguments.append(f"hwlab.lun={lun.name},{identifier},{first_lun[:-1]}{chr(ord(first_lun[-1]) + number)}")
    return arguments
