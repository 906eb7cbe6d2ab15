"""The history of the cluster: takeovers, nodes that were lost and came back, leaders, operators' commands. The same on
every node, also on one that was down meanwhile. For administrators only, so no volume ever waits for it.

Theory. An entry is a JSON object that never changes, and its id is a digest of it: so it has the same id everywhere,
and sending it twice does no harm. Whoever makes an entry sends it to all (`messages.TakeoverFinished`). Each report
says by a digest of all ids what its sender has; a node that has something else asks for what it lacks
(`messages.HistoryQuery`).

Entries are in the order of their numbers: a new one gets the next number after all that its node knows of. Dates would
not do, since clocks differ. For the same reason nothing here subtracts the time of one node from that of another.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
from bisect import insort
from collections.abc import Collection, Iterator, Mapping
from dataclasses import asdict, dataclass, field
from datetime import datetime
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Any

from fs.shared._atomic_file import write_atomic
from fs.shared.decode import FromAnyRelease, structure
from hactl.cluster.members import ClusterFacts
from hactl.cluster.messages import HistoryState
from hactl.file_thread import FileThread
from hactl.protocol.codec import decode
from hactl.protocol.history import HistoryEntry, TimedStep
from nodewatch.ipc.view import View

ENTRIES_MAX = 1000
ENTRY_BYTES_MAX = 16_000
SPARE_BYTES = 100_000
"""The file is written anew when it is longer than this and twice what is kept."""
SENT_MAX = 30
"""Entries that one query gets. Who lacks more asks again."""
TAKEOVER, COMMAND, LEADER, NODE, BOOT = "takeover", "command", "leader", "node", "boot"
"""Kinds of entries."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Takeover:
    """`verdict` is "serving", or "failed" with the reason in `cause`. `fenced`: the level by which the old node was
    fenced; "" = it released the volume."""

    volume: str
    source: str
    target: str
    epoch: int
    key: int
    cause: str
    verdict: str
    leader: str = ""
    fenced: str = ""
    unix_ms: int
    """When clients lost their server, by the clock of `target`."""
    stall_ms: int | None = None
    """How long nobody served the volume; None = not known."""
    no_client_returned: bool = False
    """The grace period waited for clients, and ended without any of them."""
    after_fault: bool = False
    """It is a failover, and neither a planned move nor a start."""
    steps: tuple[TimedStep, ...] = field(default_factory=tuple)

    def as_json(self) -> dict[str, Any]:
        """The documented form: `from` and `to` name the nodes, `key` is printed as the disk's tools print it."""
        body = asdict(self)
        body["from"], body["to"] = body.pop("source"), body.pop("target")
        body["key"] = f"0x{self.key:016x}"
        for flag in ("no_client_returned", "after_fault"):
            if not body[flag]:
                del body[flag]
        return body


@dataclass(frozen=True, slots=True, kw_only=True)
class _Entry(FromAnyRelease):
    """What every entry has. Release e040837 knows only takeovers, without a number and a date."""

    cause: str
    kind: str = TAKEOVER
    number: int = 0
    unix_ms: int = 0


