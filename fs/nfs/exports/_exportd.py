"""Serves the exports of one volume to the kernel, in place of exportfs and rpc.mountd.

The worker thread opens the channels in the volume's namespace (a descriptor stays in the namespace where it was
opened), and the background thread serves them. Entries that admit a client never expire, so a restart of hactld only
delays clients that are new at that moment: the kernel repeats their requests when a channel is opened again.
"""

from __future__ import annotations

import contextlib
import errno
import logging
import os
import time
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from dataclasses import replace
from functools import partial
from io import FileIO
from posixpath import basename, dirname, join, normpath
from typing import NamedTuple

from fs.kernel.threads._background import BackgroundThread
from fs.kernel.words import split
from fs.names._resolver import Resolver
from fs.names.cache import REFRESH_S, RETRY_S, UNKNOWN_VALID_S
from fs.nfs.exports import channel
from fs.nfs.exports._tree import ExportTree
from fs.nfs.exports._views import SnapshotViews
from fs.nfs.exports.channel import CacheReply, ServedExports
from fs.nfs.load._export_stats import dropping_entries
from fs.rules.access import Access
from fs.rules.table import ExportTable, Facts

_log = logging.getLogger(__name__)

# Not /proc/net: that is the namespace of the process's *main* thread.
_RPC = "/proc/thread-self/net/rpc"
_LINE_BYTES = 8192
_GONE = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)
"""The kernel has dropped the request, or a client has renamed the directory."""


class Located(NamedTuple):
    """The export that a MOUNT request leads into, and the rule that admits the client."""

    domain: str
    node: str
    path: str
    """Where that node is on this host."""
    below: tuple[str, ...]
    """The names that follow it in the request."""
    access: Access


