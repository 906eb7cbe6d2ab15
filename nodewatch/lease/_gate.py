"""The gates' other end: netlink messages prepared by hactld, written to the descriptor that it handed over.

Node watch knows nothing of what they say. It reads the kernel's answer (NLMSG_ERROR of the same sequence number).

A gate is *exact* where the kernel accepts the program of `_filter.py` for its link: then the address stays, and the
deadline decides. Only this process has that memory, so hactld cannot open such a gate.
"""

from __future__ import annotations

import errno
import logging
import os
import select
import socket
import struct

from nodewatch._host import clock_ms
from nodewatch.lease._filter import Deadline

_log = logging.getLogger(__name__)

_NLMSGHDR = struct.Struct("=LHHLL")
_NLMSG_ERROR = 2
_ANSWER_MS = 50
_MAX_ANSWERS = 16
_UNKNOWN = frozenset((errno.ETIMEDOUT, errno.EPROTO))
# There is nothing (left) to close: the address ran out, the interface or its namespace is away.
_CLOSED_ALREADY = frozenset((errno.EADDRNOTAVAIL, errno.ENODEV, errno.ENXIO, errno.ENOENT))
_ADMITTED_ALREADY = frozenset((errno.ENOENT,))
_DESCRIPTOR = struct.Struct("=I")


class BadGate(Exception):
    """hactld handed over something that is not a gate."""


class Gate:
    def __init__(self, fd: int, renew: bytes, close: bytes, refuse: bytes, admit: bytes) -> None:
        """Takes the descriptor over. `admit` undoes `refuse`. Each is one netlink message, or several that go together:
        a volume may have two addresses."""
        for messages in (renew, close, refuse, admit):
            if not _sequences(messages):
                os.close(fd)
                raise BadGate(f"not whole netlink messages: {messages[:32].hex()}")
        try:
            self._socket = socket.socket(fileno=fd)
        except OSError as error:
            os.close(fd)
            raise BadGate(f"the descriptor is not a socket: {error.strerror}") from error
        self.last_error = 0
        """What the last renewal or closing answered: only a change is worth a line in the log."""
        self._renew = renew
        self._close = close
        self._refuse = refuse
        self._admit = admit
        self._refusing = False
        self._deadline: Deadline | None = None

    @property
    def exact(self) -> bool:
        return self._deadline is not None

    def make_exact(self, attach: bytes, stay: bytes, before: Gate | None) -> int:
        """`attach`: the filters, each of which ends with the place for the program's descriptor. `stay` adds the
        address without a lifetime. `before`: the gate that this one replaces, whose deadline holds on.

        0, or the errno of a kernel that has no such filters: then it is a gate like any other. Raises BadGate when it
        is not known what the link has now; whatever it is, it is shut."""
        try:
            deadline = Deadline()
        except OSError as failed:
            raise BadGate(f"cannot create its deadline: {failed}") from failed
        if before is not None and before._deadline is not None:
            deadline.at_ms = before._deadline.at_ms
        for place, message in enumerate((*_split(attach), *_split(stay))):
            is_filter = place < len(_split(attach))
            error = self._ask(_fill_in(message, deadline.program) if is_filter else message)
            if error:
                deadline.at_ms = 0
                deadline.close()
                if place or error in _UNKNOWN or (before is not None and before.exact):
                    raise BadGate(f"its filters and its address: {os.strerror(error)}")
                return error
        self._deadline = deadline
        return 0

    def renew(self, until_ms: int = 0) -> int:
        """0, or the errno. It takes requests again. `until_ms` is for an exact gate."""
        error = self._admit_again()
        if self._deadline is not None:
            if not error:
                self._deadline.at_ms = until_ms
            return error
        error = error or self._ask(self._renew)
        if error and len(_sequences(self._renew)) > 1:
            self._ask(self._close, _CLOSED_ALREADY)  # all or none: no address may outlive what is known of the gate
        return error

    def refuse(self) -> int:
        """0 when no new request gets in, or the errno."""
        error = self._ask(self._refuse)
        # Without an answer it may be so: an address that is opened again must take requests.
        self._refusing = self._refusing or not error or error in _UNKNOWN
        return error

    def close(self) -> int:
        """0 when it is surely closed, or the errno. The address and the connections of an exact gate stay, for it may
        be opened again soon; hactld removes the address when it is done with it."""
        if self._deadline is not None:
            self._deadline.at_ms = 0
            return 0
        return self._ask(self._close, _CLOSED_ALREADY)

    def release(self) -> None:
        self._admit_again()  # whoever opens it next knows nothing of ours
        self._socket.close()
        if self._deadline is not None:
            self._deadline.close()

    def _admit_again(self) -> int:
        error = self._ask(self._admit, _ADMITTED_ALREADY) if self._refusing else 0
        self._refusing = bool(error)
        return error

    def _ask(self, messages: bytes, as_good: frozenset[int] = frozenset()) -> int:
        """The first errno that the kernel answers to one of them, but for those that are `as_good` as 0."""
        missing, wrong = _sequences(messages), 0
        try:
            self._socket.send(messages, socket.MSG_DONTWAIT)
            for _ in range(_MAX_ANSWERS):
                answer = self._answer()
                if len(answer) < _NLMSGHDR.size + 4:
                    return errno.EPROTO
                _, kind, _, answered, _ = _NLMSGHDR.unpack_from(answer)
                if kind == _NLMSG_ERROR and answered in missing:
                    missing.remove(answered)
                    error = -int(struct.unpack_from("=l", answer, _NLMSGHDR.size)[0])
                    wrong = wrong or (0 if error in as_good else error)
                if not missing:
                    return wrong
        except OSError as failed:
            return failed.errno or errno.EIO
        return errno.EPROTO

    def _answer(self) -> bytes:
        """The kernel answers before `send` returns; a short wait is for whatever else stands at the other end."""
        try:
            return self._socket.recv(65536, socket.MSG_DONTWAIT)
        except BlockingIOError:
            poll = select.poll()
            poll.register(self._socket, select.POLLIN)
            if not poll.poll(_ANSWER_MS):
                raise OSError(errno.ETIMEDOUT, "no answer") from None
            return self._socket.recv(65536, socket.MSG_DONTWAIT)


