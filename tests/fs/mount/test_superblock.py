"""Superblocks of file systems that mkfs really made."""

import shutil
import struct
import subprocess
from pathlib import Path

import pytest

from fs.mount import superblock
from fs.mount._check import Checker
from fs.mount.superblock import CheckOutcome


def make(path: Path, fstype: str, size_mib: int) -> bytes:
    tool = shutil.which(f"mkfs.{fstype}")
    if tool is None:
        pytest.skip(f"mkfs.{fstype} is not installed")
    with open(path, "wb") as file:
        file.truncate(size_mib << 20)
    subprocess.run([tool, "-q", path], check=True, capture_output=True)
    return path.read_bytes()[: superblock.BYTES_NEEDED]


def test_fresh_ext4_is_clean(tmp_path: Path) -> None:
    found = superblock.parse(make(tmp_path / "disk", "ext4", 16))
    assert found is not None
    assert (found.fstype, found.dirty, found.had_errors) == ("ext4", False, False)


def test_ext4_that_was_not_unmounted_needs_its_journal(tmp_path: Path) -> None:
    head = bytearray(make(tmp_path / "disk", "ext4", 16))
    incompatible = struct.unpack_from("<I", head, 1024 + 96)[0]
    struct.pack_into("<I", head, 1024 + 96, incompatible | 4)
    found = superblock.parse(bytes(head))
    assert found is not None
    assert found.describe(8192) == "journal replayed (8 of 1024 KiB)"


def test_fresh_xfs_is_known_but_its_log_is_not(tmp_path: Path) -> None:
    found = superblock.parse(make(tmp_path / "disk", "xfs", 320))
    assert found is not None
    assert (found.fstype, found.dirty, found.journal_bytes) == ("xfs", None, 64 << 20)


@pytest.mark.parametrize("head", [b"", b"\0" * 4096, b"XFS", b"\xff" * 4096])
def test_anything_else_is_no_file_system(head: bytes) -> None:
    assert superblock.parse(head) is None


@pytest.mark.parametrize(
    ("fstype", "spoil"),
    [
        ("ext4", ("debugfs", "-w", "-R", "set_inode_field <2> links_count 77")),
        ("xfs", ("xfs_db", "-x", "-c", "inode 128", "-c", "write -d core.nlinkv2 77")),
    ],
)
def test_damage_is_told_from_a_tool_that_failed(tmp_path: Path, fstype: str, spoil: tuple[str, ...]) -> None:
    kind, disk, nothing = superblock.FILE_SYSTEMS[fstype], tmp_path / "disk", tmp_path / "nothing"
    make(disk, fstype, 320)
    nothing.write_bytes(bytes(1 << 20))

    def status(*command: str | Path) -> int:
        return subprocess.run(command, capture_output=True, check=False).returncode

    assert status(*kind.check, disk) == 0
    assert status(*spoil, disk) == 0
    assert status(*kind.check, disk) == kind.damaged
    assert status(*kind.repair, disk) in kind.repaired
    assert status(*kind.check, disk) == 0
    assert status(*kind.repair, nothing) not in kind.repaired


def test_a_repair_of_ext4_resets_the_error_count(tmp_path: Path) -> None:
    disk = tmp_path / "disk"
    make(disk, "ext4", 16)
    subprocess.run(["debugfs", "-w", "-R", "ssv error_count 3", disk], check=True, capture_output=True)
    checker = Checker(volume="v1", fstype="ext4", device=str(disk), say=print)
    assert checker.check(before_write=lambda: pytest.fail("nothing needs a replay")) is CheckOutcome.CLEAN
    assert checker.recorded_errors() == 3
    assert checker.repair(discard_log=False) is CheckOutcome.CLEAN
    assert checker.recorded_errors() == 0


def test_ext4_is_judged_after_its_journal_is_replayed(tmp_path: Path) -> None:
    """The root directory is good only in the journal."""
    disk, block = tmp_path / "disk", tmp_path / "block"
    make(disk, "ext4", 16)

    def debugfs(script: str) -> str:
        command = ["debugfs", "-w", "-f", "-", str(disk)]
        return subprocess.run(command, input=script, check=True, capture_output=True, text=True).stdout

    number = int(debugfs("blocks /").split()[-1])
    size = 1024 << disk.read_bytes()[1024 + 24]
    block.write_bytes(disk.read_bytes()[number * size :][:size])
    debugfs(f"zap_block {number}\njournal_open\njournal_write -b {number} {block}\njournal_close")
    assert subprocess.run([*superblock.FILE_SYSTEMS["ext4"].check, disk], capture_output=True, check=False).returncode
    writes: list[bool] = []
    checker = Checker(volume="v1", fstype="ext4", device=str(disk), say=print)
    assert checker.check(before_write=lambda: writes.append(True)) is CheckOutcome.CLEAN
    assert writes == [True]