class ExportResponder:
    """The worker thread calls its methods, unless they say otherwise."""

    def __init__(
        self,
        volume: str,
        background: BackgroundThread,
        table: ExportTable,
        tree: ExportTree,
        names: Resolver,
        views: SnapshotViews | None = None,
    ) -> None:
        self._views = views
        self._volume = volume
        self._background = background
        self._tree = tree
        self._served = ServedExports(table=table, nodes={})
        self._channels: dict[str, int] = {}
        self._names = names
        self._read_only, self._stopped = False, frozenset[str]()
        self._caches: int | None = None
        """The directory of the caches, for the background thread, which is not in the volume's namespace."""

    @property
    def table(self) -> ExportTable:
        """May be read by any thread."""
        return self._served.table

    def admits(self, address: str) -> bool:
        """Never waits for a lookup. May be called by any thread."""
        return channel.host_reply(address, self.table, self._names.fact).admitted

    def export_at(self, path: str) -> str:
        """Returns the export whose files or snapshots are at this local path, or "". May be called by any thread."""
        served = self._served
        export = served.table.at(view.node if (view := served.view_at(path)) else served.nodes.get(path, ""))
        return export.path if export and export.directory else ""

    def trouble(self) -> str:
        """May be called by any thread."""
        missing = (f"{node} is not exported: {why}" for node, why in self._tree.missing.copy().items())
        return next(missing, self._views.trouble if self._views else "")

    def refuse_writes(self, everyone: bool, clients: frozenset[str] = frozenset()) -> None:
        """Makes the exports read-only for everyone or for these addresses, or ends that. Any thread may call it."""
        stopped = frozenset(map(channel.domain, clients))
        if (everyone, stopped) != (self._read_only, self._stopped):
            self._read_only, self._stopped = everyone, stopped
            if self._caches is not None:
                self._background.soon(self._flush_replies)  # That thread may be writing an outdated reply.
                self._flush("nfsd.export")

    def _offered(self, domain: str = "") -> ServedExports:
        return replace(self._served, read_only=self._read_only or domain in self._stopped)

    def check(self, table: ExportTable) -> None:
        self._tree.check(table, self.table)

    def start(self, peers: Iterable[str], *, running: bool) -> None:
        """Opens the channels, and writes the entries that clients will need. If nfsd is `running`, an earlier hactld
        may have ended in the middle of a change."""
        if self._channels:
            return
        if self.table.has_names or self._views:
            self._open_caches()
        self._served = self._build(self.table, running=running)
        self._tree.hand_over(_flush_handles if running else None)
        if self.table.has_names:
            self._background.soon(self._look_up_hosts)
        for cache in channel.CACHES:
            self._channels[cache] = os.open(f"{_RPC}/{cache}/channel", os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)
        if running:  # Without an open channel, the kernel would deny the clients whose entries are gone.
            flush(channel.CACHES)
        for cache, line in channel.opening_lines(offered := self._offered(), peers):
            os.write(self._channels[cache], line)
        if offered.read_only != self._read_only or self._stopped:  # Its flush may have preceded these entries.
            flush(channel.CACHES)
        for cache, fd in self._channels.items():
            self._background.watch(fd, partial(self._serve, cache, fd))
        if self._views:
            self._views.serve()

    def change(self, table: ExportTable) -> None:
        """Returns when the kernel uses the new table, or will when nfsd starts."""
        if not self._channels:
            self._served = ServedExports(table=table, nodes={})
            return
        old, new = self._served, self._build(table, running=True, renew=True)
        # File handles lead into the old tree until the recorder has switched.
        same = {node for node in new.nodes.values() if old.table.directory_of(node) == table.directory_of(node)}
        earlier = {path: node for node, path in _paths(old).items() if node in same and path not in new.nodes}
        self._open_caches()
        switched: Future[None] = Future()
        self._background.soon(partial(self._switch, replace(new, nodes={**earlier, **new.nodes}), switched))
        try:
            switched.result()
            self._tree.hand_over(_flush_handles)
        finally:
            if self._views:
                self._views.serve(old.table)

    def _build(self, table: ExportTable, *, running: bool, renew: bool = False) -> ServedExports:
        served = self._tree.build(table, renew=renew)
        return self._views.open(served, self._flush, running=running) if self._views else served

    def _flush(self, *names: str) -> None:
        """May be called by any thread."""
        if (caches := self._caches) is not None:
            flush(names, f"/proc/self/fd/{caches}")

    def locate(self, path: str, address: str) -> Future[Located | None]:
        """Admits a client to a directory at or below an export, for a MOUNT request. May be called by any thread."""
        located: Future[Located | None] = Future()
        wanted, name = normpath(f"/{path.lstrip('/')}"), channel.domain(address)

        def ask(facts: Facts) -> CacheReply:
            paths = _paths(self._served)
            shelf = join(paths.get(dirname(wanted), ""), basename(wanted))
            if wanted in self.table.separate_shelves or (wanted in self.table.shelves and self._served.view_at(shelf)):
                return channel.export_reply(name, shelf, self._offered(name), facts)
            around = (paths.get(export.path, "") for export in self.table.in_force(wanted))
            replies = (channel.export_reply(name, each, self._offered(name), facts) for each in around)
            return next((reply for reply in replies if reply.rule), CacheReply((name, wanted)))

        def finish(reply: CacheReply, expiry: int) -> None:
            result = None
            try:
                if reply.rule is not None and self._channels:
                    self._write("auth.unix.ip", CacheReply(("nfsd", address), (name,)).line(expiry))
                    self._write("nfsd.export", reply.line(expiry))
                    node = self._served.nodes.get(reply.key[1], wanted)
                    below = tuple(filter(None, wanted.removeprefix(node).split("/")))
                    below += (".",) * (bool(below) and path.endswith(("/", "/.")))  # It must be a directory.
                    result = Located(name, node, reply.key[1], below, reply.rule)
            finally:
                located.set_result(result)

        self._background.soon(partial(self._decide, ask, finish))
        return located

    def close(self) -> None:
        """Entries stay in force. May be called by any thread."""
        if self._views:
            self._views.close()
        channels, self._channels = self._channels, {}
        caches, self._caches = self._caches, None
        if channels:
            self._background.discard(*channels.values())
            self._names.unwatch()
        if caches is not None:
            os.close(caches)

    def withdraw(self) -> None:
        """After nfsd has stopped, releases all that keeps the file system busy."""
        self.close()
        flush()
        if self._views:
            self._views.remove()
        self._tree.remove()

    def _open_caches(self) -> None:
        if self._caches is None:
            self._caches = os.open(_RPC, os.O_PATH | os.O_CLOEXEC)

    # -- the background thread -----------------------------------------------------------------------------------------

    def _look_up_hosts(self) -> None:
        self._names.request(self.table.hosts)

    def _switch(self, served: ServedExports, done: Future[None], *, first: bool = True) -> None:
        """Waits briefly for new host names, because a rule for a host may take away what its network is given."""
        try:
            if first:
                self._names.request(served.table.hosts)
            if self._names.defer(served.table.hosts, partial(self._switch, served, done, first=False)):
                return
            self._served = served
            self._names.forget_hosts(served.table.may_need)
            self._flush_replies()
        except Exception as error:
            done.set_exception(error)
        else:
            done.set_result(None)

    def _flush_replies(self) -> None:
        self._names.unwatch()
        self._flush(*channel.CACHES)

    def _serve(self, cache: str, fd: int) -> None:
        try:
            request = os.read(fd, _LINE_BYTES)
        except OSError:
            return

        def finish(reply: CacheReply, expiry: int) -> None:
            level = logging.INFO if expiry == channel.NEVER else logging.DEBUG  # A denied client may retry often.
            _log.log(level, "volume=%s export request %s %r -> %r", self._volume, cache, request, reply.line(expiry))
            self._write(cache, reply.line(expiry))

        view = self._served.view_at(split(request)[1]) if request and cache == "nfsd.export" else None
        if self._views and view and (completed := self._views.complete_for(view)):
            # No reply would be right. After up to 5 s, nfsd tells the client to repeat its request.
            completed.add_done_callback(lambda _: self._background.soon(partial(self._flush, cache)))
        elif request:
            name = split(request)[0]
            self._decide(lambda facts: channel.answer(cache, request, self._offered(name), facts), finish)

    def _decide(
        self, ask: Callable[[Facts], CacheReply], finish: Callable[[CacheReply, int], None], *, first: bool = True
    ) -> None:
        """A client waits for lookups only if it would be denied, or if its rule depends on a fact never looked up."""
        names, subjects = self._names, set[str]()

        def facts(subject: str) -> tuple[str, ...]:
            subjects.add(subject)
            return names.fact(subject)

        reply = ask(facts)
        view = self._served.view_at(reply.key[1])
        if self._views and (shelves := self._views.prepare(view or self._served.nodes.get(reply.key[1]))):
            again = partial(self._decide, ask, finish, first=first)
            shelves.add_done_callback(lambda _: self._background.soon(again))
            return
        if not subjects:
            finish(reply, channel.NEVER)
            return
        untried = names.untried(subjects)
        names.request(subjects if first else untried, REFRESH_S if reply.admitted else RETRY_S)
        awaited = subjects if not reply.admitted else untried if reply.rule else set()
        if names.defer(awaited, partial(self._decide, ask, finish, first=False)):
            return
        # A client that a new name admits to an export must not find a negative entry for a mount in it.
        if (reply.admitted or view or reply.key[1] in self._served.nodes) and self._channels:
            names.watch(subjects, self._flush_replies)
        finish(reply, channel.NEVER if reply.admitted else int(time.time()) + UNKNOWN_VALID_S)

    def _write(self, cache: str, line: bytes) -> None:
        try:
            if (fd := self._channels.get(cache)) is not None:
                os.write(fd, line)
        except OSError as error:
            if error.errno not in _GONE:
                raise


def _paths(served: ServedExports) -> dict[str, str]:
    """The present local path of each node."""
    return {node: path for path, node in served.nodes.items()}


def _flush_handles() -> None:
    flush(["nfsd.fh"])


def flush(caches: Iterable[str] = ("auth.unix.gid", "nfsd.fh", *reversed(channel.CACHES)), top: str = _RPC) -> None:
    """Drops all entries. Each one keeps the file system busy, so this comes before umount."""
    for cache in caches:
        # The file is missing if nfsd is not loaded.
        with contextlib.suppress(FileNotFoundError), dropping_entries(), FileIO(f"{top}/{cache}/flush", "w") as file:
            # Drops what was written before this time: far in the future, or entries of this second would stay.
            file.write(f"{channel.NEVER}\n".encode())
