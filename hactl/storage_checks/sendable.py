"""The report of `hactl preflight --report`, which an administrator can send to the developers or to a vendor.

It is built from a list of facts that identify no site. Free text appears only for broken reservation promises, and the
names of nodes, disks and keys are replaced in it.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from dataclasses import asdict, dataclass

from fencing.devices._device_mapper import attribute
from fencing.preflight._facts import path_names
from fencing.preflight.promises import Finding, StoragePromise, Verdict
from hactl.storage_checks.preflight import DeviceReport

_OF_NAMES = (StoragePromise.SAME, StoragePromise.NAMES)
_TRANSPORTS = ("iSCSI", "FC", "tcp", "rdma", "fc", "pcie", "loop")
_KEY = re.compile(r"0x[0-9a-f]{16}")


@dataclass(frozen=True, slots=True, kw_only=True)
class StorageModel:
    vendor: str
    model: str
    revision: str
    sector_bytes: int


def storage_model(wwid: str) -> StorageModel:
    """Returns what the kernel has read from the device. Everything is empty if it is gone."""
    [name, *_] = [*map(os.path.basename, path_names(wwid)), "absent"]
    return StorageModel(
        vendor=attribute(name, "device/vendor"),
        model=attribute(name, "device/model"),
        revision=attribute(name, "device/rev") or attribute(name, "device/firmware_rev"),
        sector_bytes=int(attribute(name, "queue/logical_block_size") or 0),
    )


def sendable(report: DeviceReport, model: StorageModel) -> dict[str, object]:
    nodes = dict.fromkeys(path.node for path in report.paths)
    aliases = {name: f"node{number}" for number, name in enumerate(nodes, start=1)}
    paths = [
        {"node": aliases[path.node], "transport": _transport(path.via), "state": path.state, "mb_per_s": path.mb_per_s}
        for path in report.paths
    ]
    aliases |= {report.wwid: "WWID", report.device: "DISK"}
    promises = [
        {"promise": finding.promise.value, "verdict": finding.verdict, "found": _details(finding, aliases)}
        for finding in report.promises
    ]
    return {"storage": asdict(model), "verdict": report.verdict, "paths": paths, "promises": promises}


def _transport(via: str) -> str:
    kind = via.partition(" ")[0]
    return kind if kind in _TRANSPORTS else "other"


def _details(finding: Finding, aliases: Mapping[str, str]) -> list[str]:
    if finding.verdict is not Verdict.BROKEN or finding.promise in _OF_NAMES:
        return []
    longest_first = "|".join(map(re.escape, sorted(aliases, key=len, reverse=True)))
    names = re.compile(rf"(?<!\w)(?:{longest_first})(?!\w)")
    keys: dict[str, str] = {}

    def cleaned(line: str) -> str:
        line = names.sub(lambda name: aliases[name[0]], line)
        return _KEY.sub(lambda key: keys.setdefault(key[0], f"KEY{len(keys) + 1}"), line)

    return [cleaned(line) for line in finding.found]
