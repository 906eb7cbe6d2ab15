"""Turns what the scripts on the hosts reported and logged into a history: parsing, and mapping of times. Pure."""

import json
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, fields
from typing import Any, TypeVar

from hwlab.checker.clocks import BootClock
from hwlab.checker.history import (
    ArpLog,
    ArpReply,
    Notice,
    RecordRead,
    Recovery,
    RecoveryPhase,
    Reservation,
    TargetWatch,
)

Row = dict[str, Any]
"""What a script reported or logged."""
T = TypeVar("T")

# What the client's kernel logs when it could not get back what it held.
COMPLAINTS = re.compile(
    r"lock reclaim failed|failed to reclaim|nfs4_reclaim_open_state|lost lock|\bbug:|\boops\b", re.I
)


@dataclass(frozen=True, slots=True, kw_only=True)
class HostClocks:
    """The clocks of one host during a run: of the boot it began with, and of the one it ended with."""

    before: BootClock
    after: BootClock
    rebooted_ms: float | None = None

    def wall(self, value: float) -> float:
        """A wall clock time of this host, in the drill's clock: the boot decides which offset holds."""
        mapped = self.before.from_wall_ms(value)
        if self.rebooted_ms is not None and mapped > self.rebooted_ms:
            return self.after.from_wall_ms(value)
        return mapped


def timed(events: Iterable[Row], clock: BootClock) -> list[Row]:
    """What a script noted, with its host's times (`..._ns`) as the drill's (`..._ms`); an event's `rows` one by one."""
    rows = []
    for event in events:
        for part in event.get("rows", [{}]) or ():
            row = {**event, **part}
            for name in [name for name in row if name.endswith("_ns")]:
                row[name.removesuffix("ns") + "ms"] = clock.from_mono_ns(row.pop(name))
            rows.append(row)
    return rows


def things(kind: type[T], rows: Iterable[Row], event: str = "") -> tuple[T, ...]:
    """Rows, or those of one kind of event, as data of the history: under the names that they have there."""
    names = [field.name for field in fields(kind)]  # type: ignore[arg-type]
    return tuple(
        kind(**{name: tuple(row[name]) if isinstance(row[name], list) else row[name] for name in names if name in row})
        for row in rows
        if not event or row["t"] == event
    )


def log_rows(log: str, clock: BootClock) -> list[Row]:
    """A log has one JSON object per line; a torn last line is left out."""
    return timed([json.loads(line) for line in log.split("\n")[:-1]], clock)


def logged(kind: type[T], log: str | None, clock: BootClock) -> tuple[T, ...] | None:
    """Here as below, None is a log that could not be read."""
    return None if log is None else things(kind, log_rows(log, clock))


def reads(log: str | None, clock: BootClock) -> tuple[RecordRead, ...] | None:
    """The reader's log: one line when a read begins, and one more when it ends."""
    if log is None:
        return None
    newest = {row["n"]: row for row in log_rows(log, clock)}
    return things(RecordRead, (newest[n] for n in sorted(newest)))


def arp_log(log: str | None, clock: BootClock) -> ArpLog | None:
    if log is None:
        return None
    rows = log_rows(log, clock)
    return ArpLog(
        asked_ms=tuple(row["asked_ms"] for row in rows if "asked_ms" in row),
        answers=things(ArpReply, (row for row in rows if "mac" in row)),
    )


def reservations(watched: Iterable[Row]) -> tuple[Reservation, ...]:
    """What was seen in all boots of the target.

    What a later one found at its start came about at some time since the one before it last spoke: between the target's
    return and its own start nobody looked.
    """
    rows: list[Row] = []
    known: set[str] = set()
    spoke_ms = unwatched_ms = float("inf")
    for row in watched:
        if row["t"] == "started":
            known, unwatched_ms = set(), spoke_ms
        if row["t"] == "pr":
            since_ms = row["since_ms"]
            rows.append({**row, "since_ms": since_ms if row["device"] in known else min(since_ms, unwatched_ms)})
            known.add(row["device"])
        spoke_ms = row["at_ms"]
    return things(Reservation, rows)


def target_watch(watched: Sequence[Row], frozen: Sequence[tuple[float, float]] = ()) -> TargetWatch | None:
    """Over all boots of the target: the first observer's start, the last one's end, the longest gap.

    What a target without power does not show is no gap: nothing is written meanwhile. The same holds for the times from
    and to which it was `frozen`.
    """
    if not watched:
        return None
    last = watched[-1]
    return TargetWatch(
        started_ms=watched[0]["at_ms"],
        ended_ms=last["at_ms"] if last["t"] == "final" else None,
        gap_ms_max=max((_gap_ms(row, frozen) for row in watched if "gap_ms" in row), default=0.0),
    )


