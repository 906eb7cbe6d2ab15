"""`hactl preflight`: does this storage keep what a volume relies on? Tried from all nodes, before it is needed."""

from __future__ import annotations

import json
import os
import time
import uuid
from functools import partial
from pathlib import Path

import click

from fencing.preflight.plan import PreflightOptions
from fencing.preflight.promises import Verdict
from hactl import __version__
from hactl.cli import render
from hactl.cli.client import Exit, fail
from hactl.cli.options import DISK, config_option, json_option, megabytes, whole_seconds
from hactl.config.settings import load
from hactl.errors import HaError
from hactl.protocol.client import call
from hactl.protocol.status import GetStatus, NodeStanding
from hactl.storage_checks.preflight import DeviceReport, PreflightRun
from hactl.storage_checks.relay import trial
from hactl.storage_checks.sendable import sendable, storage_model
from hactl.volume.offline.disks import named_wwid

EXITS = {Verdict.BROKEN: Exit.DEGRADED, Verdict.NOT_TESTED: Exit.UNKNOWN, Verdict.KEPT: Exit.OK}
"""The worst first."""
_SUMMARY = {
    Verdict.KEPT: "suitable: it meets every requirement that was tested",
    Verdict.BROKEN: "NOT SUITABLE for a volume: it fails a requirement",
    Verdict.NOT_TESTED: "not known to be suitable: some requirements could not be tested",
}


@click.command()
@click.argument("devices", metavar="DISKS...", nargs=-1, required=True, type=DISK)
@click.option("--rounds", type=click.IntRange(1, 100), default=3, show_default=True, help="Test failovers per node.")
@click.option(
    "--read-mib", type=megabytes(1, 65536, base=1024), default=64, show_default=True, help="MiB to read per path."
)
@click.option("--restart-target", is_flag=True, help="Wait for you to restart the target, then test what persists.")
@click.option(
    "--restart-timeout",
    type=whole_seconds(10, 86400),
    default=600,
    show_default=True,
    help="Seconds to wait for the restart of the target.",
)
@click.option("--read-only", is_flag=True, help="Change nothing. Most requirements then remain untested.")
@click.option(
    "--report",
    "report_file",
    type=click.Path(dir_okay=False, writable=True, path_type=Path),
    metavar="FILE",
    help="Also write a report without host names or addresses, which you can send to others.",
)
@click.option("--verbose", "-v", is_flag=True, help="Also show details of the requirements that are met.")
@config_option
@json_option
def preflight(
    devices: tuple[str, ...],
    rounds: int,
    read_mib: int,
    restart_target: bool,
    restart_timeout: int,
    read_only: bool,
    report_file: Path | None,
    verbose: bool,
    config: Path,
    json_wanted: bool,
) -> None:
    """Test from all nodes that disks support fencing.

    The tests use every path of every node. Only unused disks are tested fully: 1 MiB is written at offset 3 MiB, where
    a volume stores no data. Disks in use are only read.

    The exit code is 0 if the storage meets all requirements, 5 if it fails one, and 3 if some could not be tested.

    When to use which check: /usr/share/doc/hactl/manual/checks.md

    Example: hactl preflight /dev/sdb
    """
    if report_file is not None and not os.access(report_file.parent, os.W_OK):
        fail(f"{report_file}: its directory does not exist, or is not writable", Exit.USAGE)
    named = _wwids(devices)
    cluster = load(config)
    state = call(GetStatus())
    nodes = [node for node in state.nodes if not node.votes_only]
    options = PreflightOptions(
        rounds=rounds, read_mib=read_mib, restart_s=restart_timeout if restart_target else 0, read_only=read_only
    )
    run = PreflightRun(
        carry=partial(trial, uuid.uuid4().hex),
        tag=cluster.identity.tag,
        numbers=cluster.numbers,
        options=options,
        say=lambda text: click.echo(f"  {text}", err=True),
        sleep=time.sleep,
        now_s=time.monotonic,
        silent={node.name: "it is unreachable" for node in nodes if node.state != NodeStanding.ALIVE},
    )
    alive = [node.name for node in nodes if node.state == NodeStanding.ALIVE]
    reports = run.all(named, alive)
    if not read_only:  # That tests too little for a verdict.
        for report in reports:
            run.keep_result(report, alive, by=state.me, unix_s=int(time.time()))
    verdict = next(each for each in EXITS if each in [report.verdict for report in reports])
    shown = {"schema": 1, "verdict": verdict.value, "devices": [report.to_json() for report in reports]}
    render.show(shown, "\n\n".join(describe(report, verbose) for report in reports), json_wanted)
    if report_file is not None:
        _write_report(report_file, reports)
    raise SystemExit(int(EXITS[verdict]))


def _write_report(file: Path, reports: list[DeviceReport]) -> None:
    devices = [sendable(report, storage_model(report.wwid)) for report in reports]
    whole = {"schema": 1, "hactl": __version__, "kernel": os.uname().release, "devices": devices}
    try:
        file.write_text(json.dumps(whole, indent=1) + "\n")
    except OSError as error:
        raise HaError(f"{file}: the report was not written: {error.strerror}") from error


def _wwids(devices: tuple[str, ...]) -> dict[str, str]:
    """WWID -> device as it was named."""
    named: dict[str, str] = {}
    for device in devices:
        wwid = named_wwid(device)
        if " " in wwid:
            fail(f"{device}: its WWID {wwid!r} contains a space, which preflight does not support", Exit.USAGE)
        named.setdefault(wwid, device)
    return named


def describe(report: DeviceReport, verbose: bool) -> str:
    """Lists the paths of a device, then each promise. One that is not kept comes with its meaning and a remedy."""
    lines = [f"{report.device}  {report.wwid}", "", render.table("node path disk via state mb_per_s", report.paths), ""]
    before: tuple[tuple[str, ...], str] = ((), "")
    for finding in report.promises:
        kept = finding.verdict is Verdict.KEPT
        lines.append(f"{finding.verdict.value if kept else finding.verdict.upper():<11} {finding.promise.text.promise}")
        again = not kept and before == (finding.found, finding.to_do)
        if not kept or verbose:
            lines += ["              as above"] if again else [f"              {line}" for line in finding.found]
        if not kept:
            lines.append(f"            Means: {finding.means}.")
            lines += [] if again else [f"            Do: {finding.to_do}."]
            before = finding.found, finding.to_do
    lines += [f"LEFT BEHIND {line}" for line in report.left]
    return "\n".join([*lines, "", f"{report.device} is {_SUMMARY[report.verdict]}."])
