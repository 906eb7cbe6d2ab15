"""Open a lab by name: the one place that knows which drivers there are."""

from __future__ import annotations

import os
from collections.abc import Sequence

from hwlab.errors import LabError
from hwlab.machines import lab_record, local, netns
from hwlab.machines.local import LocalLab
from hwlab.machines.protocols import Lab
from hwlab.machines.remote import SshLab
from hwlab.machines.topology import load, with_kernels
from hwlab.paths import LogFunction

KERNEL_VARIABLE = "HWLAB_KERNEL"


def open_lab(name: str, topology: str | None = None, kernels: Sequence[str] = ()) -> Lab:
    """The lab of that name; nothing is started.

    An existing lab has the topology it was started with, and `topology` (a name or a path) is only for one that
    does not exist; without it that one gets `default`. `kernels`, or else the comma-separated list in the environment,
    replaces the topology's choice.
    """
    record = lab_record.read(name)
    found = record.topology if record and topology is None else load(topology or "default")
    found = with_kernels(found, kernels or os.environ.get(KERNEL_VARIABLE, "").replace(",", " ").split())
    return SshLab(name, found) if found.driver == "ssh" else LocalLab(name, found)


def all_labs() -> list[str]:
    """Names of all labs of which there is anything on this machine."""
    return sorted({*lab_record.recorded_labs(), *netns.labs_with_namespace()})


def remove_lab(name: str, log: LogFunction) -> None:
    """`down` for a lab of which only the name may be known: its record may be missing or damaged."""
    try:
        lab = open_lab(name)
    except LabError:
        local.remove(name, log)
    else:
        lab.down(log)
