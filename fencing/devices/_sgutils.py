"""The reservation port over libsgutils2: SCSI devices (`/dev/sdX`, `/dev/sgN`), one nexus each."""

from __future__ import annotations

import ctypes
import math
import os
import time
from collections.abc import Callable
from contextlib import closing
from functools import partial

from fencing import errors
from fencing.devices import _sgpt, scsi
from fencing.devices._device_file import DeviceFile
from fencing.devices._device_mapper import SYS_BLOCK, attribute
from fencing.devices._sgpt import TIMEOUT, TRANSPORT_ERROR, SgCommands
from fencing.errors import CONFLICT, NotDelivered, OutcomeUnknown, PortError, Refused
from fencing.model import Capabilities, PrType, ReservationState

ATTENTIONS_MAX = 3
"""UNIT ATTENTIONs in a row for one command (LIO reports one, arrays queue a few); each time it did not run."""
READS_MAX = 8
"""Attempts to read keys and reservation without a change in between."""
LIST_BYTES = 2048
"""Room for some twenty iSCSI registrants; a longer list is requested again."""
CONFIRM_EVERY_S = 10.0
"""Some paths count errors all the time, for example those on standby. A REGISTER makes the target save its state."""

_UNTOUCHED = b"\xff"
_HEADER_BYTES = 8
"""Every answer to PERSISTENT RESERVE IN begins with so many bytes, and never with all bits set."""

# What libsgutils2 returns (SG_LIB_CAT_*, sg_lib.h), in the terms of SPC, and what each means for a command that
# changes something. NOT READY counts as unknown: LIO answers it to a REGISTER that it carried out, if it
# could not save it. Everything not listed is unknown, too.
UNIT_ATTENTION = 6
_MEANINGS: dict[int, tuple[str, type[PortError]]] = {
    2: (errors.NOT_READY, OutcomeUnknown),
    3: (errors.DEVICE_ERROR, OutcomeUnknown),
    5: ("illegal request", Refused),
    UNIT_ATTENTION: ("unit attention", NotDelivered),
    7: ("data protect", Refused),
    9: ("invalid command operation code", Refused),
    11: ("aborted command", OutcomeUnknown),
    _sgpt.STANDBY: (errors.ON_STANDBY, NotDelivered),
    _sgpt.UNAVAILABLE: (errors.PORT_UNAVAILABLE, NotDelivered),
    16: (errors.NOT_READY, OutcomeUnknown),
    17: ("illegal request", Refused),
    19: ("illegal request", Refused),
    20: ("an error without sense data", OutcomeUnknown),
    24: (CONFLICT, Refused),
    26: ("busy", NotDelivered),
    27: ("task set full", NotDelivered),
    28: ("ACA active", NotDelivered),
    29: ("task aborted", OutcomeUnknown),
    TIMEOUT: ("timeout", OutcomeUnknown),
    TRANSPORT_ERROR: ("transport error", OutcomeUnknown),
    _sgpt.TRANSITIONING: ("the target port is changing its ALUA state", NotDelivered),
    _sgpt.COMMUNICATION_FAILURE: (errors.NO_COMMUNICATION, OutcomeUnknown),
}


