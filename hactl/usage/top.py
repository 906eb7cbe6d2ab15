"""`hactl top`."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import datetime

import click

from hactl.cli import render
from hactl.cli.client import Exit, fail, named
from hactl.cli.options import VOLUME, json_option, whole_seconds
from hactl.cli.show.history import Since
from hactl.config.notation import size_text
from hactl.errors import CommandFailed, HaError
from hactl.protocol.client import call
from hactl.protocol.status import GetStatus
from hactl.usage.requests import INTERVAL_MAX_S, WEEK_MINUTES, GetLoad, GetPastLoad, LoadFigures, LoadShare, VolumeLoad

AT_ONCE = 24
"""hactld answers 64 connections at a time."""


@click.command()
@click.argument("volume", type=VOLUME, required=False)
@click.option("--at", "at_ms", type=Since(), help="Show a past minute, such as 03:00, 2h or '2026-12-23 03:00'.")
@click.option("--since", "since_ms", type=Since(), help="Show the averages from this time until --at, or until now.")
@click.option(
    "--interval",
    "interval_s",
    type=whole_seconds(1, INTERVAL_MAX_S),
    default=2,
    show_default=True,
    help="Seconds to measure for.",
)
@click.option("--limit", type=click.IntRange(1, 10_000), default=8, show_default=True, help="Rows in each table.")
@click.option("--once", is_flag=True, help="Print one measurement, also on a terminal.")
@json_option
def top(
    volume: str | None,
    at_ms: float | None,
    since_ms: float | None,
    interval_s: int,
    limit: int,
    once: bool,
    json_wanted: bool,
) -> None:
    """Show the busiest volumes, exports and clients.

    On a terminal, it measures again until Ctrl-C. The bytes are file data, and the latencies are those of the disks.
    The requests of exports and clients are estimates. The history has each minute of the last week.

    Example: hactl top v1 --at 03:00
    """
    is_past = at_ms is not None or since_ms is not None
    start_s, end_s = _period(since_ms, at_ms)

    def load_of(name: str) -> VolumeLoad:
        if is_past:
            return call(GetPastLoad(volume=name, start_unix_s=start_s, end_unix_s=end_s, limit=limit))
        return call(GetLoad(volume=name, interval_s=interval_s, limit=limit))

    refreshes = sys.stdout.isatty() and not (is_past or once or json_wanted)
    with suppress(KeyboardInterrupt):
        while True:
            due_s, volumes = time.monotonic() + interval_s, call(GetStatus()).volumes
            names = [each.name for each in (volumes if volume is None else [named("volume", volume, volumes)])]
            loads = _gather(load_of, names, at_once=1 if is_past else AT_ONCE)
            if refreshes:
                click.clear()
            render.show(loads, describe(loads, limit), json_wanted)
            if not refreshes:
                return
            time.sleep(max(0, due_s - time.monotonic()))


def _period(since_ms: float | None, at_ms: float | None) -> tuple[int, int]:
    now_s = time.time()
    end_s = now_s if at_ms is None else at_ms / 1000
    start_s = end_s if since_ms is None else since_ms / 1000
    if not now_s - WEEK_MINUTES * 60 <= end_s <= now_s:
        fail("the history has only the last seven days", Exit.USAGE)
    if start_s > end_s:
        fail("--since must be a time in the past, and before --at", Exit.USAGE)
    return int(start_s), int(end_s)


def _gather(load_of: Callable[[str], VolumeLoad], names: Sequence[str], *, at_once: int) -> list[VolumeLoad]:
    def attempt(name: str) -> VolumeLoad:
        try:
            return load_of(name)
        except CommandFailed:
            raise
        except HaError as error:
            now_s, reason = int(time.time()), str(error).removesuffix("; nothing was changed")
            return VolumeLoad(volume=name, start_unix_s=now_s, end_unix_s=now_s, unknown=reason)

    with ThreadPoolExecutor(at_once) as threads:
        return list(threads.map(attempt, names))


def describe(loads: Sequence[VolumeLoad], limit: int) -> str:
    if not loads:
        return "no volumes"
    totals = [({"volume": load.volume} | _latencies(load.total), load.total) for load in loads if load.total]
    exports = [({"volume": load.volume, "export": each.name}, each) for load in loads for each in load.exports]
    clients = [
        ({"volume": load.volume, "client": each.name, "address": each.address}, each)
        for load in loads
        for each in load.clients
    ]
    start_s, end_s = min(load.start_unix_s for load in loads), max(load.end_unix_s for load in loads)
    notes = [f"volume {load.volume} is unknown: {load.unknown}" for load in loads if load.unknown]
    notes += [f"volume {load.volume} failed over at {_time(at)}" for load in loads for at in load.failovers_unix_s[-5:]]
    notes += [
        f"volume {load.volume} has figures for {load.total.measured_s:.0f} s of these {end_s - start_s} s"
        for load in loads
        if load.total and load.steps and load.total.measured_s < 0.9 * (end_s - start_s)
    ]
    parts = (
        f"from {_time(start_s)} to {_time(end_s)}",
        _table("volume {} read_latency write_latency", totals, limit),
        _table("volume export {}", exports, limit),
        _table("volume client address {}", clients, limit) or ("no client was active" if totals else ""),
        "\n".join(notes),
    )
    return "\n\n".join(filter(None, parts))


def _table(columns: str, rows: Sequence[tuple[Mapping[str, object], LoadShare | LoadFigures]], limit: int) -> str:
    """The rows of several volumes are ranked as `tally.busiest` ranks those of one."""
    moved = sum(rates.read_bytes_per_s + rates.write_bytes_per_s for _, rates in rows) or 1
    asked = sum(rates.requests_per_s for _, rates in rows) or 1

    def share(row: tuple[Mapping[str, object], LoadShare | LoadFigures]) -> float:
        return max((row[1].read_bytes_per_s + row[1].write_bytes_per_s) / moved, row[1].requests_per_s / asked)

    shown = [
        {
            **cells,
            "read/s": size_text(rates.read_bytes_per_s),
            "written/s": size_text(rates.write_bytes_per_s),
            "requests/s": f"{rates.requests_per_s:.{int(rates.requests_per_s < 100)}f}",
        }
        for cells, rates in sorted(rows, key=share, reverse=True)[:limit]
    ]
    return render.table(columns.format("read/s written/s requests/s"), shown) if rows else ""


def _latencies(total: LoadFigures) -> dict[str, str]:
    both = {"read_latency": total.read_latency_ms, "write_latency": total.write_latency_ms}
    return {column: f"{ms:.1f} ms" for column, ms in both.items() if ms is not None}


def _time(unix_s: int) -> str:
    return f"{datetime.fromtimestamp(unix_s):%Y-%m-%d %H:%M:%S}"
