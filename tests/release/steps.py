"""What a release needs besides the long lab tests. Only the release command collects this file."""

import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.lab.labs import fresh_lab
from tests.release.lanes import RESULTS

pytestmark = [pytest.mark.long, pytest.mark.independent, pytest.mark.separate]
SOAKS = {
    "stock-hosts": ('base = "debian12"\nvolume.snapshots = true', 2.0),
    "shared-lun": ('base = "clientnet"', 0.25),
}
"""The topology and the hours of each soak."""


def run(*argv):
    Path(RESULTS).mkdir(parents=True, exist_ok=True)
    subprocess.run(argv, check=True, env={name: value for name, value in os.environ.items() if "PYTEST" not in name})


@pytest.mark.parametrize("name", SOAKS)
def test_soak(name, tmp_path):
    topology, hours = SOAKS[name]
    (path := tmp_path / "soak.toml").write_text(topology)
    with fresh_lab("soak", str(path)) as lab:
        options = (f"--topology={path}", f"--hours={hours}", f"--seed={int(time.time())}", f"--out={RESULTS}/{name}")
        run(sys.executable, "-m", "hwlab", "--lab", lab.name, "soak", *options)


def test_a_thousand_seeds():
    """The simulation has virtual time, so it yields to the lab beside it."""
    run("deploy/scripts/when-idle", "make", "sim", "SEEDS=1000", f"SIM_OPTIONS=--json={RESULTS}/sim.json")


@pytest.mark.alone
def test_figures():
    try:
        run(sys.executable, "-m", "hwlab", "--lab", "figures", "bench", "--only=headline", "--only=drbd", "--runs=5")
        run("make", "drill", "LAB=figures")
    finally:
        run("make", "down", "LAB=figures")
    shutil.copy("build/drills/latest/takeover.svg", "docs/failover.svg")
    run("make", "screenshot")
    Path(RESULTS, "figures.patch").write_bytes(subprocess.check_output(["git", "diff", "--binary"]))


@pytest.mark.alone
@pytest.mark.every_commit
def test_ci():
    run(".ci/run")
