"""The one store of administrators' orders. `hactl/config/orders.py` says what each of them means.

The leader numbers each directive. Every node reports all that it knows, and keeps the newest one for each subject on
its disk. A command succeeds only when every reachable node has stored it, so the next leader knows it. A node that was
away learns it from the first report that it receives. A subject is never removed, because a node that returns would
bring an older directive back.

Release 0.2.0 passes on subjects that it does not know, but only with the fields up to `until_unix_ms`. Each later field
therefore has a default that orders nothing and that compares lowest, so the complete directive replaces such a copy.

The wall clocks of the hosts need not agree, and may be set at any time, so a directive that expires has a duration.
Every node counts it on its monotonic clock, and raises `spent_ms` in steps. The highest count spreads like a newer
directive, so it survives restarts. The time in which no hactld runs does not count.
"""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path

from hactl.errors import HaError
from hactl.file_thread import FileThread
from nodewatch.consensus import _reserved_file
from nodewatch.decode import FromAnyRelease, structure

_log = logging.getLogger(__name__)

MAINTENANCE = "maintenance"
VOLUME_SUBJECT = "volume "
DISK_SUBJECT = "disk "
_STEP_MIN_MS, _STEP_MAX_MS = 5000, 60_000
"""`spent_ms` grows by a tenth at a time, within these limits, because each step is written to every node's disk."""


def drain_of(number: int) -> str:
    """Subjects name a node by its number. A later node may get the same name, but never the same number."""
    return f"drain {number}"


def standby_of(number: int) -> str:
    return f"standby {number}"


def shutdown_of(number: int) -> str:
    return f"shutdown {number}"


def fence_of(number: int) -> str:
    return f"fence {number}"


def power_off_of(number: int) -> str:
    return f"off {number}"


def placement_of(uuid: str) -> str:
    """Subjects name a volume by its UUID, because a volume may get another name, and another volume its name."""
    return VOLUME_SUBJECT + uuid


@dataclass(frozen=True, slots=True, kw_only=True, order=True)
class Directive(FromAnyRelease):
    """Of two for one subject, the greater one is newer."""

    term: int = 0
    number: int = 0
    on: bool = False
    by: str = ""
    until_unix_ms: int = 0
    """When it expires by the issuer's clock, or 0. It applies only if an older release has left out `lasts_ms`."""
    power: bool = False
    """A fence also switches the node off, and its withdrawal switches the node on."""
    boot: str = ""
    """A local drain lasts as long as this run of hactld."""
    generation: int = 0
    life: int = 0
    """`NodeView.generation` and `NodeView.last_life` of a node when it was confirmed to be off."""
    wanted: str = ""
    """The state that a volume is to have: "started" or "stopped"."""
    source: str = ""
    target: str = ""
    cause: str = ""
    """These three describe a planned move."""
    done: bool = False
    """A start, stop, move or power-on has been carried out. This keeps the number, so it never hides a newer order."""
    label_seq: int = 0
    """The sequence number of the volume's label when the order was given, or when it was done."""
    unhurried: bool = False
    """A planned move may wait for idle lock holders."""
    host: int = 0
    address: str = ""
    network: str = ""
    leg: bool = False
    """These four describe a local disk (`local_disks.py`). `host` is the number of its node."""
    details: str = field(default="", repr=False)
    """The JSON of an order that has a class of its own (`storage_orders.py`, `reboot_order.py`), or the settings of a
    backup with their secrets."""
    lasts_ms: int = 0
    spent_ms: int = 0

    @property
    def serial(self) -> tuple[int, int]:
        return self.term, self.number

    def lasting(self, duration_ms: int, now_unix_ms: int) -> Directive:
        return replace(self, lasts_ms=duration_ms, until_unix_ms=now_unix_ms + duration_ms)

    def left_ms(self, now_unix_ms: float) -> int:
        """It is meaningful only for a directive that expires."""
        return self.lasts_ms - self.spent_ms if self.lasts_ms else self.until_unix_ms - int(now_unix_ms)

    def expired(self, now_unix_ms: float) -> bool:
        return bool(self.lasts_ms or self.until_unix_ms) and self.left_ms(now_unix_ms) <= 0

    def in_force(self, now_unix_ms: float) -> bool:
        return self.on and not self.expired(now_unix_ms)


