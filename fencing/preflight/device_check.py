"""Is a device fit for a volume? Every reservation command with a scratch key, each read back. Nothing stays.

The commands are tried only on a device without registrations that the caller found empty. Any other
device is only read, and gets the harmless probe.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace

from fencing.errors import NO_COMMUNICATION, PortError, Refused
from fencing.model import OUR_TYPE, Key, ReservationState, show_key
from fencing.port import ReservationPort
from fencing.preflight.promises import StoragePromise

ABSENT_NODE = 4095
SUCCESS = "reported success"
_HELPER = (
    "; in a KVM guest, qemu-pr-helper answers this for a LUN that the host reaches through dm-multipath: log in to "
    "the storage from within the guest, or pass each path through separately"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckResult:
    """`detail` is for the administrator."""

    name: str
    ok: bool
    detail: str


def probe_pr_out(port: ReservationPort, key: Key) -> CheckResult:
    """A REGISTER with a wrong old key must be refused: the proof that PERSISTENT RESERVE OUT reaches the device.

    Changes nothing, whoever owns the device. `key` is this node's scratch key (PROBE_EPOCH).
    """
    ok, detail = False, "accepted a REGISTER with a wrong old key"
    try:
        port.register(key.value, key.value)
    except Refused as error:
        ok, detail = error.conflict, f"answered: {error.sense}"
    except PortError as error:
        detail = _explained(error)
    return CheckResult(name="PR OUT reaches the device", ok=ok, detail=detail)


def _explained(error: PortError) -> str:
    return f"{error}{_HELPER if error.sense == NO_COMMUNICATION else ''}"


def check_device(port: ReservationPort, key: Key, blocker: str | None = None) -> list[CheckResult]:
    """All checks in order; the first command that fails is the last one tried. `key` is this node's scratch key.
    `blocker` is the reason why the device must not be reserved."""
    return _Check(port, key).run(blocker)


class _Check:
    def __init__(self, port: ReservationPort, key: Key) -> None:
        self._results: list[CheckResult] = []
        self._port = port
        self._key = key.value
        self._absent = replace(key, node=ABSENT_NODE).value

    def run(self, blocker: str | None) -> list[CheckResult]:
        self._capabilities()
        try:
            state = self._port.read()
        except PortError as error:
            self._add("registrations can be read", False, str(error))
            return self._results
        self._add("registrations can be read", True, state.describe())
        self._results.append(probe_pr_out(self._port, Key.parse(self._key)))
        if state.registrants or state.type is not None:
            self._add("operations on a scratch key", True, "not tried: the device is in use")
        elif blocker:
            self._add("operations on a scratch key", True, f"not tried: {blocker}")
        elif not self._commands():
            self._clean_up()
        return self._results

    def _capabilities(self) -> None:
        try:
            found = self._port.capabilities()
        except PortError as error:
            self._add("capabilities can be read", False, str(error))
            return
        known = (
            ", ".join(kind.name for kind in sorted(found.types))
            or "the device does not list the reservation types that it supports"
        )
        fit = not found.types or OUR_TYPE in found.types
        self._add("type Write Exclusive - Registrants Only", fit, known)
        detail = "PTPL_C is set"
        if not found.persists:
            detail = "PTPL_C is not set: after a power loss of the target, every node can write to the disk"
        self._add("persistence through power loss", found.persists, detail)

    def _commands(self) -> bool:
        """In an order that leaves the device as it was found. False if one failed."""
        key, absent, port = self._key, self._absent, self._port
        if not self._try("register", lambda: port.register(0, key), self._registered):
            return False
        self._persistence()
        self._host_identifier()
        return (
            self._try("reserve", lambda: port.reserve(key, OUR_TYPE), self._exclusive)
            # SPDK answers this one with success, and most devices with a conflict. It must change nothing.
            and self._try("preempt of an absent key", self._preempt_absent, self._exclusive, conflict=True)
            and self._try("register with a wrong key", lambda: port.register(absent, absent), self._exclusive, True)
            and self._try("change of the key", lambda: port.register(key, key), self._exclusive)
            and self._try("release", lambda: port.release(key, OUR_TYPE), self._registered)
            and self._try("unregister", lambda: port.register(key, 0), lambda state: not state.registrants)
        )

    def _preempt_absent(self) -> None:
        """A device that cannot abort refuses the command before it looks for the victim."""
        try:
            self._port.preempt(self._key, self._absent, OUR_TYPE, abort=True)
        except Refused as error:
            means = f"not supported ({error.sense}): {StoragePromise.ABORT.text.broken_means}"
            if self._add("preempt and abort", error.conflict, "supported" if error.conflict else means):
                raise
            self._port.preempt(self._key, self._absent, OUR_TYPE, abort=False)
        else:
            self._add("preempt and abort", True, "supported")

    def _host_identifier(self) -> None:
        with suppress(PortError):  # The next command reads too, and reports it.
            if any(each.nexus and not any(each.nexus) for each in self._port.read().registrants):
                detail = "this host's NVMe host identifier is 0, so a controller reset removes its registration"
                self._add("host identifier", False, f"{detail}; set one with `nvme set-feature --feature-id 0x81`")

    def _try(
        self, name: str, command: Callable[[], None], holds: Callable[[ReservationState], bool], conflict: bool = False
    ) -> bool:
        """Both must be good, the answer and what is read back. `conflict`: that is a good answer, too."""
        answer, good = SUCCESS, True
        try:
            command()
        except PortError as error:
            good = conflict and isinstance(error, Refused) and error.conflict
            answer = error.sense if good else _explained(error)
        try:
            state = self._port.read()
        except PortError as error:
            return self._add(name, False, f"{answer}; not read back: {error}")
        return self._add(name, good and holds(state), f"{answer}; read back: {state.describe()}")

    def _persistence(self) -> None:
        try:
            active = self._port.capabilities().persistence_active
            detail = "yes" if active else "the device did not keep the APTPL bit"
        except PortError as error:
            active, detail = False, str(error)
        self._add("persistence through power loss is active", active, detail)

    def _clean_up(self) -> None:
        remove = f"remove it with: sg_persist --out --register --param-rk={show_key(self._key)}"
        with suppress(PortError):  # what is read back counts
            self._port.register(self._key, 0)
        try:
            left = self._key in self._port.read().keys
        except PortError as error:
            self._add("scratch key removed", False, f"{remove} ({error})")
        else:
            self._add("scratch key removed", not left, remove if left else "after the failure above")

    def _registered(self, state: ReservationState) -> bool:
        return state.keys == (self._key,) and state.type is None

    def _exclusive(self, state: ReservationState) -> bool:
        return state.exclusive_to(self._key)

    def _add(self, name: str, ok: bool, detail: str) -> bool:
        self._results.append(CheckResult(name=name, ok=ok, detail=detail))
        return ok
