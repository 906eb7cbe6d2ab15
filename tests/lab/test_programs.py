"""The drill `programs` at full length, and against the release whose faults it was built to find."""

import random
import re

import pytest

from hwlab.cluster.stage import LabStage
from hwlab.image.package import ensure_commit
from hwlab.runner.programs import drill
from hwlab.runner.programs.plan import Settings
from hwlab.runner.series import DrillExit
from tests.lab.labs import assert_programs_valid, fresh_lab

pytestmark = [pytest.mark.lab, pytest.mark.long, pytest.mark.independent, pytest.mark.separate]

RELEASE_0_5_0 = "59c6521f"
FAULTS_OF_0_5_0 = {
    "a lost read-only file": r"read-only on \w+ failed: .*(Input/output error|Bad file descriptor)",
    "a repeated operation": r"repeated an operation",
}
RUNS_MAX = 10


def new_seed():
    seed = random.getrandbits(32)
    print("seed:", seed)
    return seed


@pytest.mark.parametrize(
    ("kernels", "moves", "crashes"),
    [((), 34, 16), (("6.12",), 33, 17), (("6.1",), 33, 17)],
    ids=["default", "6.12", "6.1"],
)
def test_programs_get_no_errors_in_100_moves_and_50_crashes(kernels, moves, crashes):
    with fresh_lab("programs", drill.TOPOLOGY, kernels) as lab:
        assert_programs_valid(lab, Settings(seed=new_seed(), moves=moves, crashes=crashes, long_cuts=1))


def test_the_drill_finds_the_faults_of_0_5_0(tmp_path):
    missing = dict(FAULTS_OF_0_5_0)
    with fresh_lab("programs", drill.TOPOLOGY) as lab:
        stage = LabStage(lab, ensure_commit(RELEASE_0_5_0))
        for _ in range(RUNS_MAX):
            settings = Settings(seed=new_seed(), moves=3, crashes=5, strict=True, keep_going=True)
            code, report = drill.play(stage, print, tmp_path, settings)
            reasons = "\n".join(report["runs"][0]["reasons"]) if code is DrillExit.INVALID else ""
            missing = {fault: pattern for fault, pattern in missing.items() if not re.search(pattern, reasons)}
            if not missing:
                break
    assert not missing
