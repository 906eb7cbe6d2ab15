"""What a run needs from the place that receives the copies."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from hactl.errors import HaError


class Postponed(HaError):
    """Another program uses the destination. The step has not failed, unless this lasts."""


class DestinationFull(HaError):
    """The destination has no space for the copy."""


class Damaged(HaError):
    """Stored data is missing or wrong."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceSnapshot:
    """`files` is the root of the mounted snapshot. Its entries `.hactl-*` are not copied."""

    name: str
    files: Path
    description: bytes
    """The exports and settings of the volume, which each copy stores beside the files."""
    exports: bytes = b""
    """The output of `hactl export list`, which the recipes of release 0.5.0 import."""
    lineage: str | None = None
    """It changes when the volume is restored or recovered. With None, no file may be taken for unchanged."""
    refusal: str | None = None
    """Why no new snapshot was created. This is then an earlier one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Copied:
    unreadable: tuple[str, ...] = ()
    """The paths that the copy lacks, relative to the root of the volume. The copy is complete if there are none."""
    warning: str = ""


class Destination(Protocol):
    """The methods raise HaError or OSError. A run calls `open` once, and then any of the others. It may be killed at
    any point."""

    def open(self) -> None: ...

    def copy(self, snapshot: SourceSnapshot) -> Copied:
        """Saves every file that can be read. An incomplete copy is marked, and never displaces a complete one."""

    def make_room(self) -> bool:
        """Follows DestinationFull. Returns whether it has removed an old copy, so that another attempt is useful."""

    def check(self, turn: int | None) -> None:
        """Reads the part of the stored data whose turn it is, or all of it. Raises Damaged."""

    def prune(self) -> str:
        """Removes the copies that have expired. Returns a warning, or ""."""
