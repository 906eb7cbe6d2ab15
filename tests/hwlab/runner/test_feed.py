"""Scripts on a host, and the clocks that they read."""

from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from hwlab.errors import LabLost
from hwlab.runner import feed
from tests.hwlab.world import World


def test_a_clock_is_read_over_a_connection(tmp_path: Path) -> None:
    clock = feed.read_clock(partial(World(tmp_path).stream, "n1"), "n1")
    assert clock.boot == Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    assert abs(clock.mono_offset_ms) <= clock.uncertainty_ms, "it is this machine's own clock"


class Exchanges:
    """In place of a feed: questions and answers at chosen moments."""

    complaint = ""

    def __init__(self, *exchanges: tuple[float, float, float]) -> None:
        self._sent = [sent for sent, _, _ in exchanges]
        self._answers = self._answer(exchanges)

    def _answer(self, exchanges: tuple[tuple[float, float, float], ...]) -> Iterator[dict[str, float]]:
        for sent, received, offset in exchanges:
            mono_ns = ((sent + received) / 2 + offset) * 1e6
            yield {"received_ms": received, "mono_ns": mono_ns, "wall_ns": mono_ns + 1e12}

    def now_ms(self) -> float:
        return self._sent.pop(0)

    def next(self, kind: str, deadline_s: float) -> dict[str, str]:
        return {"boot": "b"}

    def ask(self, command: str, kind: str, deadline_s: float) -> dict[str, float]:
        return next(self._answers)

    def close(self, deadline_s: float) -> None: ...


def test_the_exchange_with_the_shortest_round_trip_decides(monkeypatch: pytest.MonkeyPatch) -> None:
    exchanges = Exchanges((0, 40, 300), (50, 52, 310), (60, 90, 305))
    monkeypatch.setattr(feed, "Feed", lambda *_: exchanges)
    monkeypatch.setattr(feed, "EXCHANGES", 3)
    monkeypatch.setattr(feed.clocks, "now_ms", exchanges.now_ms)
    clock = feed.read_clock(lambda argv: None, "n1")
    assert clock.mono_offset_ms == pytest.approx(310)
    assert clock.uncertainty_ms == pytest.approx(1)
    assert clock.from_mono_ns(1_310_000_000) == pytest.approx(1000)
    assert clock.from_wall_ms(1_001_310) == pytest.approx(1000)


def test_a_host_that_does_not_answer_has_no_clock(tmp_path: Path) -> None:
    failing = ["python3", "-c", "raise SystemExit('no route')"]
    with pytest.raises(LabLost, match="n1 did not answer: no route"):
        feed.read_clock(lambda argv: World(tmp_path).stream("n1", failing), "n1")
