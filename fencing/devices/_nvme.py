"""The reservation port over NVMe passthrough ioctls: whole namespaces (`/dev/nvme0n1`; with native multipath the head).

A registration belongs to the host identifier, not to a path: it survives disconnects, and any path that works will do.
Passthrough on a partition would act on the whole namespace, so partitions are refused.
"""

from __future__ import annotations

import ctypes
import errno
import fcntl
import os
from collections.abc import Callable

from fencing.devices import nvme
from fencing.devices._device_file import NEVER_SENT, DeviceFile
from fencing.devices.nvme import Command
from fencing.errors import Refused
from fencing.model import Capabilities, PrType, ReservationState

NVME_IOCTL_ID = 0x4E40
NVME_IOCTL_ADMIN_CMD = 0xC0484E41
NVME_IOCTL_IO_CMD = 0xC0484E43

CHANGE_TIMEOUT_MS = 180_000
"""A preempt-and-abort waits for the victim's commands, at worst until its keep-alive ran out (nvme-cli's default is
5 s, targets allow 120 s and more), and other changes wait behind it. A command that times out is worse than a slow one:
the kernel resets this host's own controller, and the victim may be gone from the report with nothing drained (seen
with 1 s on Linux 7.3)."""
REPORT_BYTES = 4096
"""Room for 63 hosts; a longer report is requested again."""


# Also EAGAIN, a head without a path (nvme_ns_head_ioctl), and EINVAL, which comes from the kernel itself. EINTR is a
# command that was given up with its controller (NVME_REQ_CANCELLED): it may have been carried out.
_NEVER_SENT = NEVER_SENT | {errno.EAGAIN, errno.EINVAL}

Ioctl = Callable[[int, int, bytearray], int]
"""(descriptor, request, argument) -> what the kernel returned. OSError if that was negative."""


def kernel_ioctl(fd: int, request: int, argument: bytearray) -> int:
    # a mutable buffer: with `bytes`, fcntl.ioctl hides a positive return value, which is the device's status
    return int(fcntl.ioctl(fd, request, argument, True))


class Passthrough(DeviceFile):
    """Sends commands to one NVMe device, and waits for each."""

    def __init__(self, device: str, ioctl: Ioctl = kernel_ioctl) -> None:
        super().__init__(device)
        self._ioctl = ioctl

    def namespace(self) -> int:
        """OSError if the device is no namespace, or has no path now."""
        return self._ioctl(self._fd, NVME_IOCTL_ID, bytearray(8))

    def send(
        self,
        command: Command,
        nsid: int,
        *,
        admin: bool = False,
        operation: str = "read",
        timeout_ms: int = 0,
        own_key: int | None = None,
    ) -> bytes:
        """What the command returns, in full length. Timeout 0: the kernel's own."""
        buffer = ctypes.create_string_buffer(command.data, command.reads or len(command.data))
        address = ctypes.addressof(buffer)
        argument = bytearray(nvme.passthrough(command, nsid=nsid, address=address, timeout_ms=timeout_ms))
        request = NVME_IOCTL_ADMIN_CMD if admin else NVME_IOCTL_IO_CMD
        status = self.status_of(operation, lambda fd: self._ioctl(fd, request, argument), own_key, _NEVER_SENT)
        if status:
            raise self.error(operation, *nvme.status_meaning(status), own_key)
        return buffer.raw


class NvmePort(Passthrough):
    """One NVMe namespace: a ReservationPort. Used by one thread at a time, but for `read`; a call may block for
    minutes."""

    def __init__(self, device: str, ioctl: Ioctl = kernel_ioctl) -> None:
        """OSError if it cannot be opened or is no whole namespace; no command is sent yet."""
        if os.path.exists(f"/sys/class/block/{os.path.basename(os.path.realpath(device))}/partition"):
            raise OSError(errno.EINVAL, "it is a partition, but reservations apply to whole namespaces", device)
        super().__init__(device, ioctl)
        self._extended = True
        try:
            self._nsid = self.namespace()
        except OSError:
            self.close()
            raise

    def read(self) -> ReservationState:
        answer = self._report()
        state = self.parse(lambda got: nvme.parse_report(got, extended=self._extended), answer)
        self.generation = state.generation
        return state

    def capabilities(self) -> Capabilities:
        active = self.parse(nvme.persists, self._report())
        identify = self.send(nvme.identify_namespace(), self._nsid, admin=True)
        return self.parse(lambda got: nvme.parse_capabilities(got, active=active), identify)

    def register(self, old: int, new: int) -> None:
        def send(persist: bool) -> None:
            self._change("register", nvme.register(old, new, persist=persist), new or old)

        self.register_persistently(send, self.capabilities)

    def confirm(self, key: int) -> bool:
        """The registration belongs to the host, so it outlasts every connection."""
        return True

    def reserve(self, key: int, type: PrType) -> None:
        self._change("reserve", nvme.reserve(key, type), key)

    def preempt(self, key: int, victim: int, type: PrType, abort: bool = True) -> None:
        self._change("preempt", nvme.preempt(key, victim, type, abort), key)

    def release(self, key: int, type: PrType) -> None:
        self._change("release", nvme.release(key, type), key)

    def clear(self, key: int) -> None:
        self._change("clear", nvme.clear(key), key)

    def _change(self, operation: str, command: Command, own_key: int) -> None:
        self.send(command, self._nsid, operation=operation, timeout_ms=CHANGE_TIMEOUT_MS, own_key=own_key)

    def _report(self) -> bytes:
        """The complete report, requested with more room until everything fits."""
        length = REPORT_BYTES
        while True:
            answer = self._report_of(length)
            needed = self.parse(lambda got: nvme.needed(got, extended=self._extended), answer)
            if needed <= length:
                return answer
            if needed > nvme.REPORT_BYTES_MAX:
                raise self.invalid(f"an implausibly long report of {needed} bytes")
            length = (needed + REPORT_BYTES - 1) // REPORT_BYTES * REPORT_BYTES

    def _report_of(self, length: int) -> bytes:
        try:
            return self.send(nvme.report(length, extended=self._extended), self._nsid)
        except Refused as error:
            # a host with an identifier of 8 bytes (PCIe) must ask for the short report, one with 16 (fabrics) must not
            if not self._extended or error.sense != nvme.OTHER_HOST_ID:
                raise
            self._extended = False
        return self.send(nvme.report(length, extended=False), self._nsid)
