"""How this node names itself to storage, and its paths to a device: `facts.py`, read from sysfs."""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path

from fencing.devices._disk import is_called, size_bytes
from fencing.devices._sgutils import on_standby
from fencing.preflight.facts import STANDBY, DeviceFacts, NodeFacts, PathFacts

SYSFS = Path("/sys")
# Only names in use count: one that is merely configured in a file harms nobody.
_NAMES = {
    "iSCSI initiator name": "class/iscsi_session/*/initiatorname",
    "FC port name": "class/fc_host/*/port_name",
    "NVMe host identifier": "class/nvme/*/hostid",
    "NVMe host name (NQN)": "class/nvme/*/hostnqn",
}


def node_facts(wwids: Iterable[str]) -> NodeFacts:
    """This node's names, and those of the devices that it sees."""
    names = {kind: tuple(sorted({_text(path) for path in SYSFS.glob(where)} - {""})) for kind, where in _NAMES.items()}
    names["host name"] = (os.uname().nodename,)
    return NodeFacts(names=names, devices={name: _device(paths) for name in wwids if (paths := path_names(name))})


def path_names(name: str) -> list[str]:
    """The paths of one WWID as this node sees it now ("/dev/sda"); the head of a natively multipathed NVMe
    namespace. Not the devices that the kernel made of others."""
    disks = [entry.name for entry in sorted((SYSFS / "class/block").iterdir()) if (entry / "device").exists()]
    return [f"/dev/{disk}" for disk in disks if is_called(disk, name)]


def head_of(paths: list[str]) -> str:
    """The disk that is used: the multipath device over these paths, or the only path."""
    for path in paths:
        for holder in sorted((SYSFS / "class/block" / os.path.basename(path) / "holders").glob("dm-*")):
            if _text(holder / "dm/uuid").startswith("mpath-"):
                return f"/dev/{holder.name}"
    return paths[0]


def _device(paths: list[str]) -> DeviceFacts:
    head = head_of(paths)
    return DeviceFacts(
        head=head,
        size_bytes=size_bytes(head),
        sector_bytes=int(_text(SYSFS / "class/block" / os.path.basename(head) / "queue/logical_block_size") or 0),
        paths=tuple(
            PathFacts(
                name=path,
                via=_via(os.path.basename(path)),
                state=_state(path),
                size_bytes=size_bytes(path),
            )
            for path in paths
        ),
    )


def _state(path: str) -> str:
    state = _text(SYSFS / "class/block" / os.path.basename(path) / "device/state")
    return STANDBY if state == "running" and on_standby(path) else state


def _via(disk: str) -> str:
    """What a path goes through: session and portal, ports, or the controller."""
    device = (SYSFS / "class/block" / disk / "device").resolve()
    for part in device.parts:
        if part.startswith("session"):
            target = _text(SYSFS / "class/iscsi_session" / part / "targetname")
            connection = SYSFS / "class/iscsi_connection" / part.replace("session", "connection")
            ends = sorted(connection.parent.glob(f"{connection.name}:*"))
            portal = f"{_text(ends[0] / 'persistent_address')}:{_text(ends[0] / 'persistent_port')}" if ends else ""
            return f"iSCSI {target} {portal}".strip()
        if part.startswith("rport-"):
            return f"FC {_text(SYSFS / 'class/fc_remote_ports' / part / 'port_name')}"
    # with native multipath the disk is a head, and has a controller for each path
    controllers = [device] if (device / "address").exists() else sorted(device.glob("nvme*/"))
    found = [
        f"{_text(each / 'transport')} {_text(each / 'address')}" for each in controllers if _text(each / "address")
    ]
    if found:
        return "; ".join(found)
    hosts = [part for part in device.parts if part.startswith("host") and part[4:].isdigit()]
    return _text(SYSFS / "class/scsi_host" / hosts[-1] / "proc_name") if hosts else ""


def _text(path: Path) -> str:
    """The contents of an attribute; "" if there is none."""
    try:
        return path.read_text(errors="backslashreplace").strip()
    except OSError:
        return ""
