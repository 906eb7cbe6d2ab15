"""The judge of mirrors finds no violation: for a few rounds in CI, and for an hour on each kernel."""

import time
from pathlib import Path

import pytest

from hwlab.runner.judge.run import judge
from hwlab.runner.series import DrillExit, say
from tests.lab.labs import fresh_lab

pytestmark = [pytest.mark.lab, pytest.mark.independent]
SHORT_SEED = 2390
"""In its first round, the only complete leg is remote, loses its connection, and gets a bad sector during the copy."""
COPIES_PER_HOUR = 30


def judged(name, topology, kernels, seed, minutes):
    with fresh_lab(name, topology, kernels) as lab:
        result = judge(lab, seed=seed, minutes=minutes, out=Path("build/judge"), say=say)
    print(result.as_text())
    assert result.exit is DrillExit.VALID, result.verdict
    return result


@pytest.mark.long
def test_a_few_rounds_violate_no_rule():
    result = judged("judge", "judge", ["6.1"], SHORT_SEED, minutes=1)
    assert min(result.copies, result.met, result.writes, result.reads, result.scans) > 0


@pytest.mark.long
@pytest.mark.parametrize(
    ("topology", "kernels"),
    [("judge", ["6.1"]), ("judgesnap", ["6.12"]), ("judgearrays", [])],
    ids=["local-6.1", "snapshots-6.12", "arrays-default"],
)
@pytest.mark.separate
def test_an_hour_violates_no_rule(topology, kernels):
    assert judged(topology, topology, kernels, int(time.time()), minutes=60).copies >= COPIES_PER_HOUR
