"""`hactl history` and `hactl events`."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import date, datetime, timedelta
from pathlib import Path

import click

from hactl.cli import render
from hactl.cli.client import CommandGroup, Exit, fail, named
from hactl.cli.options import VOLUME, json_option
from hactl.cli.show.causes import explained, is_routine
from hactl.config.notation import duration_s
from hactl.protocol.client import call, stream
from hactl.protocol.codec import encode
from hactl.protocol.history import GetEvents, GetHistory, HistoryEntry, TimedStep
from hactl.protocol.status import GetStatus

_LINES, _WHAT_CHARS = 20, 30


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
        if re.fullmatch(r"([01]?[0-9]|2[0-3]):[0-5][0-9]", value):  # The last time that the clock showed this.
            clock = datetime.combine(date.today(), datetime.strptime(value, "%H:%M").time())
            return (clock - timedelta(days=clock > datetime.now())).timestamp() * 1000
        days_ago = {"today": 0, "yesterday": 1}.get(value.lower())
        try:
            moment = value if days_ago is None else str(date.today() - timedelta(days=days_ago))
            return datetime.fromisoformat(moment).timestamp() * 1000
        except (ValueError, OverflowError):
            self.fail(
                f"{value[:40]!r} is not a time such as 30m, 7d, 03:00, 2026-12-23 or '2026-12-23 03:00'", param, ctx
            )


html_option = click.option(
    "--html", type=click.Path(dir_okay=False, path_type=Path), help="Also write an HTML page with timelines."
)


@click.group(cls=CommandGroup, invoke_without_command=True)
@click.option("--volume", type=VOLUME, default="", help="Show only this volume.")
@click.option("--since", type=Since(), help="Start time, such as 30m, 2h, 7d, 2026-12-23 or '2026-12-23 03:00'.")
@click.option("--verbose", "-v", is_flag=True, help="List all entries in full, with elections and who decided.")
@html_option
@json_option
@click.pass_context
def history(
    ctx: click.Context, volume: str, since: float | None, verbose: bool, html: Path | None, json_wanted: bool
) -> None:
    """List past failovers, node failures, elections and commands.

    The history is the same on every node. PAUSE is the client pause, during which no node served the volume. Without
    --since or --verbose, only the last 20 entries are listed. `hactl history show ID` lists the steps of a failover.

    Example: hactl history --volume v1 --since 2h
    """
    if ctx.invoked_subcommand is None:
        known = call(GetHistory(kind="all"))
        entries = [entry for entry in known if volume in ("", entry.volume)]
        if volume and not entries:
            named("volume", volume, call(GetStatus()).volumes)
        entries = [entry for entry in entries if entry.unix_ms >= (since or 0)]
        text = table(entries, known) if verbose else _brief(entries, known, is_cut=since is None)
        _show(entries, known, text, html, json_wanted)


@history.command("show")
@click.argument("ident", metavar="ID")
@html_option
@json_option
def one_entry(ident: str, html: Path | None, json_wanted: bool) -> None:
    """Show one entry, with all steps of a failover.

    The first characters of the ID are enough.

    Example: hactl history show 3fa2
    """
    known = call(GetHistory(kind="all"))
    found = [entry for entry in known if entry.id.startswith(ident)]
    if len(found) != 1:
        fail(f"{len(found) or 'no'} entries have an ID that begins with {ident}; see `hactl history`", Exit.USAGE)
    text = "\n\n".join([table(found, known), *(_steps(entry) for entry in found if entry.steps)])
    _show(found, known, text, html, json_wanted)


def _show(
    entries: Sequence[HistoryEntry], known: Sequence[HistoryEntry], text: str, html: Path | None, json_wanted: bool
) -> None:
    """`known` is the whole history."""
    if html is not None:
        html.write_text(page(entries, known))
    added = ({"steps": _timed(entry), "why": explained(entry, known)} if entry.steps else {} for entry in entries)
    timed = [encode(entry) | more for entry, more in zip(entries, added, strict=True)]
    render.show(timed, text if entries else "no entries found", json_wanted)


def _brief(entries: Sequence[HistoryEntry], known: Sequence[HistoryEntry], *, is_cut: bool) -> str:
    notable = [entry for entry in entries if not is_routine(entry, known)]
    shown, rows = notable[-_LINES:] if is_cut else notable, []
    for entry in shown:
        cells = row(entry, known)
        if entry.kind == "command":
            cells["what"] = (
                entry.command if len(entry.command) <= _WHAT_CHARS else f"{entry.command[: _WHAT_CHARS - 3]}..."
            )
            cells["why"] = "; ".join(filter(None, (f"command by {entry.by}", entry.cause)))
        rows.append(cells | {"id": entry.id[:6]})
    more = len(entries) - len(shown)
    parts = render.table("when id what pause why", rows) if rows else "", f"--verbose lists {more} more" if more else ""
    return "\n".join(filter(None, parts))


def table(entries: Sequence[HistoryEntry], known: Sequence[HistoryEntry] = ()) -> str:
    return render.table("when id what pause decided_by why", [row(entry, known) for entry in entries])


def row(entry: HistoryEntry, known: Sequence[HistoryEntry]) -> dict[str, str]:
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
        "pause": "" if stall_ms is None else f"{stall_ms / 1000:.1f} s",
        "decided_by": by,
        "why": explained(entry, known),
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


def _pause(takeover: HistoryEntry) -> tuple[float, float] | None:
    """Places the client pause among the steps. It ends when the new primary has the floating IP."""
    opened_ms = next((end_ms for step, _, end_ms in joined(takeover.steps) if step.name == "address"), None)
    return None if opened_ms is None or not takeover.stall_ms else (max(0, opened_ms - takeover.stall_ms), opened_ms)


def _timed(takeover: HistoryEntry) -> list[dict[str, object]]:
    return [
        encode(step) | {"after_ms": round(start_ms), "took_ms": round(end_ms - start_ms)}
        for step, start_ms, end_ms in joined(takeover.steps)
    ]


def _steps(takeover: HistoryEntry) -> str:
    rows = [row | {"step": row["name"]} for row in _timed(takeover)]
    fenced = f", {takeover.from_} fenced by: {takeover.fenced}" if takeover.fenced else ""
    head = f"epoch {takeover.epoch}, key {takeover.key}{fenced}"
    if pause := _pause(takeover):
        head += f"\nclients paused from {pause[0]:.0f} to {pause[1]:.0f} ms"
    return f"{head}\n\n{render.table('step after_ms took_ms node detail', rows)}"


def page(entries: Sequence[HistoryEntry], known: Sequence[HistoryEntry]) -> str:
    """It looks like the report of a drill."""
    from hactl.api.picture import page as drawn  # few commands need it

    title = "{when}  {what}: {why}".format_map
    pictures = {title(row(entry, known)): _picture(entry) for entry in reversed(entries) if entry.steps}
    return drawn("History", table(entries, known), pictures)


def _picture(takeover: HistoryEntry) -> str:
    """From the last sign of the old server until the clients are back."""
    from hactl.api.picture import Picture

    steps = list(joined(takeover.steps))
    end_ms = max(end_ms for _, _, end_ms in steps) + 1
    drawn = Picture(-end_ms / 20, end_ms * 1.05, 0)
    if pause := _pause(takeover):
        drawn.lane(f"client pause, {takeover.stall_ms} ms")
        drawn.bar("holder", *pause)
    for step, start_ms, end_ms in steps:
        drawn.phase(step.name, start_ms, end_ms)
    return drawn.draw()
