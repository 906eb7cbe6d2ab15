"""The nights of backups: a few for every change, and 60 with each version of restic for a release."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.backup_tools import RESTIC_SUITES

from .oracle import retained
from .places import Copy

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="mounting needs root")


def play(*options: str) -> None:
    subprocess.run([sys.executable, "-m", "tests.nights", *options], cwd=Path(__file__).parents[2], check=True)


@needs_root
def test_a_few_nights():
    play("--restic=0.18", "--seed=2", "--nights=3")


@needs_root
@pytest.mark.lab
@pytest.mark.long
@pytest.mark.parametrize("seed", [1, 2])
@pytest.mark.parametrize("version", RESTIC_SUITES)
def test_sixty_nights(version, seed):
    play(f"--restic={version}", f"--seed={seed}")


def test_the_oracle_keeps_the_last_copy_of_each_period():
    """Night 0 is Monday, January 21."""
    copies = [Copy(str(night), night, True) for night in range(24)]
    kept = retained(copies, {"last": 2, "weekly": 3, "monthly": 2})
    assert sorted(copy.night for copy in kept) == [10, 13, 20, 22, 23]
