"""Mounts views (`views.py`) when clients need them, and unmounts those that they no longer use.

Mounting every view would take the product of exports and snapshots. A failover mounts none, and an empty shelf only
before the first client enters the export around it. nfsd asks the recorder about each file handle whose identity it
does not know, and the request waits until this module has answered (`tracking/_view_paths.py`):

- The handle of a shelf needs all of its views, but not the exports that are nested in them. The views are mounted one
  at a time, so that other requests come in between. Clients get only the attributes of such an *incomplete* view.
- The handle of a view needs only that view, with its nested exports. A client that was reading one therefore continues
  right after a failover. But `ls -l` also uses the handle of each view. If no client has ever entered the snapshot,
  the handle can only be that of the view's root. The view then stays incomplete until several such requests follow
  each other, as they do before a Linux client enters it, or until nfsd asks about a name in it.

All answers are withdrawn regularly. A view for which no client has asked again by the next time is unmounted.
"""

from __future__ import annotations

import errno
import logging
import os
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable
from concurrent.futures import Future
from contextlib import AbstractContextManager
from dataclasses import replace
from functools import partial
from pathlib import Path
from posixpath import basename, dirname, join
from typing import Protocol

from fs.errors import FsError, Tolerated
from fs.kernel.threads._background import BackgroundThread
from fs.kernel.threads._pool import CallQueue
from fs.nfs.exports import views
from fs.nfs.exports._shelf import Part, Shelf, remove_place
from fs.nfs.exports._tree import detach
from fs.nfs.exports.channel import ServedExports
from fs.nfs.exports.views import SnapshotView
from fs.nfs.tracking._view_paths import ViewPaths
from fs.rules.table import SHELF_NAME, ExportTable, moved

_log = logging.getLogger(__name__)

IDLE_S, CROWDED_IDLE_S = 600.0, 10.0
CROWD = 300
"""With more views than this, idle ones go sooner. Every mount slows down all programs that read the list of mounts."""
NESTED_MAX, COMPLETE_MIN = 800, 8
"""A client that enters every snapshot causes at most this many mounts of nested exports, or complete views."""
_SHELVES_AT_ONCE = 30
_ENTERING_REQUESTS, _ENTERING_S = 3, 2.0
"""Linux asks for a view's capabilities, limits and attributes before it enters. A listing needs one request."""


class SnapshotSource(Protocol):
    def names(self) -> tuple[str, ...]: ...
    def opened(self, name: str) -> AbstractContextManager[Path | None]: ...
    def may_be_entered(self, name: str) -> bool: ...
    def note_entered(self, name: str) -> None: ...


