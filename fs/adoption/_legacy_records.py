"""Reads the client records that release e040837 kept in `/srv/VOLUME/.ha`: nfsdcld's database and `peers.json`.
A plain NFS server has the same database in `/var/lib/nfs`.

Nothing in that directory is trusted, because root on an admitted client can forge a file handle for any inode. Each
name is opened relative to its parent, without following a link or waiting for a FIFO. Only regular files of a limited
size are read, and SQLite works on a copy.
"""

from __future__ import annotations

import contextlib
import errno
import itertools
import os
import shutil
import stat
from pathlib import Path
from typing import TYPE_CHECKING

from fs import peers
from fs.kernel._directory import open_below
from fs.nfs.tracking.recorded import HASH_BYTES_MAX, NAME_BYTES_MAX
from fs.peers import Seen
from fs.shared._libc import Descriptor

if TYPE_CHECKING:
    from sqlite3 import Connection

_DIRECTORY = ".ha"
_DATABASE = "main.sqlite"
_JOURNAL, _WRITE_AHEAD_LOG = f"{_DATABASE}-journal", f"{_DATABASE}-wal"
_SUPER_JOURNAL_MAGIC = bytes.fromhex("d9d505f920a163d7")
"""A journal with this ending names another file, which SQLite deletes after the rollback. nfsdcld never writes one."""

_FILE_BYTES_MAX = 16 << 20
_VALUE_BYTES_MAX = 4096
_CLIENTS_MAX = 20_000
_SQLITE_STEPS_MAX = 1_000_000
_REMOVED_MAX = 30

_OPEN_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_OPEN_FILE = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
_SHORTAGES = (errno.EMFILE, errno.ENFILE, errno.ENOMEM)


class UnusableDatabase(Exception):
    """The database is damaged, or was not written by nfsdcld. No node could read it."""


def read_clients(top: Path, scratch: Path, below: tuple[str, ...] = (_DIRECTORY,)) -> dict[bytes, bytes] | None:
    """Returns the clients that may reclaim, each with the hash of its principal, or None if there is no database.

    The directory `scratch` holds the copy meanwhile. OSError means that this node failed, and says nothing about the
    database."""
    files = _read_database_files(top, below)
    if files is None:
        return None
    import sqlite3  # It takes over 1 MB, and hactld needs it at most once for each volume.

    shutil.rmtree(scratch, ignore_errors=True)
    scratch.mkdir(mode=0o700, parents=True)
    try:
        for name, content in files.items():
            (scratch / name).write_bytes(content)
        with contextlib.closing(sqlite3.connect(scratch / _DATABASE)) as database:
            database.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, _VALUE_BYTES_MAX)
            return _query_clients(database)
    except (sqlite3.Error, TypeError, ValueError) as error:
        raise UnusableDatabase(repr(error)) from error  # SQLite's messages can quote text that a client chose.
    finally:
        shutil.rmtree(scratch, ignore_errors=True)


def read_peers(mount_point: Path) -> Seen:
    """An unreadable file counts as empty: it only serves to wake clients sooner."""
    try:
        with _directory(mount_point, _DIRECTORY) as parent:
            return peers.decode(_read(parent, "peers.json", peers.BYTES_MAX))
    except OSError:
        return Seen()


def remove(mount_point: Path) -> None:
    """Removes the directory. If a client added more than can be removed in a moment, the rest stays."""
    with contextlib.suppress(OSError), _directory(mount_point) as top:
        _remove_tree(top, _DIRECTORY, depth=2)


def _read_database_files(top: Path, below: tuple[str, ...]) -> dict[str, bytes] | None:
    """After a crash, SQLite needs the journal to roll a transaction back, or the log to complete one."""
    try:
        with _directory(top, *below, "nfsdcld") as parent:
            files = {_DATABASE: _read(parent, _DATABASE, _FILE_BYTES_MAX)}
            for name in (_JOURNAL, _WRITE_AHEAD_LOG):
                with contextlib.suppress(FileNotFoundError):
                    files[name] = _read(parent, name, _FILE_BYTES_MAX)
    except FileNotFoundError:
        return None
    except OSError as error:
        if error.errno in _SHORTAGES:
            raise
        raise UnusableDatabase(str(error)) from error
    if files.get(_JOURNAL, b"").endswith(_SUPER_JOURNAL_MAGIC):
        raise UnusableDatabase("its journal names another file")
    return files


def _query_clients(database: Connection) -> dict[bytes, bytes]:
    """The layout is that of nfsdcld 2.6 (utils/nfsdcld/sqlite.c). Its `recovery` epoch is 0 outside a grace period."""
    database.set_progress_handler(lambda: 1, _SQLITE_STEPS_MAX)
    kinds = {kind for (kind,) in database.execute("SELECT DISTINCT type FROM sqlite_master")}
    if not kinds:  # nfsdcld has not used it yet.
        return {}
    if not kinds <= {"table", "index"}:
        raise UnusableDatabase("it has views or triggers")
    current, recovery = database.execute("SELECT current, recovery FROM grace").fetchone()
    rows = database.execute(f'SELECT id, princhash FROM "rec-{recovery or current:016x}" LIMIT {_CLIENTS_MAX}')
    return {_blob(name, NAME_BYTES_MAX): _blob(principal or b"", HASH_BYTES_MAX) for name, principal in rows}


def _blob(value: object, bytes_max: int) -> bytes:
    if not isinstance(value, bytes) or len(value) > bytes_max:
        raise UnusableDatabase("it has an entry that nfsd cannot have written")
    return value


def _directory(top: Path, *names: str) -> contextlib.AbstractContextManager[int]:
    """Opens TOP/NAME/NAME. Only `top` may be reached through links."""
    return open_below(top.resolve(), "/".join(names), crossing=True)


def _read(parent: int, name: str, bytes_max: int) -> bytes:
    with Descriptor(os.open(name, _OPEN_FILE, dir_fd=parent)) as fd:
        found = os.fstat(fd)
        if not stat.S_ISREG(found.st_mode) or found.st_size > bytes_max:
            raise OSError(errno.EINVAL, f"not a regular file of at most {bytes_max} bytes", name)
        with open(fd, "rb", closefd=False) as file:
            return file.read(bytes_max)


def _remove_tree(parent: int, name: str, depth: int) -> None:
    with contextlib.suppress(OSError):
        with Descriptor(os.open(name, _OPEN_DIRECTORY, dir_fd=parent)) as fd:
            with os.scandir(fd) as listing:
                entries = list(itertools.islice(listing, _REMOVED_MAX))
            for entry in entries:
                if not entry.is_dir(follow_symlinks=False):
                    os.unlink(entry.name, dir_fd=fd)
                elif depth > 1:
                    _remove_tree(fd, entry.name, depth - 1)
        os.rmdir(name, dir_fd=parent)
