"""Builds the directory tree that clients see, below the volume's run directory.

An export is a bind mount of its directory, and a directory that only leads to exports is an empty tmpfs, whose root has
the same inode number on every node. Clients can put symbolic links anywhere on the volume. Therefore each directory is
opened one name at a time without following links, and the mounts have `nosymfollow` for the kernel's own lookups.

A change of the layout builds a new tree beside the old one. The recorder learns from a file which path belongs to which
file handle, and renames that file when it takes it. A volume with only `--clients` needs no tree.
"""

from __future__ import annotations

import contextlib
import errno
import hashlib
import os
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from posixpath import basename, dirname

from fs.errors import NotConfirmed, NotPossible, Tolerated
from fs.kernel._directory import ensure_directory
from fs.kernel.words import quote, split
from fs.model import Exportable
from fs.nfs.exports.channel import ServedExports, handle_key
from fs.nfs.tracking._kernel import ENTRANCE, NEXT_PATHS, PATHS
from fs.rules.access import new_owner
from fs.rules.table import INSIDE, ExportTable, ancestry, moved
from fs.shared import _libc
from fs.shared._atomic_file import write_atomic

FLAGS = _libc.MS_NOSUID | _libc.MS_NODEV | _libc.MS_NOSYMFOLLOW
_DIRECTORY = os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
OF_ONE_EXPORT = (errno.ENOTDIR, errno.ELOOP, errno.ENOENT, errno.EXDEV, errno.EPERM, errno.ENOSPC, errno.EDQUOT)
"""These errors must not keep the other exports from being served."""
_TAKEN_WITHIN_S, _POLL_S = 10.0, 0.005
_PINS = ".pins"


