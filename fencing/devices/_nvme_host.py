"""This node as an NVMe host: its identifier and controllers (sysfs), and notices about its reservations."""

from __future__ import annotations

import errno
import os
import stat
import uuid
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pyudev

from fencing.devices import nvme
from fencing.devices._nvme import Passthrough
from fs.shared._libc import try_read_text

SYSFS = Path("/sys")
ALL_NAMESPACES = 0xFFFFFFFF
NOTIFICATIONS_MAX = 1024


def host_id(device: str, sysfs: Path = SYSFS) -> bytes:
    """The 16 bytes under which this host registers at a namespace; b"" where sysfs has none (PCIe).

    OSError (ENODEV) if its paths have different ones: what is registered would depend on the path.
    """
    found = {_host_id_of(controller, sysfs) for controller in controllers(device, sysfs)}
    if len(found) > 1:
        names = ", ".join(sorted(str(uuid.UUID(bytes=each)) if each else "none" for each in found))
        raise OSError(errno.ENODEV, f"its paths have different NVMe host identifiers ({names})", device)
    return found.pop() if found else b""


def controllers(device: str, sysfs: Path = SYSFS) -> list[str]:
    """Kernel names of the controllers ("nvme0") through which a namespace is reached; with multipath one per path."""
    above = (sysfs / "class/block" / os.path.basename(os.path.realpath(device)) / "device").resolve()
    if (above / "cntlid").exists():
        return [above.name]
    return sorted(entry.name for entry in above.glob("nvme[0-9]*") if (entry / "cntlid").exists())


def controller_state(controller: str, sysfs: Path = SYSFS) -> str:
    """In the kernel's words: "live", "connecting", ..., "" if it is gone."""
    return try_read_text(sysfs / "class/nvme" / controller / "state").strip()


def read_notifications(controller: str) -> Iterator[str]:
    """What a controller noted of reservations, oldest first, taken off its list. PortError, or OSError.

    Until its list was read, a controller need not send another event.
    """
    device = f"/dev/{controller}"
    if not stat.S_ISCHR(os.stat(device).st_mode):
        raise OSError(errno.EINVAL, "not an NVMe controller", device)
    with closing(Passthrough(device)) as commands:
        for _ in range(NOTIFICATIONS_MAX):
            answer = commands.send(nvme.notification_log(), ALL_NAMESPACES, admin=True)
            found = commands.parse(nvme.parse_notification, answer)
            if not found:
                return
            yield found


def _host_id_of(controller: str, sysfs: Path) -> bytes:
    try:
        return uuid.UUID((sysfs / "class/nvme" / controller / "hostid").read_text().strip()).bytes
    except (OSError, ValueError):
        return b""


# Notices of the kernel about NVMe reservations, by udev: no polling, no I/O.
#
# A host that is fenced gets an asynchronous event within milliseconds; the kernel passes it on as a uevent of the
# controller. It is a hint and never a proof: it can be lost, so hactld's own checks go on. SCSI has no such event.


class FenceEvents:
    """NVMe controllers with a notice. `fileno` becomes readable; `drain` never blocks."""

    def __init__(self) -> None:
        # "kernel", not "udev": the hint is worth most without udevd's queue before it
        self._monitor = pyudev.Monitor.from_netlink(pyudev.Context(), source="kernel")
        self._monitor.filter_by("nvme")
        self._monitor.start()

    def fileno(self) -> int:
        return int(self._monitor.fileno())

    def drain(self) -> dict[str, str]:
        """Controllers ("nvme0") since the last call, and why the handles of what is reached through them should be
        verified now."""
        events: dict[str, str] = {}
        while (event := self._monitor.poll(timeout=0)) is not None:
            why = nvme.must_verify(event.properties)
            if why:
                events[event.sys_name] = why
        return events
