"""Runs the code of the previous release, which is taken from the history of this repository."""

import io
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

from hwlab.image.package import PREVIOUS


def unpack(directory):
    command = ["git", "archive", PREVIOUS, "fencing", "fs", "hactl", "nodewatch"]
    archive = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, check=False)
    if archive.returncode:
        pytest.skip(f"this checkout lacks the commit {PREVIOUS}")
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as files:
        files.extraction_filter = getattr(tarfile, "data_filter", None)
        files.extractall(directory)
    return directory


def run(source, program, *arguments):
    """Returns what the program prints. It imports the packages in `source`."""
    check = f"import nodewatch; assert nodewatch.__file__.startswith({str(source)!r}), nodewatch.__file__\n"
    command = [sys.executable, "-c", check + program, *map(str, arguments)]
    done = subprocess.run(command, cwd=source, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()
