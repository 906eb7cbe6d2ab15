"""Shows the snapshots of each export in its directory `.snapshots`.

That directory is a tmpfs, with a bind mount of the export's directory for each snapshot. It exists before nfsd starts,
or clients would cache the empty directory below it. Each mount is a *view* of one node of the export table, with that
node's rules. A nested export that is a mount in the live tree is one here too, so its rules also protect its old files.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from fs.errors import Tolerated
from fs.kernel import _libc
from fs.kernel._atomic_file import write_atomic
from fs.kernel._directory import open_below
from fs.kernel.words import quote
from fs.nfs.exports._tree import FLAGS, OF_ONE_EXPORT, bind, by_descriptor
from fs.nfs.exports.channel import ServedExports, SnapshotView, handle_key
from fs.nfs.tracking._kernel import VIEW_PATHS
from fs.rules.table import ExportTable, moved, within

DIRECTORY = ".snapshots"
_ABSENT = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.EIO)
"""The directory did not exist at that time, or the snapshot has just been removed."""


class _Shelf(NamedTuple):
    """The tmpfs of one export."""

    path: str
    descriptor: int


class SnapshotViews:
    """Worker thread only. `export` is the volume's directory for clients. `mounts` locates its snapshots."""

    def __init__(self, export: Path, run: Path, mounts: Callable[[], Mapping[str, Path]]) -> None:
        self._mounts = mounts
        self.views: dict[str, SnapshotView] = {}
        """By local path. Any thread may read it."""
        self.trouble = ""
        self._export, self._file = export, run / VIEW_PATHS
        self._table = ExportTable(())
        self._shelves: dict[str, _Shelf] = {}
        self._paths: dict[str, str] = {}
        self._keys: dict[str, str] = {}
        self._shown: dict[str, Path] = {}

    def open(self, served: ServedExports) -> ServedExports:
        """Follows a new tree, or adopts what an earlier hactld has mounted."""
        self.close()
        self._table, self._keys = served.table, {}
        if not served.table.plain or not served.table.exports:
            _detach(str(self._export / DIRECTORY))
        exports = ((path, node, served.table.at(node)) for path, node in served.nodes.items())
        self._paths = {node: path for path, node, export in exports if export and export.directory is not None}
        self._mount_shelves()
        self._publish()
        self.show()
        self._forget_others()
        return replace(served, views=self.views)

    def _mount_shelves(self) -> bool:
        """Returns whether an export has got one."""
        before, trouble = len(self._shelves), ""
        for node in sorted(self._paths.keys() - self._shelves.keys()):
            try:
                self._shelves[node] = shelf = _mount_shelf(self._paths[node])
            except OSError as error:
                if error.errno not in (*OF_ONE_EXPORT, errno.ENOTEMPTY):
                    raise
                trouble = f"clients of {node} see no {DIRECTORY} ({error.strerror}); it appears when that is fixed"
            else:
                self._register(shelf.path, SnapshotView.of(node, node), None)
        self.trouble = trouble
        return len(self._shelves) > before

    def show(self, *, hide: bool = False) -> bool:
        """Returns whether the kernel's caches must be flushed."""
        snapshots = {} if hide else self._mounts()
        if is_late := not hide and self._mount_shelves():  # The recorder may have refused its handles permanently.
            self._shown = {}
            self._publish()
        for name in snapshots.keys() - self._shown.keys():
            for node, shelf in self._shelves.items():
                self._add(node, shelf, name, snapshots[name] / self._export.name)
            self._shown[name] = snapshots[name]
        self._shown = dict(snapshots)
        gone = [(s, name) for s in self._shelves.values() for name in os.listdir(s.descriptor) if name not in snapshots]
        for shelf, name in gone:
            _detach(f"{by_descriptor(shelf.descriptor)}/{name}")
            os.rmdir(name, dir_fd=shelf.descriptor)
            self._keys = {key: path for key, path in self._keys.items() if not within(path, f"{shelf.path}/{name}")}
        if gone:
            self._publish()
            self._forget_others()
        return is_late or bool(gone)

    def _add(self, node: str, shelf: _Shelf, name: str, root: Path) -> None:
        """The mounts are put together elsewhere, so that no client sees a nested export without its rules."""
        table, draft = self._table, self._file.with_name("view")
        draft.mkdir(exist_ok=True)
        _detach(str(draft))
        nested = (inner for inner in table.nodes if inner != node and within(inner, node) and table.is_mount(inner))
        try:
            for inner in (node, *nested):
                with ExitStack() as opened:
                    try:
                        source = opened.enter_context(open_below(root, table.directory_of(inner) or "/"))
                        place = opened.enter_context(open_below(draft, moved(inner, node, "/")))
                    except OSError as error:
                        if error.errno not in _ABSENT:
                            raise
                        if inner == node or error.errno == errno.EIO:
                            return
                        continue
                    bind(source, place, moved(inner, node, str(draft)))
                    view = SnapshotView.of(inner, f"{node}\0{name}\0{inner}")
                    self._register(moved(inner, node, f"{shelf.path}/{name}"), view, os.fstat(source).st_ino)
            self._publish()
            with suppress(FileExistsError):
                os.mkdir(name, 0, dir_fd=shelf.descriptor)
            if os.stat(name, dir_fd=shelf.descriptor).st_dev == os.fstat(shelf.descriptor).st_dev:
                _libc.mount(
                    str(draft), f"{by_descriptor(shelf.descriptor)}/{name}", "none", _libc.MS_BIND | _libc.MS_REC
                )
                os.utime(shelf.descriptor)  # Clients must look the name up again.
        finally:
            _detach(str(draft))

    def _register(self, path: str, view: SnapshotView, inode: int | None) -> None:
        self.views[path] = view
        self._keys[handle_key(view.identity, inode)] = path

    def _forget_others(self) -> None:
        for path in self.views.keys() - self._keys.values():
            del self.views[path]

    def _publish(self) -> None:
        write_atomic(self._file, "".join(f"{key} {quote(path)}\n" for key, path in self._keys.items()), stable=False)

    def close(self) -> None:
        """The mounts stay."""
        shelves, self._shelves, self._shown, self._paths = self._shelves, {}, {}, {}
        for shelf in shelves.values():
            os.close(shelf.descriptor)

    def remove(self) -> None:
        """The mounts in a tree go with that tree."""
        self.close()
        self.views.clear()
        self._file.unlink(missing_ok=True)
        with Tolerated(errno.EIO):  # The forced unmount detaches it from a file system that has shut down.
            _detach(str(self._export / DIRECTORY))


def _mount_shelf(export: str) -> _Shelf:
    flags = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
    with _libc.Descriptor(os.open(export, flags)) as parent:
        if not os.access(DIRECTORY, os.F_OK, dir_fd=parent, follow_symlinks=False):
            os.mkdir(DIRECTORY, 0o555, dir_fd=parent)
        with _libc.Descriptor(os.open(DIRECTORY, flags, dir_fd=parent)) as place:
            if os.fstat(place).st_dev == os.fstat(parent).st_dev:
                if os.listdir(place):
                    raise OSError(errno.ENOTEMPTY, "a directory of that name contains other files")
                _libc.mount("hactl", by_descriptor(place), "tmpfs", FLAGS, "mode=0555,size=4k")
        shelf = os.open(DIRECTORY, flags, dir_fd=parent)
    _libc.mount("none", by_descriptor(shelf), "none", _libc.MS_PRIVATE)
    return _Shelf(f"{export}/{DIRECTORY}", shelf)


def _detach(path: str) -> None:
    with Tolerated(errno.EINVAL, errno.ENOENT):  # Nothing is mounted there.
        _libc.umount(path, _libc.MNT_DETACH | _libc.UMOUNT_NOFOLLOW)
