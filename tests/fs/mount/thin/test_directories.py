"""An exported directory that a restored snapshot lacks."""

import os
import struct

import pytest

from fs.mount.thin._directories import copy_empty

ANYONE = 0xFFFFFFFF
ENTRIES = ((0x1, 7, ANYONE), (0x2, 7, 2001), (0x4, 5, ANYONE), (0x10, 7, ANYONE), (0x20, 0, ANYONE))
ACL = struct.pack("<I", 2) + b"".join(struct.pack("<HHI", *entry) for entry in ENTRIES)


@pytest.fixture
def tops(tmp_path):
    (tmp_path / "before/people/home/alice").mkdir(parents=True)
    (tmp_path / "restored").mkdir()
    return tmp_path / "before", tmp_path / "restored"


def test_it_gets_its_former_permissions_and_no_contents_also_after_an_interruption(tops):
    before, restored = tops
    (before / "people").chmod(0o2711)
    os.setxattr(before / "people/home", "system.posix_acl_access", ACL)
    os.setxattr(restored, "system.posix_acl_default", ACL)
    (restored / ".hactl-new-directory").mkdir()
    copy_empty(before, restored, "/people/home")
    assert (os.listdir(restored), os.listdir(restored / "people/home")) == (["people"], [])
    assert (restored / "people").stat().st_mode & 0o7777 == 0o2711 and not os.listxattr(restored / "people")
    assert os.getxattr(restored / "people/home", "system.posix_acl_access") == ACL


def test_no_symbolic_link_is_followed_and_nothing_is_made_without_a_model(tops, tmp_path):
    before, restored = tops
    (tmp_path / "elsewhere").mkdir()
    (restored / "people").symlink_to(tmp_path / "elsewhere")
    copy_empty(before, restored, "/people/home")
    copy_empty(before, restored, "/absent/below")
    assert (os.listdir(tmp_path / "elsewhere"), os.listdir(restored)) == ([], ["people"])
