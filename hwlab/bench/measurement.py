"""What a part of `hwlab bench` works with, and the record that it leaves."""

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from hwlab.bench.figures import Figures
from hwlab.image.package import PREVIOUS_VERSION
from hwlab.machines.open import open_lab, remove_lab
from hwlab.machines.protocols import Lab
from hwlab.paths import LogFunction

PAUSE = "stall, ms"
"""The quantity under which client pauses are recorded."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BenchRecord:
    """One line of records/bench.jsonl. `values` holds valid runs only, and `attempts` counts all runs of a row.

    `details` describes single runs. `error` says why the part ended early, if it did.
    """

    part: str
    date: str
    commit: str
    machine: str
    values: Figures
    attempts: Mapping[str, int] = field(default_factory=dict)
    details: Sequence[Mapping[str, Any]] = ()
    error: str | None = None

    def of(self, row: str, quantity: str = PAUSE) -> Sequence[float]:
        return self.values.get(row, {}).get(quantity, ())

    @property
    def previous(self) -> str:
        """The release that this build was compared with. The names of its rows have its version."""
        named = re.search(r"\b\d+\.\d+\.\d+\b", " ".join([*self.values, *self.attempts]))
        return named[0] if named else PREVIOUS_VERSION

    def valid_runs(self, *rows: str) -> str:
        return f"{sum(len(self.of(row)) for row in rows)} of {sum(self.attempts.get(row, 0) for row in rows)}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Measurement:
    """A part adds each value as soon as it has it, so that a later failure does not lose it."""

    lab_name: str
    out_dir: Path
    log: LogFunction
    runs: int
    values: dict[str, dict[str, list[float]]] = field(default_factory=dict)
    attempts: dict[str, int] = field(default_factory=dict)
    details: list[Mapping[str, Any]] = field(default_factory=list)

    def add(self, row: str, quantity: str, *values: float) -> None:
        self.values.setdefault(row, {}).setdefault(quantity, []).extend(round(value, 3) for value in values)

    def add_run(self, row: str, pause_ms: float | None) -> None:
        """Counts one run. `pause_ms` is None if the run was not valid."""
        self.attempts[row] = self.attempts.get(row, 0) + 1
        self.add(row, PAUSE, *([] if pause_ms is None else [pause_ms]))

    @contextmanager
    def new_lab(self, topology: str, kernels: Sequence[str] = ()) -> Iterator[Lab]:
        """Opens an empty lab beside the one named by `--lab`, and removes it afterwards. It is not started yet."""
        name = f"{self.lab_name[:10]}-bench"
        remove_lab(name, self.log)
        try:
            yield open_lab(name, topology, kernels)
        finally:
            remove_lab(name, self.log)