def _gap_ms(row: Row, frozen: Sequence[tuple[float, float]]) -> float:
    """A gap of a second or more is reported as soon as it ends."""
    end_ms, gap_ms = float(row["at_ms"]), float(row["gap_ms"])
    return gap_ms - sum(max(0.0, min(end_ms, to_ms) - max(end_ms - gap_ms, from_ms)) for from_ms, to_ms in frozen)


def recoveries(entries: Iterable[Row], after_epoch: int, hosts: dict[str, HostClocks]) -> tuple[Recovery, ...]:
    """What the nodes recorded (`hactl history`) with epochs above `after_epoch`, each step in the drill's clock."""
    found: dict[tuple[int, str], Row] = {}
    for entry in entries:
        if entry["epoch"] <= after_epoch:
            continue
        steps = []
        for step in entry["steps"]:
            if clocks := hosts.get(step["node"] or entry["to"]):
                start_ms, end_ms = clocks.wall(step["start_unix_ms"]), clocks.wall(step["end_unix_ms"])
                steps.append({**step, "start_ms": start_ms, "end_ms": end_ms})
        more = {"from_node": entry["from"], "to_node": entry["to"], "steps": things(RecoveryPhase, steps)}
        # Nodes also keep what the others recorded: each recovery counts once.
        found.setdefault((entry["epoch"], entry["to"]), {**entry, **more})
    return things(Recovery, found.values())


def complaints(kernel_log: str | None, marker: str) -> tuple[str, ...] | None:
    """Lines of the client's kernel log that report lost state; None if it does not go back to the run's marker."""
    if kernel_log is None or marker not in kernel_log:
        return None
    return tuple(line.strip() for line in kernel_log.partition(marker)[2].splitlines() if COMPLAINTS.search(line))


KERNEL_FAILED = re.compile(r"^\[ *\d+\.\d+\] (?P<what>BUG: .*|kernel BUG at .*|Kernel panic .*)$", re.M)


def kernel_failure(console: str) -> str:
    """The first line on a console which shows that the kernel failed; "" for none."""
    found = KERNEL_FAILED.search(console)
    return found["what"].strip() if found else ""


NOTICED = re.compile(r"verifying now: .*?: (?P<why>[^,]+)")
LOST = re.compile(r"->leaving cause=.\w+: (?P<prompted>after a notice: )?(?P<why>.*?).$")
STAMPED = re.compile(r"\[ *(?P<s>\d+\.\d+)\] (?P<text>.*)")


def notices(journal: str, clock: BootClock) -> tuple[Notice, ...]:
    """Notices of the kernel and losses of a handle, from hactld's journal with times since the boot."""
    found = []
    for line in journal.splitlines():
        stamped = STAMPED.match(line)
        if stamped is None:
            continue
        at_ms = clock.from_mono_ns(round(float(stamped["s"]) * 1e9))
        if notice := NOTICED.search(stamped["text"]):
            found.append(Notice(at_ms=at_ms, text=notice["why"]))
        elif gone := LOST.search(stamped["text"]):
            found.append(Notice(at_ms=at_ms, text=gone["why"], lost=True, prompted=bool(gone["prompted"])))
    return tuple(found)


def first_logged_ms(journal: str, message: str, since_ms: float, clock: BootClock) -> float | None:
    """Returns the first time from `since_ms` on at which a journal in JSON format received the message."""
    entries = (entry for entry in map(json.loads, journal.splitlines()) if message in str(entry.get("MESSAGE")))
    times_ms = (clock.from_mono_ns(int(entry["__MONOTONIC_TIMESTAMP"]) * 1000) for entry in entries)
    return next((at_ms for at_ms in times_ms if at_ms >= since_ms), None)


def distinct(clients: str | None, contender_address: str) -> bool | None:
    """Whether the server's list of NFS clients shows the lock contender beside at least one other client."""
    if clients is None:
        return None
    # "10.77.1.22:764" or "[fd77:1::22]:764"
    shown = [line.partition(":")[2].strip(' "') for line in clients.splitlines() if line.startswith("address:")]
    hosts = {address.rpartition(":")[0].strip("[]") for address in shown}
    for monitored in re.findall(r'"monitored": \[(.*?)\]', clients):  # the hosts that asked for NFSv3 locks
        hosts.update(re.findall(r'"(.*?)"', monitored))
    return contender_address.partition("/")[0] in hosts and len(hosts) > 1
