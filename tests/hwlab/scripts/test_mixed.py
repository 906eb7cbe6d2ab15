"""The mixed load on a local file system. Only NFS accepts unaligned direct I/O, so O_DIRECT is left out here."""

import os
import random
from pathlib import Path

import pytest

from hwlab.scripts import mixed


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> mixed.ModelledFile:
    monkeypatch.setattr(os, "O_DIRECT", 0)
    monkeypatch.setattr(os, "fsync", lambda fd: None)
    rng = random.Random(1)
    return mixed.ModelledFile(str(tmp_path / "f"), rng, mixed.ModelledFile(str(tmp_path / "source"), rng))


def test_the_model_follows_the_kernel_through_every_operation(file: mixed.ModelledFile) -> None:
    rng = random.Random(2)
    for operation in rng.choices([name for name in mixed.OPERATIONS if name != "clone"], k=500):
        length = rng.randint(1, mixed.CHANGE_BYTES)
        getattr(file, operation)(rng.randrange(mixed.FILE_BYTES - length + 1), length)
        assert file.compare() == "", operation


def test_old_data_that_returns_to_the_edge_of_a_hole_is_found_once(file: mixed.ModelledFile) -> None:
    file.deallocate(1000, 20_000)
    os.pwrite(file.fd, b"x" * 3096, 1000)
    assert file.compare().startswith("3096 bytes differ between offsets 1000 and 4095")
    assert file.compare() == ""


def test_a_lost_allocation_is_found(file: mixed.ModelledFile) -> None:
    file.truncate(0, 10)
    file.allocate(100, 50)
    os.ftruncate(file.fd, 10)
    assert file.compare().startswith("it has 10 bytes instead of 150")
