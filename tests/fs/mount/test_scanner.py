"""The reader's comparison, on files. tests/lab/test_mirror_kernels.py has real disks and bad sectors."""

import os

import pytest

from fs.mount.mirror._reader import Scanner

PIECE = (0, 1 << 20)


@pytest.mark.parametrize("changed", ["target", "both", "neither"])
def test_a_block_differs_only_if_the_disks_disagree(tmp_path, monkeypatch, changed):
    monkeypatch.setattr(os, "O_DIRECT", 0)
    old = os.urandom(4096) * 257
    new = old[:9000] + b"x" * 8 + old[9008:]
    source, target, scanner = tmp_path / "source", tmp_path / "target", Scanner(4096)
    source.write_bytes(old)
    digest = scanner.digest([str(source)], PIECE)
    source.write_bytes(new if changed == "both" else old)
    target.write_bytes(old if changed == "neither" else new)
    assert scanner.differences([str(source)], str(target), PIECE, digest) == ({4096} if changed == "target" else set())