class SnapshotViews:
    """The worker thread calls the methods, unless they say otherwise. A queue of its own mounts the views."""

    def __init__(
        self, volume: str, export: Path, run: Path, snapshots: SnapshotSource, background: BackgroundThread, nfs3: bool
    ) -> None:
        """`export` is the volume's directory for clients. Those of NFSv3 can use no handle of an incomplete view."""
        self._volume, self._export, self._nfs3 = volume, export, nfs3
        self._snapshots, self._background, self._answers = snapshots, background, ViewPaths(str(run))
        self._queue, self._lock = CallQueue(), threading.Lock()
        self._pipe: int | None = None
        self._serving = self._is_answering = False
        self.announce: Callable[[], None] = lambda: None
        """Is called after `is_shown` has become true, and BEFORE the first view is mounted. It may raise OSError."""
        self._flush: Callable[..., None] = lambda *caches: None
        self._table = ExportTable(())
        self._paths: dict[str, str] = {}
        """The local path of each node."""
        self._nodes: dict[str, list[str]] = {}
        self._parts: dict[str, list[Part]] = {}
        self._shelf_paths: dict[str, str] = {}
        self._shelves: dict[str, Shelf] = {}
        self._postponed: dict[str, list[str]] = {}
        """The owners of the shelves that were not tried yet, by the mount around those. Any thread may read it."""
        self._lacking: dict[str, str] = {}
        """Why the shelves of these exports could not be mounted. Any thread may read it."""
        self._known: dict[str, dict[str, SnapshotView]] = {}
        """The views of each snapshot by their identities, as far as they were needed."""
        self._examined: dict[str, set[str]] = defaultdict(set)
        """The snapshots that each shelf was asked for since the answers were withdrawn."""
        self._listed: set[str] = set()
        """The owners of the shelves that clients have been let into since then. These must stay complete."""
        self._complete: dict[tuple[str, str], bool] = {}
        """The owners and snapshots of the views that have got their nested exports, the one that was least recently
        asked for first, and whether that was since the answers were withdrawn. Any thread may read it."""
        self._asked: dict[SnapshotView, tuple[int, float]] = {}
        """How many requests for an incomplete view have followed each other, and when the last one came."""
        self._refused: set[str] = set()
        self._withdrawn_s = 0.0

    @property
    def trouble(self) -> str:
        """May be read by any thread."""
        return next(iter(self._lacking.copy().values()), "")

    @property
    def is_shown(self) -> bool:
        """Whether a client might reach a snapshot if hactld fell silent now. Until `serve`, an earlier tree can have
        views. May be read by any thread."""
        return self._is_answering or not self._serving or self._has_views

    @property
    def _has_views(self) -> bool:
        """A listed shelf gets one for each new snapshot."""
        return bool(self._listed) or any(shelf.attached for shelf in self._shelves.copy().values())

    def open(self, served: ServedExports, flush: Callable[..., None], *, running: bool) -> ServedExports:
        """Follows a new tree, or adopts what an earlier hactld has mounted, except for views that may be incomplete.
        Requests for views wait until `serve`.

        `flush` empties the named caches of nfsd, and any thread may call it. Unless nfsd is `running`, it must ask
        about each mount of a tree, so the shelves can wait for `prepare`."""
        self._serving = False
        with self._lock:
            self._mount_postponed(*self._postponed)  # Clients can still enter the old tree.
            self._close_shelves()
            self._table, self._flush = served.table, flush
            self._paths = {node: path for path, node in served.nodes.items()}
            self._shelf_paths = {export.path: path for path, export in served.table.shelves.items()}
            self._nodes = views.nodes_on_shelves(served.table)
            self._lacking = {owner: why for owner, why in self._lacking.items() if running and owner in self._nodes}
            for owner, path in self._shelf_paths.items():
                self._postponed.setdefault(views.mount_around(self._table, dirname(path)), []).append(owner)
            if running or self._table.plain:
                self._mount_postponed(*self._postponed)
            nesting = (owner for owner in self._shelves if self._nodes[owner][1:])
            self._unmount([(owner, name) for owner in nesting for name in self._shelves[owner].attached])
        return replace(served, has_shelf=lambda owner: owner not in self._lacking, is_complete=self._is_complete)

    def _is_complete(self, view: SnapshotView) -> bool:
        nests = view.snapshot and len(self._nodes.get(view.owner, ())) > 1
        return not nests or (view.owner, view.snapshot) in self._complete

    def serve(self, *earlier: ExportTable) -> None:
        """Must be called when nfsd uses the tree that was opened, and the trees of `earlier` tables are gone."""
        if not (self._table.plain and self._table.shelves):
            detach(str(self._export / SHELF_NAME))
        for directory in views.abandoned_places(self._table, earlier):
            remove_place(self._export, directory)
        self._serving = True
        if self._pipe is None:
            self._pipe = self._answers.listen()
            self._background.watch(self._pipe, partial(self._receive, self._pipe))

    def prepare(self, place: str | SnapshotView | None) -> Future[None] | None:
        """Returns what must finish before a client may enter a node or a shelf, or None. Any thread may call it."""

        def mount() -> None:
            with self._lock:
                self._mount_postponed(around)

        if isinstance(place, SnapshotView):
            place = dirname(self._shelf_paths.get(place.owner, ""))
        around = views.mount_around(self._table, place) if place else ""
        return self._queue.submit(mount) if around in self._postponed else None

    def complete_for(self, view: SnapshotView) -> Future[None] | None:
        """Completes a view if nfsd asks about a name in it because it was incomplete, and returns None otherwise.

        That happens when an NFSv4 request goes into the view. May be called by any thread."""
        if view.node == view.owner or (view.node in self._nodes.get(view.owner, ()) and self._is_complete(view)):
            return None
        return self._queue.submit(self._answer, view._replace(node=view.owner).identity.hex(), enters=True)

    def refresh(self) -> Future[None]:
        """Follows the list of snapshots. It must be called regularly, by any thread."""
        return self._queue.submit(self._run, self._refresh)

    def close(self) -> None:
        """The mounts and the answers stay. May be called by any thread."""
        self._serving, pipe, self._pipe = False, self._pipe, None
        if pipe is not None:
            self._background.discard(pipe)
        with self._lock:
            self._close_shelves()

    def remove(self) -> None:
        """The mounts in a tree go with that tree."""
        self.close()
        self._answers.withdraw_all()
        with Tolerated(errno.EIO):  # The forced unmount detaches it from a file system that has shut down.
            detach(str(self._export / SHELF_NAME))

    def _close_shelves(self) -> None:
        shelves, self._shelves, self._known, self._postponed = self._shelves, {}, {}, {}
        self._complete, self._parts = {}, {}
        for shelf in shelves.values():
            shelf.close()

    def _mount_postponed(self, *mounts: str) -> None:
        for around in self._postponed.keys() & mounts:
            self._mount_shelves(self._postponed[around])
            del self._postponed[around]

    def _mount_shelves(self, owners: Iterable[str]) -> None:
        for owner in owners:
            path = self._shelf_paths[owner]
            try:
                if owner not in self._paths or dirname(path) not in self._paths:
                    raise OSError(errno.ENOENT, "a directory is missing")
                self._shelves[owner] = Shelf(join(self._paths[dirname(path)], basename(path)))
                self._lacking.pop(owner, None)
            except OSError as error:
                name = path if path in self._table.separate_shelves else SHELF_NAME
                lack = f"clients of {owner} see no {name} ({error.strerror})"
                self._lacking[owner] = f"{lack}; it appears when that is fixed"

    def _withdraw(self) -> None:
        """Afterwards nfsd must ask again for every shelf and view."""
        self._answers.withdraw_all()
        self._flush("nfsd.fh")
        self._examined, self._listed, self._withdrawn_s = defaultdict(set), set(), time.monotonic()
        self._complete, self._asked = dict.fromkeys(self._complete, False), {}

    def _receive(self, pipe: int) -> None:
        for identity in set(self._answers.questions(pipe)):
            self._queue.submit(self._answer, identity)

    # -- the views' queue ----------------------------------------------------------------------------------------------

    def _run(self, work: Callable[[], None]) -> None:
        with self._lock:
            if self._serving:
                work()

    def _answer(self, identity: str, *, enters: bool = False) -> None:
        """After an error the request keeps waiting, and the recorder asks again."""
        self._is_answering = True
        try:
            if not self._has_views:
                self.announce()
            self._run(partial(self._advance, identity, enters=enters))
        except (OSError, FsError) as error:
            _log.warning("volume=%s cannot show a snapshot to a client: %s", self._volume, error)
        finally:
            self._is_answering = False

    def _advance(self, identity: str, *, enters: bool) -> None:
        names, path, once = self._snapshots.names(), None, False
        if view := self._find(identity, names):
            self._mount_postponed(views.mount_around(self._table, dirname(self._shelf_paths[view.owner])))
        if view and (shelf := self._shelves.get(view.owner)):
            if view.snapshot:
                once = not (enters or self._may_lead_inside(view) or self._count_request(view) >= _ENTERING_REQUESTS)
                (self._examine if once else self._enter)(view.owner, view.snapshot)
                place = moved(view.node, view.owner, join(shelf.path, view.snapshot))
                path = place if view.snapshot in shelf.attached and os.path.isdir(place) else None
            elif lacking := set(names) - self._examined[view.owner]:
                self._examine(view.owner, max(lacking))
                self._queue.submit(self._answer, identity)
                return
            else:
                self._listed.add(view.owner)
                path = shelf.path
        if path is None:
            self._refused.add(identity)
        self._answers.answer(identity, path, once=once)

    def _may_lead_inside(self, view: SnapshotView) -> bool:
        """Returns whether a handle of the view may be used for more than the attributes of its root."""
        is_root_only = view.node == view.owner and not self._is_complete(view) and not self._nfs3
        return not is_root_only or self._snapshots.may_be_entered(view.snapshot)

    def _count_request(self, view: SnapshotView) -> int:
        (count, last_s), now_s = self._asked.get(view, (0, 0.0)), time.monotonic()
        self._asked[view] = (count + 1 if now_s < last_s + _ENTERING_S else 1), now_s
        return self._asked[view][0]

    def _find(self, identity: str, names: tuple[str, ...]) -> SnapshotView | None:
        for name in ("", *reversed(names)):
            if name not in self._known:
                self._known[name] = views.by_identity(self._nodes, name)
            if view := self._known[name].get(identity):
                return view
        return None

    def _examine(self, owner: str, name: str) -> None:
        """Gives the shelf its view of a snapshot, if it is to have one."""
        if name in self._examined[owner]:
            return
        with self._snapshots.opened(name) as root:
            if root is None:
                self._shelves[owner].discard(name)
            else:
                self._shelves[owner].attach(name, root / self._export.name, self._part(owner, owner))
        if name not in self._shelves[owner].attached:
            self._complete.pop((owner, name), None)
        self._examined[owner].add(name)

    def _part(self, owner: str, node: str) -> Part:
        return Part(moved(node, owner, "/"), self._table.directory_of(node) or "/", self._paths.get(node))

    def _nested_parts(self, owner: str) -> list[Part]:
        if owner not in self._parts:
            self._parts[owner] = [self._part(owner, node) for node in self._nodes[owner][1:]]
        return self._parts[owner]

    def _enter(self, owner: str, name: str) -> None:
        """Gives the shelf a complete view of a snapshot, if it is to have one."""
        shelf, nested, key = self._shelves[owner], self._nodes[owner][1:], (owner, name)
        self._snapshots.note_entered(name)
        if nested and key not in self._complete:
            self._make_room(len(nested))
        self._examine(owner, name)
        if not nested or name not in shelf.attached:
            return
        if key not in self._complete:
            try:
                with self._snapshots.opened(name) as root:
                    if root is None:
                        raise OSError(errno.EIO, f"snapshot {name} is no longer mounted")
                    shelf.nest(name, root / self._export.name, self._nested_parts(owner))
            except OSError:
                self._unmount([key])
                raise
            self._complete[key] = True
            # Linux 7.2 keeps using an entry of this cache that is overwritten with an expired one.
            self._background.call(partial(self._flush, "nfsd.export"))
        self._complete = {other: asked for other, asked in self._complete.items() if other != key} | {key: True}

    def _nested_count(self) -> int:
        return sum(len(self._nodes[owner]) - 1 for owner, _ in self._complete)

    def _make_room(self, count: int) -> None:
        if len(self._complete) >= COMPLETE_MIN and self._nested_count() + count > NESTED_MAX:
            self._unmount(list(self._complete)[: len(self._complete) // 2])

    def _unmount(self, unused: Collection[tuple[str, str]]) -> None:
        """No file handle may lead into a view while it loses its nested exports, so the answers go first."""
        self._withdraw()
        if unused:
            self._complete = {key: asked for key, asked in self._complete.items() if key not in unused}
            self._background.call(lambda: None)  # This waits for the replies that the thread has decided on.
            for owner, name in unused:
                self._shelves[owner].detach(name)
            self._flush("nfsd.fh")  # The recorder may have read an answer just before it was withdrawn.

    def _refresh(self) -> None:
        names = set(self._snapshots.names())
        self._mount_shelves(lacking := list(self._lacking))
        is_late = len(self._lacking) < len(lacking)
        self._mount_postponed(*list(self._postponed)[:_SHELVES_AT_ONCE])
        self._answers.withdraw(self._refused)
        self._refused = set()
        self._known = {name: known for name, known in self._known.items() if not name or name in names}
        for examined in self._examined.values():
            examined &= names
        gone = [(owner, name) for owner, shelf in self._shelves.items() for name in shelf.entries - names]
        for owner, name in gone:
            self._complete.pop((owner, name), None)
            self._shelves[owner].discard(name)
        if gone or is_late:  # The entries would keep a removed snapshot mounted, or refuse a late shelf.
            self._flush("nfsd.fh", "nfsd.export")
        for owner in self._listed:
            for name in sorted(names):
                self._examine(owner, name)
        self._unmount_idle()

    def _unmount_idle(self) -> None:
        count = sum(len(shelf.attached) for shelf in self._shelves.values()) + self._nested_count()
        if count and time.monotonic() >= self._withdrawn_s + (IDLE_S if count <= CROWD else CROWDED_IDLE_S):
            idle = {key for key, asked in self._complete.items() if not asked}
            for owner, shelf in self._shelves.items():
                idle |= {(owner, name) for name in shelf.attached - self._examined[owner]}
            self._unmount(idle)
