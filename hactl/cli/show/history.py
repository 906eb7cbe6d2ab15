"""`hactl history` and `hactl events`."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import date, datetime, timedelta
from pathlib import Path

import click

from hactl.cli import render
from hactl.cli.client import CommandGroup, Exit, fail, named
from hactl.cli.options import VOLUME, json_option
from hactl.config.notation import duration_s
from hactl.protocol.client import call, stream
from hactl.protocol.codec import encode
from hactl.protocol.history import GetEvents, GetHistory, HistoryEntry, TimedStep
from hactl.protocol.status import GetStatus


@click.command()
@click.option("--follow", is_flag=True, help="Wait for new events, until Ctrl-C.")
@click.option("--after", metavar="CURSOR", default="", help="Start after this event. `now` skips all past events.")
@click.option("--json", "json_wanted", is_flag=True, help="Print one JSON object per line.")
def events(follow: bool, after: str, json_wanted: bool) -> None:
    """Print node and volume events for applications.

    Each event has a cursor. Pass the last one to --after to resume without a gap. With --follow, the exit code is 4 if
    hactld stops.

    Example: hactl events --follow --after now --json
    """
    with suppress(KeyboardInterrupt):
        for event in stream(GetEvents(after=after, follow=follow)):
            click.echo(json.dumps(encode(event)) if json_wanted else f"{render.event(event)}  [{event.cursor}]")
            after = event.cursor
        if follow:
            fail("hactld has stopped" + (f"; resume with --after {after}" if after else ""), Exit.UNREACHABLE)


class Since(click.ParamType):  # type: ignore[type-arg]
    """Milliseconds since the epoch."""

    name = "time"

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> float:
        with suppress(ValueError):
            return (time.time() - float(duration_s(value.removeprefix("-").removesuffix("ago")))) * 1000
        days_ago = {"today": 0, "yesterday": 1}.get(value.lower())
        try:
            moment = value if days_ago is None else str(date.today() - timedelta(days=days_ago))
            return datetime.fromisoformat(moment).timestamp() * 1000
        except (ValueError, OverflowError):
            self.fail(f"{value[:40]!r} is not a time such as 30m, 2h, 7d, 2026-12-23 or '2026-12-23 03:00'", param, ctx)


html_option = click.option(
    "--html", type=click.Path(dir_okay=False, path_type=Path), help="Also write an HTML page with timelines."
)


@click.group(cls=CommandGroup, invoke_without_command=True)
@click.option("--volume", type=VOLUME, default="", help="Show only this volume.")
@click.option("--since", type=Since(), help="Start time, such as 30m, 2h, 7d, 2026-12-23 or '2026-12-23 03:00'.")
@html_option
@json_option
@click.pass_context
def history(ctx: click.Context, volume: str, since: float | None, html: Path | None, json_wanted: bool) -> None:
    """List past failovers, node failures, elections and commands.

    The history is the same on every node. The column STALL shows how long no node served the volume. `hactl history
    show ID` lists the steps of a failover.

    Example: hactl history --volume v1 --since 2h
    """
    if ctx.invoked_subcommand is None:
        entries = call(GetHistory(kind="all", volume=volume))
        if volume and not entries:
            named("volume", volume, call(GetStatus()).volumes)
        _show([entry for entry in entries if entry.unix_ms >= (since or 0)], html, json_wanted)


@history.command("show")
@click.argument("ident", metavar="ID")
@html_option
@json_option
def one_entry(ident: str, html: Path | None, json_wanted: bool) -> None:
    """Show one entry, with all steps of a failover.

    The first characters of the ID are enough.

    Example: hactl history show 3fa2
    """
    found = [entry for entry in call(GetHistory(kind="all")) if entry.id.startswith(ident)]
    if len(found) != 1:
        fail(f"{len(found) or 'no'} entries have an ID that begins with {ident}; see `hactl history`", Exit.USAGE)
    _show(found, html, json_wanted, steps=True)


def _show(entries: Sequence[HistoryEntry], html: Path | None, json_wanted: bool, *, steps: bool = False) -> None:
    if html is not None:
        html.write_text(page(entries))
    text = "\n\n".join([table(entries), *(_steps(entry) for entry in entries if steps and entry.steps)])
    timed = [encode(entry) | ({"steps": _timed(entry)} if entry.steps else {}) for entry in entries]
    render.show(timed, text if entries else "no entries found", json_wanted)


def table(entries: Sequence[HistoryEntry]) -> str:
    return render.table("when id what stall decided_by why", [row(entry) for entry in entries])


def row(entry: HistoryEntry) -> dict[str, str]:
    """Of any release: a newer one may have other kinds."""
    what, by = entry.kind, entry.by
    match what:
        case "takeover":
            failed = "" if entry.verdict == "serving" else " FAILED"
            what, by = f"{entry.volume}: {entry.from_ or '-'} -> {entry.to}{failed}", entry.leader
            what += " NO CLIENT RETURNED" if entry.no_client_returned else ""
        case "node":
            what = f"{entry.node} {entry.state}"
        case "boot":
            what = f"{entry.node} rebooted"
        case "leader":
            what = f"{entry.node} leads"
        case "command":
            what = f"command {entry.command}"
    stall_ms = entry.stall_ms
    return {
        "when": f"{datetime.fromtimestamp(entry.unix_ms / 1000):%Y-%m-%d %H:%M:%S}",
        "id": entry.id,
        "what": what,
        "stall": "" if stall_ms is None else f"{stall_ms / 1000:.1f} s",
        "decided_by": by,
        "why": render.drained(entry.cause),
    }


def joined(steps: Sequence[TimedStep]) -> Iterator[tuple[TimedStep, float, float]]:
    """(step, begin, end) in ms since the first one began. The leader's clock and the taker's may differ by days:
    what the leader noted ended when the taker was assigned the volume."""
    begun = next((index for index, step in enumerate(steps) if step.name == "assigned"), 0)
    known, own = steps[:begun], steps[begun:]
    zero_ms = min((step.start_unix_ms for step in known), default=0.0)
    before_ms = max((step.end_unix_ms for step in known), default=0.0) - zero_ms
    for step in known:
        yield step, step.start_unix_ms - zero_ms, step.end_unix_ms - zero_ms
    for step in own:
        start_ms, end_ms = (ms - own[0].start_unix_ms + before_ms for ms in (step.start_unix_ms, step.end_unix_ms))
        yield step, start_ms, end_ms


def _timed(takeover: HistoryEntry) -> list[dict[str, object]]:
    return [
        encode(step) | {"after_ms": round(start_ms), "took_ms": round(end_ms - start_ms)}
        for step, start_ms, end_ms in joined(takeover.steps)
    ]


def _steps(takeover: HistoryEntry) -> str:
    rows = [row | {"step": row["name"]} for row in _timed(takeover)]
    fenced = f", {takeover.from_} fenced by: {takeover.fenced}" if takeover.fenced else ""
    head = f"epoch {takeover.epoch}, key {takeover.key}{fenced}"
    return f"{head}\n\n{render.table('step after_ms took_ms node detail', rows)}"


def page(entries: Sequence[HistoryEntry]) -> str:
    """It looks like the report of a drill."""
    from hactl.api.picture import page as drawn  # few commands need it

    title = "{when}  {what}: {why}".format_map
    pictures = {title(row(entry)): _picture(entry) for entry in reversed(entries) if entry.steps}
    return drawn("History", table(entries), pictures)


def _picture(takeover: HistoryEntry) -> str:
    """From the last sign of the old server until the clients are back."""
    from hactl.api.picture import Picture

    steps = list(joined(takeover.steps))
    end_ms = max(end_ms for _, _, end_ms in steps) + 1
    drawn = Picture(-end_ms / 20, end_ms * 1.05, 0)
    for step, start_ms, end_ms in steps:
        drawn.phase(step.name, start_ms, end_ms)
    return drawn.draw()