def _split(messages: bytes) -> list[bytes]:
    """Each message; none if they are not whole."""
    found, at = [], 0
    while at < len(messages):
        length = _NLMSGHDR.unpack_from(messages, at)[0] if len(messages) - at >= _NLMSGHDR.size else 0
        if not _NLMSGHDR.size <= length <= len(messages) - at:
            return []
        found.append(messages[at : at + length])
        at += length + 3 & ~3
    return found


def _sequences(messages: bytes) -> list[int]:
    """The sequence number of each message; none if they are not whole."""
    return [_NLMSGHDR.unpack_from(message)[3] for message in _split(messages)]


def _fill_in(message: bytes, descriptor: int) -> bytes:
    """It ends with the descriptor."""
    return message[: -_DESCRIPTOR.size] + _DESCRIPTOR.pack(descriptor)


class HeldGates:
    """The gates that hactld handed over, by volume."""

    def __init__(self, exact: bool) -> None:
        """`exact`: this kernel can have such gates."""
        self._exact = exact
        self._gates: dict[str, Gate] = {}

    def take(self, volume: str, gate: Gate, attach: bytes, stay: bytes) -> bool:
        """Is it exact? It cannot be without `attach` and `stay`."""
        if self._exact and attach and stay:
            try:
                error = gate.make_exact(attach, stay, self._gates.get(volume))
            except BadGate:
                gate.release()
                raise
            if error:
                _log.warning(
                    "volume=%s the floating IP is guarded by its address lifetime, not by a BPF filter: %s",
                    volume,
                    os.strerror(error),
                )
        self.release(volume)
        self._gates[volume] = gate
        return gate.exact

    def release(self, volume: str) -> None:
        gate = self._gates.pop(volume, None)
        if gate is not None:
            gate.release()

    def renew(self, volumes: tuple[str, ...], not_after_ms: int, until_ms: int) -> dict[str, bool]:
        """Which were renewed."""
        results = {}
        for volume in volumes:
            gate = self._gates.get(volume)
            # The clock is read for each of them, as near to the kernel as can be: rule R4.
            in_time = clock_ms() <= not_after_ms
            results[volume] = gate is not None and in_time and not self._renew(volume, gate, until_ms)
        return results

    def _renew(self, volume: str, gate: Gate, until_ms: int) -> int:
        error = gate.renew(until_ms)
        if error != gate.last_error:
            gate.last_error = error
            outcome = f"not renewed: {os.strerror(error)}" if error else "renewed again"
            _log.log(logging.WARNING if error else logging.INFO, "volume=%s gate %s", volume, outcome)
        return error

    def refuse(self, volumes: tuple[str, ...]) -> None:
        for volume in volumes:
            gate = self._gates.get(volume)
            error = 0 if gate is None else gate.refuse()
            if error:
                _log.warning(
                    "volume=%s cannot hold back requests before the gate closes: %s", volume, os.strerror(error)
                )

    def close(self, volumes: tuple[str, ...]) -> dict[str, bool]:
        """Which are surely closed."""
        results = {}
        for volume in volumes:
            gate = self._gates.get(volume)
            error = 0 if gate is None else gate.close()
            results[volume] = not error
            if gate is not None and (not error or error != gate.last_error):
                outcome = f"not closed: {os.strerror(error)}" if error else "closed"
                _log.log(logging.WARNING if error else logging.INFO, "volume=%s gate %s", volume, outcome)
                gate.last_error = error
        return results
