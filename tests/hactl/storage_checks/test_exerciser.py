"""Exercises as hactld carries them out: once per window, also after a restart and under another leader."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from hactl.cluster import placement
from hactl.cluster.members import ClusterFacts
from hactl.cluster.placement import PlacementPlan
from hactl.errors import RequestRefused
from hactl.protocol.history import HistoryEntry
from hactl.storage_checks import _reads
from hactl.storage_checks._reads import PathRead
from hactl.storage_checks.exerciser import Exerciser
from hactl.volume.timeline import HostClock
from tests.hactl.cluster.examples import facts, node, volume
from tests.hactl.conftest import PromptFiles
from tests.hactl.storage_checks.examples import at, config, served


@dataclass
class Rig:
    place: Path
    when: str = "2026-11-22T03:10"
    trouble: str = ""
    refuse: bool = False

    def __post_init__(self) -> None:
        self.reads: list[tuple[str, int, int]] = []
        self.moves: list[tuple[str, str]] = []
        self.takeovers: list[HistoryEntry] = []
        self.leading: tuple[ClusterFacts, PlacementPlan] | None = None
        self.made = self.make()

    def make(self) -> Exerciser:
        made = Exerciser(
            config=config(swap=True, read_mb=8),
            path=self.place / "exercise.json",
            clock=HostClock(monotonic_s=float, unix_ms=lambda: at(self.when).timestamp() * 1000, pause_s=print),
            files=PromptFiles(),
            history=SimpleNamespace(read=self.read_history),  # type: ignore[arg-type]
            move=self.move,
            leading=lambda: self.leading,
            standing_by=lambda: {"v1": ["/dev/sdx"]},
        )
        asyncio.run(made.load())
        return made

    async def read(self, path: str, *, from_mb: int, count_mb: int, slow_ms: int) -> PathRead:
        self.reads.append((path, from_mb, count_mb))
        return PathRead(trouble=self.trouble, read_mb=count_mb, slowest_ms=3, next_mb=from_mb + count_mb)

    def move(self, name: str, cause: str) -> str:
        if self.refuse:
            raise RequestRefused("no")
        self.moves.append((name, cause))
        return "n2"

    async def read_history(self, most: int) -> list[HistoryEntry]:
        return self.takeovers

    def run(self) -> None:
        with patch.multiple(_reads, read_path=self.read, paths_of=lambda device: [f"{device}-a", f"{device}-b"]):
            asyncio.run(self.made.read_due())

    def lead(self, facts: ClusterFacts, plan: PlacementPlan) -> None:
        self.leading = facts, plan
        asyncio.run(self.made.swap_due())


def test_reads_are_done_once_per_window_through_every_path_and_go_on_where_the_last_ended(tmp_path: Path) -> None:
    rig = Rig(tmp_path, when="2026-11-22T02:10")
    rig.run()
    assert rig.reads == []
    rig.when = "2026-11-22T03:10"
    rig.run()
    rig.run()
    rig.made = rig.make()
    rig.run()
    assert rig.reads == [("/dev/sdx-a", 0, 8), ("/dev/sdx-b", 0, 8)], "also after a restart"
    rig.when = "2026-11-29T03:10"
    rig.run()
    assert rig.reads[2:] == [("/dev/sdx-a", 8, 8), ("/dev/sdx-b", 8, 8)]
    assert rig.made.problems() == [] and "16 MiB on 2 paths" in rig.made.show().reads["v1"].detail


def test_a_read_that_fails_is_a_problem_until_a_later_one_is_good(tmp_path: Path) -> None:
    rig = Rig(tmp_path, trouble="/dev/sdx-b: Input/output error at 3 MiB")
    rig.run()
    assert "Input/output error" in rig.make().problems()[0]
    rig.lead(*served())
    assert rig.moves == [] and "fault" in rig.made.waits
    rig.trouble, rig.when = "", "2026-11-29T03:10"
    rig.run()
    assert rig.made.problems() == []


def test_the_leader_swaps_after_its_reads_and_records_the_result(tmp_path: Path) -> None:
    rig = Rig(tmp_path)
    seen, plan = served()
    rig.lead(seen, plan)
    assert rig.moves == [], "the reads first"
    rig.run()
    rig.lead(seen, plan)
    rig.lead(seen, plan)
    assert rig.moves == [("v1", "exercise 2026-11-22")]
    back = placement.assign(plan, "v1", "n1", cause="exercise")
    home = facts(n1=node(volume("serving", order=back.table["v1"].order)), n2=node(), n3=node())
    rig.lead(home, back)
    assert rig.make().problems() == ["exercise of the roles of v1 on 2026-11-22: n2 could not take it; n1 serves it"]
    rig.lead(home, back)
    assert len(rig.moves) == 1


def test_another_leader_sees_in_the_history_that_the_swap_was_made(tmp_path: Path) -> None:
    rig = Rig(tmp_path)
    rig.run()
    rig.takeovers.append(HistoryEntry(id="1", kind="takeover", unix_ms=0, volume="v1", cause="exercise 2026-11-22"))
    rig.lead(*served())
    assert rig.moves == []


def test_a_move_that_is_refused_is_no_swap(tmp_path: Path) -> None:
    rig = Rig(tmp_path, refuse=True)
    rig.run()
    rig.lead(*served())
    assert rig.made.swap is None and rig.made.waits == "no"


@pytest.mark.parametrize("text", ["{", "null", '{"reads": {"v1": {}}}', '{"next_mb": 3}'])
def test_a_corrupt_record_is_logged_and_replaced(tmp_path: Path, text: str, caplog) -> None:
    (tmp_path / "exercise.json").write_text(text)
    Rig(tmp_path)
    assert "will be replaced" in caplog.text
