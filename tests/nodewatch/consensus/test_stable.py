"""What node watch keeps on stable storage."""

from __future__ import annotations

from pathlib import Path

import pytest

from nodewatch.config.cluster import StartError
from nodewatch.config.timing import Timing
from nodewatch.consensus._stable import FILE, StableFile
from nodewatch.consensus.stable import Stable, StableCorrupt, from_text, next_generation, to_text

TIMING = Timing(heartbeat_ms=200, overdue_ms=800, gate_lifetime_s=1, gate_slack_ms=250)


def test_stable_state_survives_its_text() -> None:
    stable = Stable(generation=7, term=3, voted_for=2, promises=((1, 10, 11), (3, 4, 5)))
    assert from_text(to_text(stable)) == stable


@pytest.mark.parametrize("text", ["", "{}", "[]", '{"format": 2}', to_text(Stable())[:-5]])
def test_a_damaged_stable_file_is_refused(text: str) -> None:
    with pytest.raises(StableCorrupt):
        from_text(text)


def test_generations_grow_even_when_the_file_or_the_clock_is_lost() -> None:
    assert next_generation(Stable(generation=500), 100) == 501
    assert next_generation(Stable(), 1_700_000_000_000) == 1_700_000_000_000


def test_the_stable_file_is_kept_and_locked(tmp_path: Path) -> None:
    file = StableFile(str(tmp_path))
    assert file.load() == Stable()
    file.save(Stable(generation=3))
    assert file.load().generation == 3
    with pytest.raises(StartError, match="another hactl-nodewatch"):
        StableFile(str(tmp_path))


def test_a_damaged_stable_file_stops_the_start_with_advice(tmp_path: Path) -> None:
    (tmp_path / FILE).write_text("garbage")
    with pytest.raises(StartError, match=r"Move the file away.*once it has reached every other node"):
        StableFile(str(tmp_path)).load()


def test_a_node_that_cannot_write_starts_only_with_a_generation_from_the_clock(tmp_path: Path) -> None:
    file = StableFile(str(tmp_path))
    (tmp_path / f"{FILE}.spare").mkdir()
    assert file.begin_generation(Stable(generation=500, term=3), 900) == Stable(generation=900, term=3)
    with pytest.raises(StartError, match="make the directory writable, or correct the clock"):
        file.begin_generation(Stable(generation=500), 100)
