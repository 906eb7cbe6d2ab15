"""What a volume relies on its storage for, and how what was seen becomes a verdict on each promise.

A promise is kept only if it was tried everywhere and never failed. What was not tried, or not on all nodes, is reported
as not tested.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum, StrEnum

from fencing.acquisition.in_flight import SETTLE_S


class Verdict(StrEnum):
    KEPT = "kept"
    BROKEN = "broken"
    NOT_TESTED = "not tested"


@dataclass(frozen=True, slots=True, kw_only=True)
class PromiseText:
    """For the administrator: the promise, what follows if it is broken, and what to do then."""

    promise: str
    broken_means: str
    to_do: str


class StoragePromise(Enum):
    """In the order of reports. Scripts and records know a promise by its `value`."""

    SAME = "same-device"
    NAMES = "unique-names"
    PATHS = "paths"
    CAPABILITIES = "capabilities"
    OPERATIONS = "operations"
    ROOM = "room"
    CONFLICT = "conflict"
    FENCE = "fence"
    LATE_WRITES = "late-writes"
    PERSISTENCE = "persistence"
    ABORT = "abort"

    @property
    def text(self) -> PromiseText:
        return _TEXTS[self]


OPTIONAL = frozenset({StoragePromise.PERSISTENCE})
"""Tried only on request: "not tested" alone does not make a preflight incomplete."""

_TEXTS = {
    StoragePromise.SAME: PromiseText(
        promise="every node sees the same device: name (WWID), size and sector size",
        broken_means="nodes would write to different disks, or beyond the end of one",
        to_do="map the LUN to every node in the same way; rescan on the nodes that see an old size",
    ),
    StoragePromise.NAMES: PromiseText(
        promise="each node has its own host name, initiator names and NVMe host identifier",
        broken_means="the storage cannot tell two nodes apart: fencing one of them fences neither, or both",
        to_do="give each node its own names (/etc/iscsi/initiatorname.iscsi, /etc/nvme/hostid and hostnqn; a separate "
        "port or iSCSI session for each virtual machine), then log in again",
    ),
    StoragePromise.PATHS: PromiseText(
        promise="reads succeed on every path, including large reads",
        broken_means="a failover to that path would fail",
        to_do="repair or remove the path (cable, port, zoning, portal) before it is needed",
    ),
    StoragePromise.CAPABILITIES: PromiseText(
        promise="the device supports the required reservation type (Write Exclusive - Registrants Only), and "
        "reservation commands reach it through every path",
        broken_means="the device cannot fence any node",
        to_do="enable persistent reservations on the target (nvmet: resv_enable), or use another target",
    ),
    StoragePromise.OPERATIONS: PromiseText(
        promise="every reservation command does what it reports, through every path, and all nodes read the same state",
        broken_means="a failover could report success while the old primary still writes",
        to_do="do not use this storage for shared volumes; update or replace the target, and report this to its vendor",
    ),
    StoragePromise.ROOM: PromiseText(
        promise="every path of every node can be registered at the same time",
        broken_means="a node or a path that cannot register cannot take the volume over",
        to_do="raise the target's limit of registrants, or use fewer paths or nodes",
    ),
    StoragePromise.CONFLICT: PromiseText(
        promise="a node that is not registered cannot write, and every node can read",
        broken_means="two nodes can write to the disk at the same time, which corrupts data",
        to_do="do not use this storage for shared volumes",
    ),
    StoragePromise.FENCE: PromiseText(
        promise="a preempted node cannot write through any path, and the new owner can write through all its paths",
        broken_means="a fenced node can still write, or the new owner cannot write",
        to_do="do not use this storage for shared volumes",
    ),
    StoragePromise.LATE_WRITES: PromiseText(
        promise="after a preempt-and-abort, no write of the old owner reaches the disk",
        broken_means="a write that the old primary sent before a failover can overwrite data of the new primary",
        to_do="use this storage only with power fencing of the old primary before each failover",
    ),
    StoragePromise.PERSISTENCE: PromiseText(
        promise="registrations and reservation survive a restart and a power loss of the target",
        broken_means="after a power loss of the target every node can write, even a fenced one",
        to_do="enable persistence (APTPL) on the target, backed by non-volatile storage; otherwise keep fenced hosts "
        "powered off",
    ),
    StoragePromise.ABORT: PromiseText(
        promise="the device supports PREEMPT AND ABORT, which ends the writes that a fenced node has in flight",
        broken_means=f"each failover waits {SETTLE_S} s for those writes, and one that takes the storage longer can "
        "overwrite data of the new primary",
        to_do="update the target, or accept the risk if the storage finishes or fails every write within that time",
    ),
}


_OF_CHECKS = {
    "unique name": StoragePromise.SAME,
    "capabilities can be read": StoragePromise.CAPABILITIES,
    "registrations can be read": StoragePromise.CAPABILITIES,
    "type Write Exclusive - Registrants Only": StoragePromise.CAPABILITIES,
    "PR OUT reaches the device": StoragePromise.CAPABILITIES,
    "persistence through power loss": StoragePromise.PERSISTENCE,
    "persistence through power loss is active": StoragePromise.PERSISTENCE,
    "preempt and abort": StoragePromise.ABORT,
    "host identifier": StoragePromise.NAMES,
}
TRY_AGAIN = "fix what prevented the test, and run the preflight again"


def promise_of(check: str) -> StoragePromise:
    """The promise that is broken if a check of `device_check.py` fails, by the name of the check."""
    return _OF_CHECKS.get(check, StoragePromise.OPERATIONS)


def is_accepted(promise: StoragePromise, risk: str) -> bool:
    """`risk` lists broken promises as a label does."""
    return promise.value in map(str.strip, risk.split(","))


@dataclass(frozen=True, slots=True, kw_only=True)
class Finding:
    """The verdict on one promise. `means` and `to_do` are empty if it is kept."""

    promise: StoragePromise
    verdict: Verdict
    found: tuple[str, ...]
    means: str = ""
    to_do: str = ""


class Evidence:
    """Collects what was seen; `findings` are the verdicts."""

    def __init__(self) -> None:
        self._seen: dict[tuple[str, StoragePromise], dict[str, None]] = {}

    def good(self, promise: StoragePromise, what: str) -> None:
        self._add("good", promise, what)

    def bad(self, promise: StoragePromise, what: str) -> None:
        self._add("bad", promise, what)

    def note(self, promise: StoragePromise, ok: bool, what: str) -> bool:
        self._add("good" if ok else "bad", promise, what)
        return ok

    def skipped(self, promise: StoragePromise, why: str, to_do: str = TRY_AGAIN) -> None:
        """Not tried, or not on all nodes. `to_do`: how it can be tried."""
        self._add("skipped", promise, why)
        self._add("to do", promise, to_do)

    def broken(self, promise: StoragePromise) -> bool:
        return ("bad", promise) in self._seen

    def findings(self) -> tuple[Finding, ...]:
        return tuple(self._judge(promise) for promise in StoragePromise)

    def _add(self, kind: str, promise: StoragePromise, text: str) -> None:
        self._seen.setdefault((kind, promise), {})[text] = None

    def _judge(self, promise: StoragePromise) -> Finding:
        good, bad, skipped, to_do = (
            tuple(self._seen.get((kind, promise), ())) for kind in ("good", "bad", "skipped", "to do")
        )
        means = promise.text.broken_means
        if bad:
            return Finding(promise=promise, verdict=Verdict.BROKEN, found=bad, means=means, to_do=promise.text.to_do)
        if skipped or not good:
            return Finding(
                promise=promise,
                verdict=Verdict.NOT_TESTED,
                found=(*skipped, *good) or ("not reached",),
                means=f"unknown; if the storage fails this test: {means}",
                to_do="; ".join(to_do or [TRY_AGAIN]),
            )
        return Finding(promise=promise, verdict=Verdict.KEPT, found=good)


def worst(findings: Iterable[Finding]) -> Verdict:
    """Of a whole device: broken if a promise is; not tested if any was not, but for optional ones."""
    verdicts = {each.verdict for each in findings if each.verdict is Verdict.BROKEN or each.promise not in OPTIONAL}
    return next((each for each in (Verdict.BROKEN, Verdict.NOT_TESTED) if each in verdicts), Verdict.KEPT)


def named(findings: Iterable[Finding], verdict: Verdict) -> str:
    """The promises with this verdict, in one line."""
    return ", ".join(each.promise.value for each in findings if each.verdict is verdict)