class ExportTree:
    """Worker thread only."""

    def __init__(self, volume: str, mount: Exportable, run: Path, generation: int = 0) -> None:
        self.missing: dict[str, str] = {}
        """Why nodes are not in the tree."""
        self._volume = volume
        self._mount = mount
        self._run = run
        self._served = partial(ServedExports, generation=generation, entrance=str(run / ENTRANCE))
        self._trees = run / "exports"
        self._exists = self._trees.exists()
        self._root: Path | None = None
        self._paths: dict[str, str] | None = None
        """The local path for each key of `nfsd.fh`, until the recorder is told."""
        self._unannounced: set[str] = set()
        """The directories that contain the nested mounts of a new tree."""

    def check(self, table: ExportTable, present: ExportTable) -> None:
        """Raises NotPossible if a new export could not be served. Changes nothing."""
        for export in table.exports:
            if export.directory is None or export == present.at(export.path):
                continue
            place = table.directory_of(dirname(export.path))
            for directory in {export.directory, moved(export.path, dirname(export.path), place) if place else "/"}:
                try:
                    with self._opened(str(self._mount.export), directory):
                        pass
                except FileNotFoundError:
                    continue
                except OSError as error:
                    what = f"{export.path} cannot be exported: {_explain(error)}"
                    raise NotPossible(self._volume, what, "choose another directory. Nothing was changed") from error
        for shelf in table.separate_shelves.keys() - present.separate_shelves.keys():
            if (place := table.directory_of(shelf)) is not None and (why := self._occupant(place)):
                what = f"snapshots cannot be shown at {shelf}: {why}"
                raise NotPossible(self._volume, what, "choose another path. Nothing was changed")

    def _occupant(self, directory: str) -> str | None:
        try:
            with self._opened(str(self._mount.export), directory) as found:
                return "that directory is not empty" if os.listdir(by_descriptor(found)) else None
        except FileNotFoundError:
            return None
        except OSError as error:
            return _explain(error)

    def build(self, table: ExportTable, *, renew: bool = False) -> ServedExports:
        """Uses the present tree if it is complete and has this layout, and with `renew`, if no directory was replaced
        since. `hand_over` must follow."""
        self.missing, self._root, self._paths = {}, None, None
        if table.plain:
            self._paths = {} if self._exists else None
            return self._served(table=table, nodes={str(self._mount.export): "/"})
        served = self._served(table=table, nodes={}, uuid=self._mount.uuid())
        layout = [(node, table.directory_of(node), table.is_mount(node), served.identity(node)) for node in table.nodes]
        shelves = [(export.path, export.snapshots) for export in table.exports if export.snapshots != INSIDE]
        digest = hashlib.sha256(repr([*layout, *shelves, *table.pinned]).encode()).hexdigest()[:12]
        self._exists = True
        self._trees.mkdir(mode=0o700, exist_ok=True)
        paths = self._published()
        root = Path(min(paths.values(), key=len, default="/"))
        complete = root.name.endswith(digest) and len(set(paths.values())) == len(table.nodes)
        if not complete or (renew and not self._current(root, served, paths)):
            root = self._trees / f"{time.monotonic_ns()}-{digest}"
            paths = self._paths = self._make(root, served)
        self._root = root
        nodes = {moved(node, "/", str(root)): node for node in table.nodes}
        return replace(served, nodes={path: nodes[path] for path in paths.values()})

    def _current(self, root: Path, served: ServedExports, paths: dict[str, str]) -> bool:
        for node in served.table.nodes:
            if (directory := served.table.directory_of(node)) is None:
                continue
            try:
                with self._opened(str(self._mount.export), directory) as source:
                    found = os.fstat(source)
                shown = os.lstat(moved(node, "/", str(root)))
            except OSError:
                return False
            if not os.path.samestat(found, shown) or self._key(served, node, found) not in paths:
                return False
        return True

    def _key(self, served: ServedExports, node: str, found: os.stat_result) -> str:
        top = os.stat(self._mount.path)
        whole = found.st_dev != top.st_dev or found.st_ino == top.st_ino
        return handle_key(served.identity(node), None if whole else found.st_ino)

    def _published(self) -> dict[str, str]:
        for name in (NEXT_PATHS, PATHS):
            with contextlib.suppress(FileNotFoundError):
                rows = (line.rpartition(b" ") for line in (self._run / name).read_bytes().splitlines())
                return {key.decode(): split(path)[0] for key, _, path in rows}
        return {}

    def _make(self, root: Path, served: ServedExports) -> dict[str, str]:
        table, paths = served.table, {}
        root.mkdir()
        for node in table.nodes:
            if dirname(node) in self.missing:
                self.missing[node] = self.missing[dirname(node)]
                continue
            try:
                found = self._attach(root, node, table)
            except OSError as error:
                if error.errno not in OF_ONE_EXPORT:
                    raise
                self.missing[node] = _explain(error)
                continue
            paths[self._key(served, node, found)] = moved(node, "/", str(root))
            if node == table.root:
                paths[handle_key(0)] = moved(node, "/", str(root))
        self._pin(root.with_suffix(_PINS), table.pinned)
        self._unannounced = {table.directory_of(dirname(node)) or "/" for node in filter(table.is_nested, table.nodes)}
        return paths

    def _pin(self, pins: Path, directories: Sequence[str]) -> None:
        """Linux does not rename a directory that is a mount point anywhere. These mounts are beside the tree, so
        clients do not see them."""
        if not directories:
            return
        pins.mkdir()
        with self._opened(str(self._mount.export), "/") as source, self._opened(str(pins), "/") as place:
            bind(source, place, str(pins))
        for directory in directories:
            with Tolerated(*OF_ONE_EXPORT), self._opened(str(pins), directory) as place:
                bind_in_place(place)

    def _announce(self) -> None:
        """Clients look a name up again only when its directory has changed. Until then, they would use a directory
        that has become a mount with the file handles and the rule of the enclosing export."""
        while self._unannounced:
            with contextlib.suppress(OSError), self._opened(str(self._mount.export), self._unannounced.pop()) as found:
                os.chown(by_descriptor(found), -1, -1)

    def _attach(self, root: Path, node: str, table: ExportTable) -> os.stat_result:
        """Puts one node into the tree, whose parent is there. Returns the status of its directory."""
        directory = table.directory_of(node)
        with contextlib.ExitStack() as opened:
            if directory is not None:
                source = opened.enter_context(self._opened(str(self._mount.export), directory, table))
                if not table.is_mount(node):
                    return os.fstat(source)
            above, name = (root.parent, root.name) if node == "/" else (root, basename(node))
            parent = opened.enter_context(self._opened(str(above), dirname(node)))
            with contextlib.suppress(FileExistsError):
                os.mkdir(name, 0o755, dir_fd=parent)
            place = opened.enter_context(_libc.Descriptor(os.open(name, _DIRECTORY, dir_fd=parent)))
            mounted = f"{by_descriptor(parent)}/{name}"
            if directory is None:
                _libc.mount("hactl", by_descriptor(place), "tmpfs", FLAGS, "mode=0755,size=4k")
                _libc.mount("none", mounted, "none", _libc.MS_PRIVATE)
            else:
                bind(source, place, mounted)
            return os.stat(name, dir_fd=parent, follow_symlinks=False)

    @contextlib.contextmanager
    def _opened(self, top: str, directory: str, creating: ExportTable | None = None) -> Iterator[int]:
        """Opens a directory below `top`. With `creating`, both are on the volume, and missing ones are made."""
        with contextlib.ExitStack() as opened:
            fd = opened.enter_context(_libc.Descriptor(os.open(top, _DIRECTORY)))
            device = os.fstat(fd).st_dev
            for step in ancestry(directory)[1:]:
                try:
                    if creating is not None:
                        _create(fd, step, creating)
                    fd = opened.enter_context(_libc.Descriptor(os.open(basename(step), _DIRECTORY, dir_fd=fd)))
                    if top == str(self._mount.export) and os.fstat(fd).st_dev != device:
                        raise OSError(errno.EXDEV, "another file system is mounted there")
                except OSError as error:
                    error.filename = moved(step, "/", top)
                    raise
            yield fd

    def hand_over(self, flush_handles: Callable[[], None] | None = None) -> None:
        """Tells the recorder about a new tree, and removes the old ones. While nfsd runs, `flush_handles` is needed to
        drop the entries of `nfsd.fh` in between."""
        if not self._exists:
            return
        self._publish()
        if flush_handles is not None:
            self._await_recorder()
            flush_handles()
        for tree in self._trees.iterdir():
            if tree.with_suffix("") != self._root:
                detach(str(tree))
                tree.rmdir()  # This also detaches the copies of the tree in other mount namespaces.
        self._announce()
        if self._root is None:
            self._trees.rmdir()
            self._exists = False

    def _await_recorder(self) -> None:
        deadline = time.monotonic() + _TAKEN_WITHIN_S
        while (self._run / NEXT_PATHS).exists():
            if time.monotonic() > deadline:
                what = "hactl-recorder did not take the new exports in time"
                raise NotConfirmed(self._volume, what, "see `hactl status`")
            time.sleep(_POLL_S)

    def _publish(self) -> None:
        if self._paths is not None:
            lines = "".join(f"{key} {quote(path)}\n" for key, path in self._paths.items())
            write_atomic(self._run / NEXT_PATHS, lines, stable=False)
            self._paths = None

    def remove(self) -> None:
        """The mounts keep the file system busy, so this comes before its unmount."""
        self.build(ExportTable(()))
        self.hand_over()