NO_DIRECTIVE = Directive()


def _without_defaults(directive: Directive) -> dict[str, object]:
    return {name: value for name, value in asdict(directive).items() if value}


class Directives:
    """All methods run on the event loop."""

    def __init__(self, path: Path, files: FileThread, changed: Callable[[], None] = lambda: None) -> None:
        """`changed` is called when a directive was learned or stored."""
        self._path, self._files, self._changed = path, files, changed
        self.known = self._load()
        self._stored = self.known
        self._unstored = asyncio.Event()
        self._began_ms: dict[tuple[str, tuple[int, int]], int] = {}
        """When each running duration began on the monotonic clock, by subject and serial."""

    def _load(self) -> dict[str, Directive]:
        try:
            return structure(dict[str, Directive], json.loads(self._path.read_text()))
        except FileNotFoundError:
            return {}
        except (OSError, ValueError) as error:
            _log.warning("%s is ignored, and will be restored from the other nodes: %s", self._path, error)
            return {}

    def __getitem__(self, subject: str) -> Directive:
        return self.known.get(subject, NO_DIRECTIVE)

    @property
    def are_stored(self) -> bool:
        return self._stored == self.known

    def issue(self, subject: str, directive: Directive, term: int, base: int = 0) -> Directive:
        """Numbers the directive above all earlier ones, and returns it. `term` and `base` are the leader's: a hactld
        that restarted within its term may not know the numbers that it used before."""
        before = self[subject]
        self.learn({subject: replace(directive, term=max(term, before.term), number=max(base, before.number) + 1)})
        return self[subject]

    def learn(self, reported: Mapping[str, Directive]) -> None:
        newer = {subject: directive for subject, directive in reported.items() if directive > self[subject]}
        if newer:
            self.known = self.known | newer
            self._unstored.set()
            self._changed()

    def counted(self, subject: str, now_ms: int) -> Directive:
        """Returns the directive with all the time that it has spent. `now_ms` is monotonic."""
        directive = self[subject]
        age_ms = now_ms - self._began_ms.get((subject, directive.serial), now_ms)
        return replace(directive, spent_ms=min(max(directive.spent_ms, age_ms), directive.lasts_ms))

    def count_time(self, now_ms: int) -> None:
        """Must be called about once a second."""
        running = (name for name, each in self.known.items() if each.spent_ms < each.lasts_ms and not each.done)
        counts = {subject: self.counted(subject, now_ms) for subject in running}
        self._began_ms = {(subject, each.serial): now_ms - each.spent_ms for subject, each in counts.items()}
        for subject, count in counts.items():
            before_ms = self[subject].spent_ms
            if count.spent_ms >= min(before_ms + min(max(before_ms // 10, _STEP_MIN_MS), _STEP_MAX_MS), count.lasts_ms):
                self.learn({subject: count})

    async def reserve(self) -> None:
        """Allocates room for a few dozen directives, so that they can be stored on a full disk."""
        with suppress(HaError, OSError):  # The check of the state directory reports it.
            await self._files.result(lambda: _reserved_file.reserve(self._path, "{}", mode=0o600, secret=True))

    async def store(self) -> None:
        """Waits until there is something to store, and stores it. Raises HaError or OSError. The directives apply even
        if they cannot be stored."""
        while self.are_stored:
            self._unstored.clear()
            await self._unstored.wait()
        known = self.known
        text = json.dumps({subject: _without_defaults(directive) for subject, directive in known.items()})
        await self._files.result(lambda: _reserved_file.write(self._path, text, mode=0o600, secret=True))
        self._stored = known
        self._changed()
