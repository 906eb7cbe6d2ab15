"""What one node does in a preflight: single small acts on one device, each reported with what was seen. Pure.

Rules for every act, whichever node requests it:
1. Only scratch keys are used: of this cluster, with the epoch that no owner ever has (PROBE_EPOCH).
2. A device is changed only after `claim` found it free: unused on this node, and either empty or a stopped volume of
   this cluster, with nobody registered. Before that it gets nothing but reads and the harmless probe.
3. Before each write, and before each act that could touch others' registrations, the registrations are read: a key that
   is no scratch key ends the preflight of this device on this node.
4. Data is written in the scratch area only (`scratch_area.py`). `blank` makes it zeros again.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Protocol, TypedDict

from fencing.acquisition.nexus import register_over
from fencing.errors import FencingError, Refused
from fencing.model import OUR_TYPE, PROBE_EPOCH, Key, ReservationState, show_key
from fencing.port import ReservationPort
from fencing.preflight.device_check import check_device, probe_pr_out
from fencing.preflight.scratch_area import BLOCK_BYTES, BLOCKS, ROUND_MAX, count_stamps, stamped

READ_MIB_MAX = 65536
FLOOD_END_S_MAX = 120
NEVER_REFUSED = "never refused"
"""How a writer ended that had to be stopped."""


class ActState(TypedDict):
    """A `ReservationState` with its keys as they are printed. `registrants` has one for each I_T nexus, sorted."""

    generation: int
    registrants: list[str]
    holders: list[str]
    type: int
    text: str


class ActReply(TypedDict, total=False):
    """The JSON reply to an act. `DeviceTester.do` shows which keys each act returns."""

    state: ActState
    error: str
    why: str
    persists: bool
    fit: bool
    ok: bool
    detail: str
    checks: list[tuple[str, bool, str]]
    stamps: list[tuple[int, int, int]]
    bytes: int
    seconds: float
    count: int
    ended: dict[str, int]
    left: list[str]
    risk: str
    """In the reply to `keep-result`, which hactld carries out itself."""


class ActRefused(Exception):
    """An act that would break a rule, or that is unknown. Nothing was sent to the device."""


class DiskUnderTest(Protocol):
    """One device of this node, with all its paths. OSError if a command fails, unless stated otherwise."""

    def port(self, path: str) -> ReservationPort:
        """The reservations, through one path; kept open."""
        ...

    def paths(self) -> Sequence[str]: ...

    def hindrance(self) -> str:
        """Why nothing may be written to it: in use here, or not empty. "" if it may be written."""
        ...

    def write(self, path: str, block: int, data: bytes) -> str:
        """Write whole blocks of the scratch area, from `block` on. Returns the error, "" if it was acknowledged; a
        reservation conflict is `CONFLICT`."""
        ...

    def read_scratch(self, path: str) -> bytes:
        """The whole area, past every cache."""
        ...

    def read_long(self, path: str, mib: int) -> tuple[int, float, str]:
        """Read from the beginning, and the last block. (bytes, seconds, error or "")."""
        ...

    def flood(self, paths: Sequence[str], stamp: bytes) -> None:
        """Begin to write the area over and over through these paths, with many writes in flight."""
        ...

    def flooded(self) -> int:
        """How many of these writes were acknowledged so far."""
        ...

    def flood_end(self, wait_s: float) -> dict[str, int]:
        """How many writers ended with which error; NEVER_REFUSED for those that had to be stopped after `wait_s`."""
        ...


class DeviceTester:
    """One device in one preflight. `do` is the only entry: names and arguments of acts come from other nodes."""

    def __init__(self, disk: DiskUnderTest, key: Key) -> None:
        """`key` is this node's scratch key (rule 1)."""
        self.disk = disk
        self._key = key
        self._claimed = False

    def do(self, act: str, args: Mapping[str, str]) -> ActReply:
        """Raises ActRefused, FencingError, OSError."""
        if act == "leave":
            return {"left": self.leave()}
        disk, path = self.disk, args.get("path", "")
        if path not in disk.paths():
            raise ActRefused(f"{path!r} is not a path to this device on this node")
        match act:
            case "claim":
                why = disk.hindrance() or self._others(disk.port(path).read())
                self._claimed = not why
                return {"why": why}
            case "capabilities":
                found = disk.port(path).capabilities()
                return {"persists": found.persists, "fit": not found.types or OUR_TYPE in found.types}
            case "probe":
                probe = probe_pr_out(disk.port(path), self._key)
                return {"ok": probe.ok, "detail": probe.detail}
            case "state":
                return {"state": state_as_json(disk.port(path).read())}
            case "stamps":
                return {"stamps": list(count_stamps(disk.read_scratch(path)))}
            case "read":
                count, seconds, error = disk.read_long(path, _number(args, "mib", READ_MIB_MAX))
                return {"bytes": count, "seconds": seconds, "error": error}
            case "flooded":
                return {"count": disk.flooded()}
            case "flood-end":
                return {"ended": disk.flood_end(_number(args, "wait_s", FLOOD_END_S_MAX))}
            case _:
                return self._change(act, path, args)

    def leave(self) -> list[str]:
        """Undo what this node did here: end the writers, remove the registrations. Returns what is left."""
        self.disk.flood_end(0)
        return [error for path in self.disk.paths() if self._claimed and (error := self._unregister(path))]

    def _unregister(self, path: str) -> str:
        port = self.disk.port(path)
        try:
            if self._key.value in port.read().keys:
                port.register(self._key.value, 0)
        except Refused:
            pass  # another path's registration
        except (FencingError, OSError) as error:
            return f"{path}: {error}"
        return ""

    def _change(self, act: str, path: str, args: Mapping[str, str]) -> ActReply:
        """The acts that rules 2 and 3 are about."""
        if not self._claimed:
            raise ActRefused("this node has not confirmed that the device is unused, so it changes nothing on it")
        disk, port, own = self.disk, self.disk.port(path), self._key.value
        others = self._others(port.read())
        if others:
            self._claimed = False
            raise ActRefused(f"{others}: the device has come into use, so preflight makes no more changes to it")
        match act:
            case "register":
                register_over(port, own)  # an earlier scratch key
            case "unregister":
                port.register(own, 0)
            case "rekey":
                port.register(self._scratch_key(args, "old"), self._scratch_key(args, "new"))
            case "reserve":
                port.reserve(own, OUR_TYPE)
            case "release":
                port.release(own, OUR_TYPE)
            case "clear":
                port.clear(own)
            case "preempt":
                port.preempt(own, self._scratch_key(args, "victim"), OUR_TYPE, args.get("abort") != "no")
            case "overrun":
                # overwritten immediately with a new stamp: anything else found there afterwards was written late
                data = self._stamp(args) * BLOCKS
                if args.get("abort") != "no":  # Otherwise the victim was preempted before.
                    port.preempt(own, self._scratch_key(args, "victim"), OUR_TYPE, True)
                return {"error": disk.write(path, 0, data)}
            case "check":
                return {"checks": [(each.name, each.ok, each.detail) for each in check_device(port, self._key)]}
            case "write":
                return {"error": disk.write(path, _number(args, "block", BLOCKS - 1), self._stamp(args))}
            case "blank":
                return {"error": disk.write(path, 0, bytes(BLOCK_BYTES * BLOCKS))}
            case "flood":
                disk.flood(disk.paths(), self._stamp(args))
                return {}
            case _:
                raise ActRefused(f"unknown action {act!r}: do all nodes run the same version?")
        return {"state": state_as_json(port.read())}

    def _others(self, state: ReservationState) -> str:
        """Who else is registered, "" if nobody is."""
        keys = [show_key(key) for key in state.keys if not self._is_scratch(key)]
        if keys:
            return f"registered with {', '.join(keys)}"
        return "" if state.registrants or state.type is None else "reserved by an unknown holder"

    def _is_scratch(self, key: int) -> bool:
        parsed = Key.parse(key)
        return parsed.belongs_to(self._key.cluster_tag) and parsed.epoch == PROBE_EPOCH

    def _scratch_key(self, args: Mapping[str, str], name: str) -> int:
        try:
            key = int(args.get(name, ""), 16)
            if self._is_scratch(key):
                return key
        except ValueError:
            pass
        raise ActRefused(f"{name} {args.get(name)!r} is not a scratch key of this cluster")

    def _stamp(self, args: Mapping[str, str]) -> bytes:
        return stamped(node=self._key.node, round=_number(args, "round", ROUND_MAX))


def _number(args: Mapping[str, str], name: str, most: int) -> int:
    text = args.get(name, "")
    if not text.isascii() or not text.isdigit() or int(text) > most:
        raise ActRefused(f"{name} {text!r} is not a number from 0 to {most}")
    return int(text)


def state_as_json(state: ReservationState) -> ActState:
    return {
        "generation": state.generation,
        "registrants": sorted(show_key(each.key) for each in state.registrants),
        "holders": [show_key(key) for key in state.holders],
        "type": state.type.value if state.type is not None else 0,
        "text": state.describe(),
    }
