"""`hactl preflight`: does this storage keep what a volume relies on? Tried from all nodes, before it is needed."""

from __future__ import annotations

import time
import uuid
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Any

import click

from fencing.preflight.plan import PreflightOptions
from fencing.preflight.promises import Verdict
from fencing.preflight.shared_device import NodeAct
from hactl.cli import render
from hactl.cli.client import Exit, ask, fail, trial
from hactl.cli.options import DISK, config_option, json_option
from hactl.config.settings import load
from hactl.storage_checks.preflight import PreflightRun
from hactl.storage_checks.results import PreflightResult
from hactl.volume.offline.disks import named_wwid

EXITS = {Verdict.BROKEN: Exit.DEGRADED, Verdict.NOT_TESTED: Exit.UNKNOWN, Verdict.KEPT: Exit.OK}
"""The worst first."""


@click.command()
@click.argument("devices", metavar="DISKS...", nargs=-1, required=True, type=DISK)
@click.option("--rounds", type=click.IntRange(1, 100), default=3, show_default=True, help="Test takeovers per node.")
@click.option("--read-mib", type=click.IntRange(1, 65536), default=64, show_default=True, help="Read test per path.")
@click.option("--restart-target", is_flag=True, help="Wait until you restarted the target, and test what it kept.")
@click.option(
    "--restart-timeout",
    type=click.IntRange(10, 86400),
    default=600,
    show_default=True,
    help="Seconds to wait for that.",
)
@click.option("--read-only", is_flag=True, help="Change nothing: most promises then stay untested.")
@click.option("--verbose", "-v", is_flag=True, help="Show what was found also for promises that are kept.")
@config_option
@json_option
def preflight(
    devices: tuple[str, ...],
    rounds: int,
    read_mib: int,
    restart_target: bool,
    restart_timeout: int,
    read_only: bool,
    verbose: bool,
    config: Path,
    json_wanted: bool,
) -> None:
    """Test from all nodes and through all paths whether DEVICES keep what a volume relies on.

    Only unused devices are tested fully. Of them, 1 MiB is written (from byte 3 MiB on), where no data is ever stored.
    Devices in use are only read. Exit code 0: every promise is kept; 5: one is broken; 3: some could not be tested.
    """
    named = _wwids(devices)
    cluster = load(config)
    state = ask("status")
    nodes = [each for each in state["nodes"] if not each.get("votes_only")]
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
        silent={each["name"]: "it is unreachable" for each in nodes if each["state"] != "alive"},
    )
    alive = [each["name"] for each in nodes if each["state"] == "alive"]
    found = run.all(named, alive)
    if not read_only:  # which tests too little for a verdict
        _keep_results(found, alive, state["me"], run)
    verdict = next(each for each in EXITS if each in [device["verdict"] for device in found])
    report = {"schema": 1, "verdict": verdict.value, "devices": found}
    render.show(report, render.preflight(report, verbose), json_wanted)
    raise SystemExit(int(EXITS[verdict]))


def _wwids(devices: tuple[str, ...]) -> dict[str, str]:
    """WWID -> device as it was named."""
    named: dict[str, str] = {}
    for device in devices:
        wwid = named_wwid(device)
        if " " in wwid:
            fail(f"{device}: its WWID {wwid!r} has a blank, which the nodes' facts cannot carry", Exit.USAGE)
        named.setdefault(wwid, device)
    return named


def _keep_results(found: list[dict[str, Any]], nodes: list[str], me: str, run: PreflightRun) -> None:
    """On every node, so that `volume add` finds them wherever it is run."""
    for each in found:
        result = PreflightResult(
            wwid=each["wwid"],
            verdict=Verdict(each["verdict"]),
            risk=each["risk"],
            unix_s=str(int(time.time())),
            by=me,
            untested=each["untested"],
        )
        answers = run.run(
            [NodeAct(node=node, wwid=result.wwid, act="keep-result", args=asdict(result)) for node in nodes]
        )
        for node, answer in zip(nodes, answers, strict=True):
            if answer.error:
                run.say(f"{node} did not store the result: {answer.error}")
        for risk in sorted({answer.result["risk"] for answer in answers if not answer.error} - {result.risk}):
            run.say(f"{each['device']}: an earlier preflight found this broken, and this one did not test it: {risk}")
