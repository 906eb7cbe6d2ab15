"""What a lab has on disk about itself, written before anything is started, so that `down` can always undo it."""

from __future__ import annotations

import contextlib
import json
import os
from collections.abc import Mapping
from dataclasses import dataclass, field

from fs.shared.decode import converter, structure
from hwlab.errors import LabError
from hwlab.machines.topology import Topology
from hwlab.paths import LogFunction, locked, state_dir, state_root


@dataclass(frozen=True, slots=True, kw_only=True)
class Record:
    """`images`: `system` of hosts -> key of the image below their disks. `kernel`: version that QEMU hosts boot."""

    topology: Topology
    images: Mapping[str, str] = field(default_factory=dict)
    kernel: str = ""
    nvme_kernel: str = ""
    """The name in the cache of the User-Mode Linux with NVMe, if a host needs it."""
    uml_kernels: Mapping[str, str] = field(default_factory=dict)
    """The version in the cache for each `kernel` of the hosts."""


def recorded_labs() -> list[str]:
    """Names of the labs with a record."""
    return sorted(path.parent.name for path in state_root().glob("*/lab.json"))


def read(lab: str) -> Record | None:
    """The record of a lab, or None."""
    try:
        return structure(Record, json.loads((state_dir(lab) / "lab.json").read_text()))
    except FileNotFoundError:
        return None
    except ValueError as error:
        raise LabError(f"the record of lab {lab} is damaged ({error}): run `hwlab --lab {lab} down`") from error


def write(lab: str, record: Record) -> None:
    """Replace the record: a reader sees the old one or the new one."""
    directory = state_dir(lab)
    directory.mkdir(parents=True, exist_ok=True)
    partial = directory / f".lab.json.{os.getpid()}"
    partial.write_text(json.dumps(converter().unstructure(record), default=str))
    partial.replace(directory / "lab.json")


def locked_lab(lab: str, log: LogFunction) -> contextlib.AbstractContextManager[int]:
    """One `up` or `down` of a lab at a time."""
    return locked(state_root() / ".locks" / state_dir(lab).name, log)
