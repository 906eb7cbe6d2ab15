"""What a data partition says about its volume. tests/lab/test_import.py has partitions that LVM and mdadm made."""

import struct
import uuid

import pytest

from fs.adoption.signature import recognize
from tests.fs.mount.test_lvm_tables import disk as physical_volume

XFS = b"XFSB".ljust(4096, b"\0")
VOLUME = "f5f36e46-203c-4896-a7be-dd6a8746116c"


def md_member():
    head = bytearray(8192)
    struct.pack_into("<I12x16s", head, 4096, 0xA92B4EFC, uuid.UUID(VOLUME).bytes)
    struct.pack_into("<I", head, 4096 + 92, 3)
    struct.pack_into("<Q", head, 4096 + 128, 16)
    return head + XFS


def signature_of(content):
    return recognize(lambda at, length: bytes(content[at : at + length]))


@pytest.mark.parametrize(
    ("content", "expected"),
    [
        (XFS, ("", "", 1, False)),
        (md_member(), ("md", VOLUME, 3, False)),
        (physical_volume().ljust(2232 * 512, b"\0") + XFS, ("lvm", VOLUME, 2, True)),
    ],
    ids=["plain", "md", "lvm"],
)
def test_the_stack_and_the_file_system_are_recognized(content, expected):
    found = signature_of(content)
    assert (found.stack, found.volume_uuid, found.members, found.snapshots) == expected
    assert found.file_system.fstype == "xfs"


@pytest.mark.parametrize("content", [b"", bytes(8192), b"\xff" * 8192, physical_volume()[:5000]], ids=range(4))
def test_anything_else_has_no_signature(content):
    assert signature_of(content) is None