def _create(parent: int, directory: str, table: ExportTable) -> None:
    owner = new_owner([rule for export in table.exports if export.directory == directory for rule in export.access])
    ensure_directory(parent, basename(directory), owner)


def bind(source: int, place: int, path: str) -> None:
    """`path` leads to the new mount."""
    _libc.mount(by_descriptor(source), by_descriptor(place), "none", _libc.MS_BIND)
    _libc.mount("none", path, "none", _libc.MS_REMOUNT | _libc.MS_BIND | FLAGS)
    _libc.mount("none", path, "none", _libc.MS_PRIVATE)  # Later mounts must not propagate to the volume.


def bind_in_place(place: int) -> None:
    """Makes a directory a mount point. The new mount is private and has `FLAGS` if the one around it is and has."""
    _libc.mount(by_descriptor(place), by_descriptor(place), "none", _libc.MS_BIND)


def by_descriptor(fd: int) -> str:
    return f"/proc/self/fd/{fd}"


def _explain(error: OSError) -> str:
    linked = error.errno in (errno.ENOTDIR, errno.ELOOP)
    return f"{error.filename} is a file or a symbolic link" if linked else f"{error.filename}: {error.strerror}"


def detach(path: str) -> None:
    """Files that clients have open stay usable."""
    with Tolerated(errno.EINVAL, errno.ENOENT):  # Nothing is mounted there.
        _libc.umount(path, _libc.MNT_DETACH | _libc.UMOUNT_NOFOLLOW)
