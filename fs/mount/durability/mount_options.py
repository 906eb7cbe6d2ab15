"""The mount options that an administrator may set for a volume (pure).

The list is closed. An option that the kernel rejects would keep every node from mounting the volume, and options such
as `nobarrier`, `data=writeback` or `errors=continue` would let a failover lose acknowledged writes.
ext4 also takes options from its superblock, so those are overridden.
"""

from __future__ import annotations

import re
from collections.abc import Collection

_NOSUID, _NODEV, _NOEXEC, _NOATIME, _RELATIME = 0x2, 0x4, 0x8, 0x400, 0x200000
"""MS_... of mount(2)."""
DEFAULTS = ("noatime", "nosuid", "nodev", "acl", "user_xattr", "inode64")
"""These are in effect without being set."""
_GENERIC = ("relatime", "noexec", "noatime", "nosuid", "nodev")
"""They are flags of the mount."""
_COMMON = ("usrquota", "grpquota", "prjquota", "discard", "grpid")
_OWN = {
    "ext4": (*_COMMON, "acl", "user_xattr"),
    "xfs": (*_COMMON, "uquota", "gquota", "pquota", "uqnoenforce", "gqnoenforce", "pqnoenforce", "inode32", "inode64"),
}
_OPPOSITES = (("relatime", "noatime"), ("inode32", "inode64"))
_NO_BARRIER = re.compile(r"nobarrier|barrier=(0x)?0+")
_WRITEBACK, _ASYNC_COMMIT, _NO_JOURNAL = "data=writeback", "journal_async_commit", ("noload", "norecovery")


def problem(fstype: str, options: Collection[str]) -> str | None:
    known = (*_OWN.get(fstype, ()), *_GENERIC)
    for option in options:
        if option not in known:
            return f"the mount option {option!r} is not supported on {fstype}; choose from {', '.join(known)}"
    for one, other in _OPPOSITES:
        if one in options and other in options:
            return f"the mount options {one} and {other} contradict each other"
    return None


def has_effect(fstype: str, option: str) -> bool:
    return option not in DEFAULTS and problem(fstype, [option]) is None


def unsafe(options: Collection[str]) -> tuple[str, ...]:
    """The options of ext4 with which a crash can lose acknowledged writes, or expose the old contents of blocks."""
    return tuple(each for each in options if each in (_WRITEBACK, *_NO_JOURNAL) or _NO_BARRIER.fullmatch(each))


def overrides(stored: Collection[str]) -> tuple[str, ...]:
    """The options that make up for the unsafe ones of a superblock. The data mode is left alone if ext4 would refuse
    to mount with it: it has none without a journal, and `journal_async_commit` excludes `data=ordered`."""
    ordered = _WRITEBACK in stored and not irreparable(stored)
    return ("barrier",) * any(map(_NO_BARRIER.fullmatch, stored)) + ("data=ordered",) * ordered


def irreparable(stored: Collection[str]) -> tuple[str, ...]:
    """The options of a superblock that keep `overrides` from making it safe. No mount option cancels them."""
    return tuple(each for each in stored if each in _NO_JOURNAL or (each == _ASYNC_COMMIT and _WRITEBACK in stored))


def flags(options: Collection[str]) -> int:
    atime = _RELATIME if "relatime" in options else _NOATIME
    return _NOSUID | _NODEV | atime | (_NOEXEC if "noexec" in options else 0)


def of_file_system(options: Collection[str]) -> tuple[str, ...]:
    return tuple(option for option in options if option not in _GENERIC)


def features(fstype: str, options: Collection[str]) -> frozenset[str]:
    """The quotas that ext4 must count in its hidden inodes for these options. Otherwise it would keep the usage in
    files that its journal does not cover, and would enforce nothing after a failover."""
    return frozenset(option for option in options if fstype == "ext4" and option.endswith("quota"))


def enforces_projects(options: Collection[str]) -> bool:
    return "prjquota" in options or "pquota" in options