class SgPort(DeviceFile):
    """One SCSI device: a ReservationPort. Used by one thread at a time; a call may block for a minute (SG_IO)."""

    def __init__(self, device: str, commands: SgCommands | None = None, *, only_path: bool = False) -> None:
        """OSError if it cannot be opened; nothing is sent to the device yet."""
        super().__init__(device)
        self._commands = commands or SgCommands()
        self._lists_keys_only = False
        self._name = os.path.basename(os.path.realpath(device))
        self._is_lio = attribute(self._name, "device/wwid").startswith(scsi.LIO_WWID_PREFIX)
        self._keeps_nexus = self._is_lio and only_path and _is_iscsi(self._name)
        """LIO binds a registration to the ISID, which lasts as long as this device. `read` then shows its loss."""
        self._key = 0
        self._errors: str | None = None
        """The kernel's count of failed commands when this nexus was last known to have `_key`."""
        self._asked_s = -math.inf

    def read(self) -> ReservationState:
        state = None if self._lists_keys_only else self._full_status()
        if state is None:
            state = self._keys_and_reservation()
        self.generation = state.generation
        return state

    def capabilities(self) -> Capabilities:
        return self.parse(scsi.parse_capabilities, self._in(scsi.IN_REPORT_CAPABILITIES, 8))

    def register(self, old: int, new: int) -> None:
        def send(aptpl: bool) -> None:
            self._out("register", scsi.OUT_REGISTER, PrType(1), scsi.out_parameters(old, new, aptpl=aptpl), new or old)

        self.register_persistently(send, self.capabilities)
        self._key, self._errors = new, self._error_count()

    def confirm(self, key: int) -> bool:
        """A new nexus answers its first command with a UNIT ATTENTION, which the kernel counts for any sender."""
        now_s = time.monotonic()
        # Any target can be given a WWID like LIO's, but one that lacks READ FULL STATUS is not LIO.
        keeps_nexus = self._keeps_nexus and not self._lists_keys_only
        if key == self._key and (
            keeps_nexus or self._errors == self._error_count() or now_s < self._asked_s + CONFIRM_EVERY_S
        ):
            return True
        # LIO hangs if a PREEMPT meets a successful REGISTER of its victim, so it gets one that a registrant is refused.
        # A standby path is asked all the time, and would fill the kernel log with these conflicts.
        registered = not self._has_key(0) if self._is_lio and not self.on_standby() else self._has_key(key)
        self._key, self._errors = key if registered else 0, self._error_count()
        if registered:
            self._asked_s = now_s
        return registered

    def _has_key(self, key: int) -> bool:
        try:
            self.register(key, key)
        except Refused as error:
            if not error.conflict:
                raise
            return False
        return True

    def on_standby(self) -> bool:
        """Returns whether the target port accepts reservation commands but no reads and writes (SPC-4 5.16.2.4.4)."""
        try:
            self._run("read", lambda fd: self._commands.receive(fd, scsi.TEST_UNIT_READY, None, 0))
        except PortError as error:
            return error.sense == errors.ON_STANDBY
        return False

    def _error_count(self) -> str:
        return attribute(self._name, "device/ioerr_cnt")

    def reserve(self, key: int, type: PrType) -> None:
        self._out("reserve", scsi.OUT_RESERVE, type, scsi.out_parameters(key, 0), key)

    def preempt(self, key: int, victim: int, type: PrType, abort: bool = True) -> None:
        action = scsi.OUT_PREEMPT_AND_ABORT if abort else scsi.OUT_PREEMPT
        self._out("preempt", action, type, scsi.out_parameters(key, victim), key)

    def release(self, key: int, type: PrType) -> None:
        self._out("release", scsi.OUT_RELEASE, type, scsi.out_parameters(key, 0), key)

    def clear(self, key: int) -> None:
        self._out("clear", scsi.OUT_CLEAR, PrType(1), scsi.out_parameters(key, 0), key)

    def _full_status(self) -> ReservationState | None:
        """None if the device does not know READ FULL STATUS."""
        try:
            return self.parse(scsi.parse_full_status, self._read_list(scsi.IN_READ_FULL_STATUS))
        except Refused as error:
            if error.conflict:
                raise
            self._lists_keys_only = True
            return None

    def _keys_and_reservation(self) -> ReservationState:
        """READ KEYS and READ RESERVATION, again until both are of one generation."""
        for _ in range(READS_MAX):
            before, keys = self.parse(scsi.parse_keys, self._read_list(scsi.IN_READ_KEYS))
            answer = self._read_list(scsi.IN_READ_RESERVATION)
            generation, reservation = self.parse(scsi.parse_reservation, answer)
            if before == generation:
                return self.parse(partial(scsi.combine, generation, keys), reservation)
        raise self.error("read", "registrations changed during every read", NotDelivered)

    def _read_list(self, action: int) -> bytes:
        """The complete answer, requested with more room until there was room to spare.

        A length that fits is no proof: LIO counts only the descriptors that found room (target_core_pr.c,
        core_scsi3_pri_read_full_status, seen in 6.1), so a full buffer may hide registrants.
        """
        length = LIST_BYTES
        while True:
            answer = self._in(action, length)
            needed = self.parse(scsi.needed, answer)
            if needed + scsi.DESCRIPTOR_BYTES_MAX <= length:
                return answer[:needed]
            if length == scsi.LENGTH_MAX:
                raise self.invalid(f"a list of {needed} bytes, longer than can be requested")
            length = min(max(needed + scsi.DESCRIPTOR_BYTES_MAX, 2 * length), scsi.LENGTH_MAX)

    def _in(self, action: int, length: int) -> bytes:
        buffer = ctypes.create_string_buffer(_UNTOUCHED * length, length)
        cdb = scsi.in_cdb(action, length)
        self._run("read", lambda fd: self._commands.receive(fd, cdb, buffer, length))
        if buffer.raw[:_HEADER_BYTES] == _UNTOUCHED * _HEADER_BYTES:
            # with zeros in the buffer it would look like a device that nobody is registered with
            raise self.invalid("the device reported success but returned no data")
        return buffer.raw

    def _out(self, operation: str, action: int, type: PrType, parameters: bytes, own_key: int) -> None:
        buffer = ctypes.create_string_buffer(parameters, len(parameters))
        cdb = scsi.out_cdb(action, type, len(parameters))
        self._run(operation, lambda fd: self._commands.send(fd, cdb, buffer, len(parameters)), own_key)

    def _run(self, operation: str, command: Callable[[int], int], own_key: int | None = None) -> None:
        """A command that met a UNIT ATTENTION did not run; the device reports each of them once."""
        for _ in range(1 + ATTENTIONS_MAX):
            category = self.status_of(operation, command, own_key)
            if category != UNIT_ATTENTION:
                break
        if category:
            unnamed = f"unnamed failure (libsgutils2 category {category})", OutcomeUnknown
            raise self.error(operation, *_MEANINGS.get(category, unnamed), own_key)


def _is_iscsi(name: str) -> bool:
    return (SYS_BLOCK / name / "device/../../iscsi_session").exists()


def on_standby(device: str) -> bool:
    """Returns whether this path leads to an ALUA standby port. It may wait for the device."""
    if not os.path.basename(device).startswith("sd"):
        return False
    try:
        with closing(SgPort(device)) as port:
            return port.on_standby()
    except OSError:
        return False
