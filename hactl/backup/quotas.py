"""Reads and sets the quota limits of a mounted file system. Failure raises OSError."""

from __future__ import annotations

import errno
import struct
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Literal

from fs.errors import Tolerated
from fs.shared._libc import quotactl_fd

QuotaKind = Literal["user", "group", "project"]
_KINDS: tuple[QuotaKind, ...] = ("user", "group", "project")
_GET_INFO, _SET_INFO, _SET_QUOTA, _NEXT_QUOTA = 0x80000500, 0x80000600, 0x80000800, 0x80000900
"""These commands of quotactl(2) lack the number of the kind."""
_LIMITS, _INFO = struct.Struct("=QQ8xQQ24xII"), struct.Struct("=QQ4xI")
_ALL_LIMITS, _BOTH_TIMES = 5, 3
_NONE = (errno.ENOENT, errno.ESRCH, errno.ENOSYS)
"""There is no further limit, or this kind of quota is off."""
OWNER_MAX = 2**32 - 2


@dataclass(frozen=True, slots=True)
class QuotaLimit:
    owner: int
    hard_kib: int = 0
    soft_kib: int = 0
    hard_inodes: int = 0
    soft_inodes: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class QuotaTable:
    """The limits of all users, groups or projects, and how long the soft ones may be exceeded."""

    kind: QuotaKind
    space_grace_s: int
    inode_grace_s: int
    limits: tuple[QuotaLimit, ...]

    def apply(self, root: int) -> None:
        """Removes all other limits of its kind. The error is ESRCH if that kind is off."""
        number = _KINDS.index(self.kind)
        quotactl_fd(_SET_INFO | number, root, 0, _INFO.pack(self.space_grace_s, self.inode_grace_s, _BOTH_TIMES))
        removed = {limit.owner: QuotaLimit(limit.owner) for limit in _limits(root, number)}
        for owner, limit in (removed | {limit.owner: limit for limit in self.limits}).items():
            values = limit.hard_kib, limit.soft_kib, limit.hard_inodes, limit.soft_inodes
            quotactl_fd(_SET_QUOTA | number, root, owner, _LIMITS.pack(*values, _ALL_LIMITS, 0))


def read_quotas(root: int) -> tuple[QuotaTable, ...]:
    """Returns a table for each kind that the file system counts."""
    tables = []
    for number, kind in enumerate(_KINDS):
        with Tolerated(*_NONE):
            space_s, inode_s, _ = _INFO.unpack(quotactl_fd(_GET_INFO | number, root, 0, bytes(_INFO.size)))
            limits = tuple(_limits(root, number))
            tables.append(QuotaTable(kind=kind, space_grace_s=space_s, inode_grace_s=inode_s, limits=limits))
    return tuple(tables)


def _limits(root: int, number: int) -> Iterator[QuotaLimit]:
    owner = -1
    with Tolerated(*_NONE):
        while owner < OWNER_MAX:
            *values, _, owner = _LIMITS.unpack(quotactl_fd(_NEXT_QUOTA | number, root, owner + 1, bytes(_LIMITS.size)))
            if any(values):
                yield QuotaLimit(owner, *values)
