"""Follows the labels, and holds the disks and the client's results against the rules.

A verdict on a disk must not depend on timing, so the order of the reads matters:

1. The acknowledgements are copied first. A label that is read later answers for all of them.
2. The newest label that any leg has ever shown counts. Every majority contains a leg, so that label is the last
   committed one or a later proposal, and the mirror witness need not be read.
3. The disk is read last. It can only have gained writes since, unless it has left the mirror, so the label is read
   again afterwards.
4. A block that is written while the disk is read may be torn or may move. It must therefore be missing three times.

The judge never restores a disk during a check. If the label calls that disk complete, no primary is running, and the
disk is exempt until a new primary has written a label.
"""

import math
import time
from collections.abc import Sequence

from hwlab.errors import LabLost
from hwlab.paths import LogFunction
from hwlab.runner.judge import blocks, labels, rules
from hwlab.runner.judge.disks import Disk
from hwlab.runner.judge.labels import COMPLETE, COPYING, Label
from hwlab.runner.judge.load import Load
from hwlab.runner.judge.rules import Damage, Rule, Violation

SCAN_S = 4.0
_READINGS = 3
_SHOWN = 5


class Watch:
    """It has no thread of its own. Every wait calls `poll`."""

    def __init__(self, disks: Sequence[Disk], load: Load, log: LogFunction) -> None:
        self.unreadable: list[Damage] = []
        self.given_up: list[Damage] = []
        self.copies = self.scans = self.excused = 0
        self._disks, self._load, self._log = disks, load, log
        self._label: Label | None = None
        self._wwids: dict[Disk, str] = {}
        self._states: dict[str, str] = {}
        self._complete: list[tuple[float, frozenset[str]]] = []
        self._restored_in_epoch: dict[Disk, int] = {}
        self._scanned_s: dict[Disk, float] = {}
        self._judged = 0
        self.read_labels()

    @property
    def label(self) -> Label:
        if self._label is None:
            raise LabLost("no disk has the label of a mirror")
        return self._label

    def wwid(self, disk: Disk) -> str:
        return self._wwids.get(disk, "")

    def state(self, disk: Disk) -> str | None:
        """Returns None for a disk that is not a member."""
        return self.label.states.get(self.wwid(disk))

    def having(self, *states: str) -> list[Disk]:
        return [disk for disk in self._disks if self.state(disk) in states and not self._is_exempt(disk)]

    def note_restore(self, disk: Disk) -> None:
        if self.state(disk) == COMPLETE:
            self._restored_in_epoch[disk] = self.label.epoch

    def read_labels(self) -> None:
        found = {disk: label for disk in self._disks if (label := disk.label())}
        self._wwids |= {disk: label.wwid for disk, label in found.items()}
        self._label = labels.newest(self._label, *found.values())
        states = {disk.name: state for disk in self._disks if (state := self.state(disk))}
        states |= {"owner": f"{self.label.owner or 'none'} in epoch {self.label.epoch}"}
        if states != self._states:
            self._log(f"label {self.label.seq}: {', '.join(f'{name} {state}' for name, state in states.items())}")
            self.copies += sum((self._states.get(name), state) == (COPYING, COMPLETE) for name, state in states.items())
            self._complete.append((time.monotonic(), frozenset(disk.name for disk in self.having(COMPLETE))))
            self._states, self._scanned_s = states, {}

    def poll(self, *, thorough: bool = False) -> None:
        """Raises Violation. Unless it is `thorough`, it reads a disk only every few seconds, or after a change."""
        self._load.check()
        self.read_labels()
        for disk in self.having(COMPLETE):
            if thorough or time.monotonic() - self._scanned_s.get(disk, -math.inf) >= SCAN_S:
                self._check_disk(disk)
                self._scanned_s[disk] = time.monotonic()
        self._check_complaints(math.inf if thorough else time.monotonic() - rules.SLACK_S)

    def _is_exempt(self, disk: Disk) -> bool:
        return self.label.epoch <= self._restored_in_epoch.get(disk, -1)

    def _check_disk(self, disk: Disk) -> None:
        acknowledged = self._load.acknowledged.copy()
        given_up = {number for each in self.given_up if each.ended_s == math.inf for number in each.blocks}
        missing = set(blocks.BLOCKS)
        self.scans += 1
        for _ in range(_READINGS):
            self.read_labels()
            if disk not in self.having(COMPLETE):
                return
            found = blocks.scan(disk.read())
            missing &= rules.missing_writes(acknowledged, found, given_up)
            if not missing:
                return
        self.read_labels()
        if disk in self.having(COMPLETE):
            shown = ", ".join(
                f"block {number} has generation {found[number].generation if number in found else 'none'} "
                f"instead of {acknowledged[number]}"
                for number in sorted(missing)[:_SHOWN]
            )
            label = f"label {self.label.seq} of epoch {self.label.epoch}"
            raise Violation(Rule.COMPLETE, f"{label} calls {disk.name} complete, which lacks {len(missing)}: {shown}")

    def _check_complaints(self, until_s: float) -> None:
        for complaint in self._load.complaints[self._judged :]:
            if complaint.ended_s > until_s:
                return
            if not rules.is_excused(complaint, self._complete, self.unreadable, self.given_up):
                legs = [legs for from_s, legs in self._complete if from_s <= complaint.ended_s][-1:]
                when = f"{time.monotonic() - complaint.ended_s:.0f} s ago"
                what = f"{when}, the client got `{complaint.what}` for block {complaint.blocks.start}"
                raise Violation(Rule.DELIVERED, f"{what}; complete: {', '.join(sorted(frozenset().union(*legs)))}")
            self._judged += 1
            self.excused += 1
