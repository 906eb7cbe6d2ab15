"""`hactl check`, and the checks that other commands make before they use a disk."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import closing

from fencing.devices._disk import label_on, open_lun
from fencing.devices._partitions import contents
from fencing.errors import FencingError
from fencing.model import PROBE_EPOCH
from fencing.port import Lun
from fencing.preflight.device_check import CheckResult, check_device
from fencing.preflight.promises import Verdict, promise_of
from hactl.config.local_disks import is_local
from hactl.config.settings import Config
from hactl.errors import RequestRefused
from hactl.storage_checks.results import PreflightResults
from hactl.volume.offline.disks import STABLE, Say, named_wwid, refuse_erased_member

_ACCEPT = "use other storage, repair it, or accept the risk permanently with --accept-risk"


def check_disk(device: str, cluster: Config, overwrite: bool = False) -> list[CheckResult]:
    """Tests the reservation commands of a disk. It is reserved for that only if it is empty, or if the administrator
    has agreed to `overwrite` it: another host may be using it without reservations, and its writes would fail."""
    name = CheckResult(name="unique name", ok=True, detail=named_wwid(device))
    with closing(open_lun(device)) as lun:
        blocker = lun.in_use() or (None if overwrite else _not_empty(device, lun))
        return [name, *check_device(lun.port, cluster.identity.key(PROBE_EPOCH), blocker)]


def _not_empty(device: str, lun: Lun) -> str | None:
    try:
        found = [*filter(None, [label_on(lun.labels)[1]]), *contents(device)]
    except (FencingError, OSError) as error:
        return f"it cannot be read: {error}"
    return f"it is not empty: {', '.join(found)}" if found else None


def refuse_unfit(
    device: str, cluster: Config, purpose: str, *, accept: bool, overwrite: bool = False, advice: str = ""
) -> list[str]:
    """Raises RequestRefused if a check fails. With `accept`, it returns the promises that the disk breaks instead."""
    failed = [result for result in check_disk(device, cluster, overwrite) if not result.ok]
    if failed and not accept:
        details = "; ".join(f"{result.name}: {result.detail}" for result in failed)
        raise RequestRefused(f"{device} is not suitable for {purpose} ({details}). Nothing was written{advice}")
    return [promise_of(result.name).value for result in failed]


def accepted_risk(devices: Iterable[str], cluster: Config, say: Say, *, accept: bool, overwrite: bool) -> str:
    """Tests the disks of a new volume, and returns the broken promises in the form that the label stores."""
    risks = []
    for device in devices:
        risks += refuse_unfit(device, cluster, "a volume", accept=accept, overwrite=overwrite, advice=f"; {_ACCEPT}")
        risks += _preflight_risks(device, say, accept=accept)
    return ", ".join(dict.fromkeys(risks))


def refuse_new_risks(device: str, cluster: Config, say: Say, *, accepted: str) -> None:
    """A disk that joins a volume may break only those promises that were `accepted` when the volume was created."""
    refuse_erased_member(device, cluster)
    accept = bool(accepted)
    found = {*refuse_unfit(device, cluster, "a volume", accept=accept), *_preflight_risks(device, say, accept=accept)}
    if worse := found - set(accepted.split(", ")):
        what = f"{device} fails storage requirements that the other disks meet: {', '.join(worse)}"
        raise RequestRefused(f"{what}. Nothing was changed")


def _preflight_risks(device: str, say: Say, *, accept: bool) -> list[str]:
    """What the last preflight of the device found broken. Raises RequestRefused unless that is accepted."""
    result = PreflightResults(STABLE).of(named_wwid(device))
    if result is None and not is_local(named_wwid(device)):
        say(f"no preflight of {device} is on record; `hactl preflight` tests it from several nodes")
    if result is None or result.verdict != Verdict.BROKEN:
        return []
    if not accept:
        broken = f"the preflight of {device} found broken: {result.risk} (docs/manual/checks.md)"
        raise RequestRefused(f"{broken}. Nothing was written; {_ACCEPT}")
    return result.risk.split(", ")
