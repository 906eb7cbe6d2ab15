"""An open device and the errors that name it: what the ports for SCSI, NVMe and PR ioctls have in common."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from contextlib import suppress
from typing import TypeVar

from fencing.errors import Garbled, NotDelivered, OutcomeUnknown, PortError, Refused
from fencing.model import Capabilities

NEVER_SENT = frozenset((errno.ENODEV, errno.ENXIO, errno.EBADF, errno.ENOTTY, errno.EPERM, errno.EACCES))
"""Errors of a system call whose command did not leave this host."""
A = TypeVar("A")
T = TypeVar("T")


class DeviceFile:
    """`generation` is the last that was read from the device, None if none was."""

    def __init__(self, device: str) -> None:
        """OSError if it cannot be opened; no command is sent.

        The descriptor is kept and read-only: when a disk that was open for writing is closed, udev scans it again, with
        its partitions gone for a moment (ClusterLabs/fence-agents#284). It does not block: an open must not wait for a
        medium or a path.
        """
        self.device = device
        self.generation: int | None = None
        self._persists = True
        self._fd = os.open(device, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)

    def close(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1

    def status_of(
        self,
        operation: str,
        command: Callable[[int], int],
        own_key: int | None = None,
        never_sent: frozenset[int] = NEVER_SENT,
    ) -> int:
        """Send a command, given the descriptor; returns the device's status. PortError if the system call failed."""
        if self._fd < 0:
            raise self.error(operation, "the port is closed", NotDelivered)
        try:
            return command(self._fd)
        except OSError as error:
            kind = NotDelivered if error.errno in never_sent else OutcomeUnknown
            raise self.error(operation, (error.strerror or str(error)).lower(), kind, own_key) from error

    def register_persistently(self, send: Callable[[bool], None], capabilities: Callable[[], Capabilities]) -> None:
        """Sends a registration with the request for persistence, unless the device refuses that and reports that it
        lacks persistence. The last registration decides for all, so no other refusal may drop the request."""
        try:
            send(self._persists)
        except Refused as error:
            if error.conflict or not self._persists:
                raise
            with suppress(Refused):
                self._persists = capabilities().persists
            if self._persists:
                raise
            send(False)

    def error(self, operation: str, sense: str, kind: type[PortError], own_key: int | None = None) -> PortError:
        """An error to raise; `sense` is the device's answer in the terms of SPC."""
        if operation == "read" and kind is OutcomeUnknown:
            kind = NotDelivered  # it changes nothing
        return kind(
            sense,
            device=self.device,
            operation=operation,
            own_key=own_key,
            sense=sense,
            generation=self.generation,
        )

    def invalid(self, what: str) -> Garbled:
        return Garbled(what, device=self.device, operation="read", generation=self.generation)

    def parse(self, parse: Callable[[A], T], answer: A) -> T:
        """`parse(answer)`; its ValueError becomes Garbled."""
        try:
            return parse(answer)
        except ValueError as error:
            raise self.invalid(str(error)) from error
