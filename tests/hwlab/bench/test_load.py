"""The pauses that the benchmark's client load reports."""

from types import SimpleNamespace

from hwlab.bench.pauses.load import longest_pauses_ms

WRITER = SimpleNamespace(rounds=[(10.0, 3.0), (10.1, 0.1), (10.6, 0.5), (12.6, 2.0)])


def test_a_period_has_every_round_that_overlaps_it():
    assert longest_pauses_ms([WRITER]) == longest_pauses_ms([WRITER], 9.9, 10.5) == [3000]
    assert longest_pauses_ms([WRITER], 10.05, 10.5) == [500]
    assert longest_pauses_ms([WRITER], 10.05, 10.7) == [2000]
