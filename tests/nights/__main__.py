"""`python -m tests.nights` plays the nights in namespaces of its own, which end all its mounts and processes."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from random import Random

import click

from tests.backup_tools import RESTIC_SUITES, restic_directory, running_sshd, tools_directory
from tests.lab import random_tree

from .nights import Nights
from .places import sh
from .plan import plan

_NAMESPACES = ("unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc")
_FAILURES_MAX = 8
_INIT = ("bash", "-c", '"$@"; exit', "init")
"""The first process must collect the orphans, or restic would take a killed one for alive."""


@click.command()
@click.option("--restic", "version", type=click.Choice(list(RESTIC_SUITES)), required=True)
@click.option("--seed", default=1, show_default=True)
@click.option("--nights", "count", type=click.IntRange(3), default=60, show_default=True)
@click.option("--inside", type=click.Path(path_type=Path), hidden=True)
def main(version: str, seed: int, count: int, inside: Path | None) -> None:
    """Back up two volumes for many nights with faults, and judge the copies and the status each morning."""
    if inside:
        _play(inside, seed, count)
        return
    os.environ["PATH"] = os.pathsep.join([str(restic_directory(version)), str(tools_directory()), os.environ["PATH"]])
    top = tempfile.mkdtemp(prefix="hactl-nights-")
    command = [*_NAMESPACES, *_INIT, sys.executable, "-u", "-m", "tests.nights", *sys.argv[1:], "--inside", top]
    if subprocess.run(command).returncode:
        sys.exit(f"Seed {seed} has failed with restic {version}. The logs and the disks are in {top}.")
    shutil.rmtree(top)


def _play(top: Path, seed: int, count: int) -> None:
    for name in ("srv", "sshd"):
        (top / name).mkdir()
    sh("mount", "--bind", top / "srv", "/srv")
    sh("mount", "-t", "tmpfs", "none", "/run")
    os.environ["RESTIC_CACHE_DIR"] = str(top / "cache")
    random_tree.HOLE_BYTES = 256 << 10
    began_s = time.monotonic()
    with running_sshd(top / "sshd") as sshd:
        nights = Nights(top, sshd, seed)
        for number, night in enumerate(plan(Random(seed), count)):
            print(f"{time.monotonic() - began_s:4.0f} s  night {number:2}: ", end="")
            print(nights.play(number, night, restores_all=number % 10 == 9 or number == count - 1))
            if len(nights.failures) >= _FAILURES_MAX:
                break
        assert not nights.failures, nights.failures[0]
        nights.finish()
    print(*(f"{name}: {times}" for name, times in sorted(nights.counts.items())), sep=", ")


main()