class _Step(TimedStep, FromAnyRelease):
    """A newer release may add fields to a step."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _TakeoverEntry(_Entry):
    volume: str
    source: str
    target: str
    epoch: int
    key: str
    verdict: str
    steps: tuple[_Step, ...]


def _begin_ms(takeover: dict[str, Any]) -> int:
    """When it began, of a takeover without a date."""
    return int(min((step["start_unix_ms"] for step in takeover.get("steps", ())), default=0))


def _text(entry: object, *, allow_nan: bool = True) -> str:
    return json.dumps(entry, sort_keys=True, separators=(",", ":"), allow_nan=allow_nan)


def _ident(text: str) -> str:
    return sha256(text.encode()).hexdigest()[:10]


def _checked(entry: dict[str, Any]) -> _Entry | None:
    """Returns None if the JSON is not an entry."""
    try:
        if entry.get("kind", TAKEOVER) == TAKEOVER:
            checked: _Entry = structure(_TakeoverEntry, {**entry, "source": entry["from"], "target": entry["to"]})
        else:
            checked = structure(_Entry, entry)
        _text(entry, allow_nan=False)
        datetime.fromtimestamp(checked.unix_ms / 1000)
    except (KeyError, ValueError, OverflowError, OSError):
        return None
    return checked


def _whole(ident: str, entry: dict[str, Any]) -> HistoryEntry:
    """Adds what an entry of release e040837 does not have."""
    defaults = {"id": ident, "kind": TAKEOVER, "number": 0, "unix_ms": _begin_ms(entry), "stall_ms": None}
    return decode(HistoryEntry, defaults | entry)


def takeover_in(entry: dict[str, Any]) -> HistoryEntry | None:
    """Returns None unless the JSON is a takeover in a form that this release knows."""
    return _whole(_ident(_text(entry)), entry) if isinstance(_checked(entry), _TakeoverEntry) else None


Place = tuple[int, int, str]
"""Number, date and id of an entry: they are sorted by that."""


@dataclass(slots=True)
class History:
    """All entries are kept in memory, as text. `former`: the file of release e040837, which has only takeovers."""

    path: Path
    files: FileThread
    former: Path
    _loaded: bool = False
    _loading: asyncio.Lock = field(default_factory=asyncio.Lock)
    _places: list[Place] = field(default_factory=list)
    _texts: dict[str, str] = field(default_factory=dict)
    """By id, in the order of their arrival at this node. The file keeps that order."""
    _grown: asyncio.Event = field(default_factory=asyncio.Event)
    _newest: int = 0
    """The highest number that was heard of."""
    _digest: int = 0
    _latest: dict[str, tuple[Place, dict[str, Any]]] = field(default_factory=dict)
    """The newest entry about each node, and about the leader."""

    def make(self, kind: str, body: Mapping[str, object], unix_ms: float) -> dict[str, Any]:
        """A new entry, to be added here and sent to all."""
        return {"kind": kind, "number": self._newest + 1, "unix_ms": int(unix_ms), **body}

    def add(self, entry: dict[str, Any]) -> bool:
        """Returns at once. False: it is known already or is no entry, and was left out."""
        if text := self._insert(entry):
            self.files.write(f"{self.path}: an entry of the history", partial(self._append, text))
            grown, self._grown = self._grown, asyncio.Event()
            grown.set()
        return bool(text)

    async def grows(self, within_s: float) -> bool:
        """Waits for the next entry, and returns whether one came."""
        grown = self._grown
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(grown.wait(), within_s)
        return grown.is_set()

    def entry(self, ident: str) -> HistoryEntry | None:
        return _whole(ident, json.loads(self._texts[ident])) if ident in self._texts else None

    async def read(self, most: int = ENTRIES_MAX, kind: str = TAKEOVER) -> list[HistoryEntry]:
        """The last entries of that kind ("" = of all), the newest last. Raises HaError if the disk with those of before
        the start does not answer."""
        await self.load()
        found: list[HistoryEntry] = []
        for *_, ident in self._places[::-1]:
            if len(found) < most and (entry := self.entry(ident)) and kind in ("", entry.kind):
                found.append(entry)
                await asyncio.sleep(0)  # A long history must not delay a failover.
        return found[::-1]

    async def load(self) -> None:
        """Once, what was kept before the start."""
        async with self._loading:
            if self._loaded:
                return
            stored = []
            for entry in await self.files.result(self._read_files):
                self._insert(entry)
                stored.append(_ident(_text(entry)))
                await asyncio.sleep(0)  # a thousand of them would keep the event loop for too long
            # Entries that arrived meanwhile come after the stored ones.
            self._texts = {ident: self._texts[ident] for ident in stored if ident in self._texts} | self._texts
            self._loaded = True

    # -- exchange with other nodes -------------------------------------------------------------------------------------

    def state(self) -> HistoryState:
        return HistoryState(newest=self._newest, digest=f"{self._digest:016x}")

    def heard(self, state: HistoryState) -> None:
        """What another node reports: a new entry comes after all of its entries."""
        self._newest = max(self._newest, state.newest)

    def known(self) -> tuple[str, ...]:
        return tuple(self._texts)

    def lacking(self, known: Collection[str]) -> list[dict[str, Any]]:
        """The newest entries that somebody who knows these does not have, in the order in which they were made."""
        lacking = [ident for *_, ident in reversed(self._places) if ident not in known]
        return [json.loads(self._texts[ident]) for ident in reversed(lacking[:SENT_MAX])]

    # -- storage -------------------------------------------------------------------------------------------------------

    def _insert(self, entry: object) -> str:
        """The entry as text if it is new, else ""."""
        if not isinstance(entry, dict) or (checked := _checked(entry)) is None:
            return ""
        text = _text(entry)
        ident = _ident(text)
        place = checked.number, checked.unix_ms or _begin_ms(entry), ident
        full = len(self._places) >= ENTRIES_MAX
        if ident in self._texts or len(text) > ENTRY_BYTES_MAX or (full and place < self._places[0]):
            return ""
        insort(self._places, place)
        self._texts[ident] = text
        self._digest ^= int(ident, 16)
        self._newest = max(self._newest, checked.number)
        if full:
            oldest = self._places.pop(0)[-1]
            del self._texts[oldest]
            self._digest ^= int(oldest, 16)
        about = {NODE: entry.get("node"), LEADER: LEADER}.get(checked.kind)
        if isinstance(about, str) and place > self._latest.get(about, ((0, 0, ""), {}))[0]:
            self._latest[about] = place, entry
        return text

    def _append(self, text: str) -> None:
        path, kept = self.path, list(self._texts.values())
        path.parent.mkdir(parents=True, exist_ok=True)
        if self._loaded and path.exists() and path.stat().st_size > SPARE_BYTES + 2 * sum(map(len, kept)):
            write_atomic(path, "".join(f"{each}\n" for each in kept), stable=False)
            return
        with open(path, "ab+") as file:
            if file.tell():
                file.seek(-1, os.SEEK_END)
                if file.read(1) != b"\n":  # a power loss left half a line, or zeros: it must not spoil this one
                    file.write(b"\n")
            file.write(text.encode() + b"\n")

    def _read_files(self) -> list[object]:
        found = []
        for path in (self.former, self.path):
            if path.exists():
                for line in path.read_text(errors="replace").splitlines():
                    with contextlib.suppress(ValueError):  # what a power loss left of a line
                        found.append(json.loads(line))
        return found

    # -- what happened to the nodes ------------------------------------------------------------------------------------

    def changes(self, view: View, facts: ClusterFacts) -> Iterator[tuple[str, Mapping[str, object]]]:
        """What the leader has to add: each node whose state is not the one that the history has. So nothing is missed
        while there is no leader, or while its hactld restarts."""
        if not self._loaded:
            return
        if self._latest_of(LEADER).get("term", 0) < view.term:
            yield LEADER, {"node": view.me, "term": view.term, "cause": f"elected in term {view.term}"}
        for name, node in view.nodes.items():
            member = facts.nodes.get(name)
            before = self._latest_of(name).get("state", "back")
            state, cause = before, node.why
            if member is not None and member.proof.stopped_by is not None:
                state, cause = "stopped", f"confirmed by: {member.proof.stopped_by}"
            elif node.state == "overdue" or (node.state != "alive" and node.revoked):
                state = "lost" if before != "stopped" else before
            elif node.state == "alive" and not node.revoked:
                state, cause = "back", "it may serve again"
            elif node.state == "alive" and before == "back":
                state = "revoked"
                if name in facts.orders.fenced:
                    cause = "fenced by an administrator"
                elif node.daemon != "ok":
                    cause = f"its hactld is {node.daemon}"
                elif name == view.me:
                    cause = "its node lease was revoked"
            if state != before:
                yield NODE, {"node": name, "state": state, "cause": cause}

    def _latest_of(self, about: str) -> dict[str, Any]:
        return self._latest[about][1] if about in self._latest else {}
