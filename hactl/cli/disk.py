"""`hactl check`, and the checks that other commands make before they use a disk."""

from __future__ import annotations

from dataclasses import asdict
from pathlib import Path

import click

from fencing.devices._disk import wwid as wwid_of
from fencing.preflight.device_check import CheckResult
from fencing.preflight.promises import Verdict, promise_of
from hactl.cli import render
from hactl.cli.client import Exit, fail
from hactl.cli.options import (
    DISK,
    config_option,
    json_option,
)
from hactl.config.settings import Config, load
from hactl.storage_checks.results import PreflightResults
from hactl.volume import offline
from hactl.volume.offline import STABLE

ACCEPT = "accept the risk permanently with --accept-risk"


@click.command()
@click.argument("device", type=DISK)
@config_option
@json_option
def check(device: str, config: Path, json_wanted: bool) -> None:
    """Is DEVICE fit for a volume? Tries every reservation operation with a scratch key and reads each back.

    A device that is in use or not empty is never reserved: only what changes nothing is tried.
    Exit code 5 if a check failed.
    """
    results = checked_device(device, load(config))
    each = [asdict(result) for result in results]
    render.show(each, render.checks(each), json_wanted)
    if not all(result.ok for result in results):
        raise SystemExit(int(Exit.DEGRADED))


def checked_device(device: str, cluster: Config, overwrite: bool = False) -> list[CheckResult]:
    name = CheckResult(name="unique name", ok=True, detail=named_wwid(device))
    return [name, *offline.check_disk(device, cluster, overwrite=overwrite)]


def refuse_unfit(
    device: str, cluster: Config, purpose: str, force: bool, hint: str = "", *, overwrite: bool = False
) -> list[str]:
    """Fails if the device did, unless it is forced: then returns the promises that it breaks, as the preflight names
    them. A disk that is not empty is reserved for the test only with `overwrite`."""
    failed = [each for each in checked_device(device, cluster, overwrite) if not each.ok]
    if failed and not force:
        bad = "; ".join(f"{each.name}: {each.detail}" for each in failed)
        to_do = f"; use other storage, repair it, or {hint}" if hint else ""
        fail(f"{device} is not fit for {purpose} ({bad}). Nothing was written{to_do}", Exit.REFUSED)
    return [promise_of(each.name).value for each in failed]


def named_wwid(device: str) -> str:
    """The WWID of a disk. Fails for anything else."""
    try:
        return wwid_of(device)
    except OSError as wrong:
        fail(f"{device}: {wrong.strerror or wrong}", Exit.USAGE)


def known_risks(device: str, accepted: bool) -> list[str]:
    """What the last preflight of the device found broken. Fails unless that is accepted."""
    result = PreflightResults(STABLE).of(named_wwid(device))
    if result is None:
        click.echo(f"  no preflight of {device} is on record; only that tests it from several nodes")
    if result is None or result.verdict != Verdict.BROKEN:
        return []
    if not accepted:
        broken = f"the preflight of {device} found broken: {result.risk} (docs/preflight.md)"
        fail(f"{broken}. Nothing was written; use other storage, repair it, or {ACCEPT}", Exit.REFUSED)
    return result.risk.split(", ")
