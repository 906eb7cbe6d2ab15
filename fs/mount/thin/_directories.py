"""Creates the exported directories that a restored snapshot lacks, as they were before the restore."""

from __future__ import annotations

import errno
import os
import stat
from pathlib import Path
from posixpath import basename, dirname

from fs.errors import Tolerated
from fs.kernel._directory import open_below
from fs.rules.table import ancestry
from fs.shared._libc import Descriptor

_DRAFT = ".hactl-new-directory"
_UNUSABLE = (errno.ENOTDIR, errno.ELOOP, errno.EXDEV)
"""Something else has the name. The export then reports that."""


def is_missing(top: Path, directory: str) -> bool:
    try:
        with Tolerated(*_UNUSABLE), open_below(top, directory):
            pass
    except FileNotFoundError:
        return True
    return False


def copy_empty(model_top: Path, top: Path, directory: str) -> None:
    """Copies the owner, the mode and the ACLs, also of missing parents. No client may be using the file system."""
    for path in ancestry(directory)[1:]:
        if is_missing(top, path):
            with (
                Tolerated(errno.ENOENT, *_UNUSABLE),
                open_below(model_top, path) as model,
                open_below(top, dirname(path)) as parent,
            ):
                _copy(model, parent, basename(path))


def _copy(model: int, parent: int, name: str) -> None:
    """The directory gets its name last, so a crash leaves none with the wrong permissions."""
    with Tolerated(errno.ENOENT):
        os.rmdir(_DRAFT, dir_fd=parent)
    os.mkdir(_DRAFT, 0o700, dir_fd=parent)
    with Descriptor(os.open(_DRAFT, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=parent)) as draft:
        found = os.fstat(model)
        for inherited in filter(_is_acl, os.listxattr(draft)):
            os.removexattr(draft, inherited)
        os.fchown(draft, found.st_uid, found.st_gid)
        for acl in filter(_is_acl, os.listxattr(model)):
            os.setxattr(draft, acl, os.getxattr(model, acl))
        os.fchmod(draft, stat.S_IMODE(found.st_mode))
    os.rename(_DRAFT, name, src_dir_fd=parent, dst_dir_fd=parent)
    os.fsync(parent)


def _is_acl(attribute: str) -> bool:
    return attribute.startswith("system.posix_acl_")
