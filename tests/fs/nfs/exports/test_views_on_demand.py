"""The recorder and hactld together, from a request of the cache `nfsd.fh` to its reply. Only the mounts are fakes."""

import os
import socket
import time
from contextlib import contextmanager
from pathlib import Path

import pytest

from fs.kernel.threads._background import BackgroundThread
from fs.nfs.exports import _views
from fs.nfs.exports._views import SnapshotViews
from fs.nfs.exports.channel import ServedExports, handle_key
from fs.nfs.exports.views import SnapshotView
from fs.nfs.tracking import _kernel
from fs.nfs.tracking._kernel import KernelNfsd
from fs.rules.syntax import table_of

CLIENT = b"client@10.0.0.1"
NAMES = tuple(f"202612{day:02}T000000Z" for day in range(1, 31))


class FakeShelf:
    def __init__(self, path):
        self.path, self.entries, self.attached, self.nested = path, set(), set(), {}

    def attach(self, name, *_):
        os.makedirs(f"{self.path}/{name}", exist_ok=True)
        self.entries.add(name)
        self.attached.add(name)

    def nest(self, name, root, nested):
        self.nested[name] = len(nested)

    def detach(self, name):
        self.nested.pop(name, None)
        self.attached.discard(name)

    def discard(self, name):
        self.detach(name)
        self.entries.discard(name)

    def close(self):
        pass


class Server:
    """It has 300 exports, and is the source of their snapshots."""

    def __init__(self, run, monkeypatch):
        self.run, self.listed, self.failure, self.shelves, self.flushed = run, NAMES, None, {}, []
        self.background = BackgroundThread("v1")
        monkeypatch.setattr(_views, "Shelf", lambda path: self.shelves.setdefault(path, FakeShelf(path)))
        monkeypatch.setattr(_views, "detach", lambda path: None)
        monkeypatch.setattr(_kernel, "_CACHE", str(run))
        (run / "channel").touch()
        self.recorder = KernelNfsd(str(run), "/srv/v1/export", print, has_views=True)
        self.kernel, self._end = socket.socketpair(type=socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
        os.dup2(self._end.fileno(), self.recorder.channel)
        monkeypatch.setattr(_kernel, "os", type("os", (), {**vars(os), "read": staticmethod(self._read)}))
        self.views = SnapshotViews("v1", run / "export", run, self, self.background, nfs3=False)
        self.entered = set(NAMES)
        self.open([f"/e{number} *" for number in range(300)])

    def open(self, lines, *, running=False):
        table = table_of((), lines)
        served = ServedExports(table=table, nodes={f"{self.run}{node}": node for node in table.nodes})
        return self.views.open(served, lambda *caches: self.flushed.extend(caches), running=running)

    @staticmethod
    def _read(fd, size):
        """The kernel's channel returns nothing when it is empty."""
        try:
            return os.read(fd, size)
        except BlockingIOError:
            return b""

    def names(self):
        return self.listed

    def may_be_entered(self, name):
        return name in self.entered

    def note_entered(self, name):
        self.entered.add(name)

    @contextmanager
    def opened(self, name):
        if failure := self.failure:
            self.failure = None
            raise failure
        yield Path(name)

    def ask(self, owner, name=""):
        key = handle_key(SnapshotView(owner, name, owner).identity, 12 if name else None)
        self.kernel.send(b"%s %s\n" % (CLIENT, key.encode()))

    def round(self):
        """Runs the recorder once. Returns the path in its reply, which is empty in a refusal, or None without one."""
        for request in self.recorder.requests():
            self.recorder.open_barrier(request)
        reply = self._read(self.kernel.fileno(), 4096)
        return b"".join(reply.split()[4:]).decode().removeprefix(str(self.run)) if reply else None

    def reply(self):
        until_s = time.monotonic() + 30
        while (path := self.round()) is None:
            assert time.monotonic() < until_s
            time.sleep(self.recorder.wait_s())
        return path

    def mounted(self):
        return {(path.split("/")[-2], name) for path, shelf in self.shelves.items() for name in shelf.attached}


@pytest.fixture
def unserved(tmp_path, monkeypatch):
    made = Server(tmp_path, monkeypatch)
    yield made
    made.views.close()
    made.background.close()
    os.close(made.recorder.channel)
    made.kernel.close()
    made._end.close()


@pytest.fixture
def server(unserved):
    unserved.views.serve()
    return unserved


def test_the_handle_of_a_view_waits_for_hactld_and_needs_only_that_view(unserved):
    unserved.ask("/e7", NAMES[3])
    assert [unserved.round() for _ in range(3)] == [None] * 3
    unserved.views.serve()
    assert unserved.reply() == f"/e7/.snapshots/{NAMES[3]}"
    unserved.views.refresh().result()
    assert unserved.mounted() == {("e7", NAMES[3])}


def test_the_first_view_is_mounted_only_after_it_was_announced(server):
    seen = []

    def announce():
        seen.append((server.views.is_shown, server.mounted()))
        if len(seen) == 1:
            raise OSError("node watch is away")

    server.views.announce = announce
    assert not server.views.is_shown
    for name in NAMES[:2]:
        server.ask("/e7", name)
        assert server.reply() == f"/e7/.snapshots/{name}"
    assert seen == [(True, set())] * 2 and server.views.is_shown


def test_a_start_mounts_a_shelf_only_when_a_client_enters_its_export(server):
    assert not server.shelves and server.views.prepare("/") is None
    server.views.prepare("/e7").result()
    assert list(server.shelves) == [f"{server.run}/e7/.snapshots"] and server.views.prepare("/e7") is None
    for _ in range(10):
        server.views.refresh().result()
    assert len(server.shelves) == 300 and not server.mounted()


def test_a_shelf_is_complete_before_a_client_enters_it_and_follows_the_snapshots(server):
    server.ask("/e7")
    assert server.reply() == "/e7/.snapshots" and server.mounted() == {("e7", name) for name in NAMES}
    server.listed = (*NAMES, "20270101T000000Z")
    server.views.refresh().result()
    assert server.mounted() == {("e7", name) for name in server.listed} and "nfsd.export" not in server.flushed
    server.listed = NAMES[1:]
    server.views.refresh().result()
    assert server.mounted() == {("e7", name) for name in NAMES[1:]} and "nfsd.export" in server.flushed


@pytest.mark.parametrize(("owner", "name"), [("/e7", "20200101T000000Z"), ("/gone", NAMES[0]), ("/gone", "")])
def test_the_handle_of_a_removed_snapshot_or_export_is_refused(server, owner, name):
    server.ask(owner, name)
    assert server.reply() == "" and not server.mounted()


def test_a_passing_error_makes_no_handle_stale(server):
    server.failure = OSError(24, "Too many open files")
    server.ask("/e7", NAMES[0])
    assert server.reply() == f"/e7/.snapshots/{NAMES[0]}" and server.failure is None


def test_a_request_is_refused_if_hactld_never_answers(unserved, monkeypatch):
    monkeypatch.setattr(_kernel, "_VIEW_WITHIN_S", 0.05)
    unserved.ask("/e7", NAMES[0])
    assert unserved.reply() == ""


def test_idle_views_are_unmounted_and_a_view_in_use_stays(server, monkeypatch):
    monkeypatch.setattr(_views, "IDLE_S", 0)
    server.ask("/e7")
    server.reply()
    server.views.refresh().result()
    assert len(server.mounted()) == len(NAMES)
    server.ask("/e7", NAMES[0])
    server.reply()
    server.views.refresh().result()
    assert server.mounted() == {("e7", NAMES[0])}
    server.ask("/e7")
    assert server.reply() == "/e7/.snapshots" and len(server.mounted()) == len(NAMES)


def test_closing_a_barrier_does_not_refuse_a_request_that_waits_for_its_view(server, monkeypatch):
    monkeypatch.setattr(_views, "IDLE_S", 0)
    server.ask("/e7", NAMES[0])
    server.reply()
    server.views.refresh().result()
    server.ask("/e7", NAMES[0])
    assert server.round() is None and server.recorder.close_barrier(CLIENT)
    assert server.reply() == f"/e7/.snapshots/{NAMES[0]}"


NESTING = ["/top *", *(f"/top/{number} 10.0.0.{number}" for number in range(100))]


def nested(server):
    return server.shelves[f"{server.run}/top/.snapshots"].nested


def test_a_listing_mounts_no_nested_export_and_the_handle_of_a_view_mounts_only_its_own(server):
    served, view = server.open(NESTING), SnapshotView("/top", NAMES[0], "/top")
    server.views.serve()
    server.ask("/top")
    assert server.reply() == "/top/.snapshots" and len(server.mounted()) == len(NAMES)
    assert not nested(server) and not served.is_complete(view)
    server.ask("/top", NAMES[0])
    server.reply()
    assert nested(server) == {NAMES[0]: 100} and served.is_complete(view) and "nfsd.export" in server.flushed
    server.open(NESTING, running=True)
    assert not server.mounted() and not served.is_complete(view)


def test_the_handle_of_a_view_that_no_client_has_entered_mounts_no_nested_export(server):
    server.open(NESTING)
    server.views.serve()
    server.entered.clear()
    server.ask("/top", NAMES[0])
    assert server.reply() == f"/top/.snapshots/{NAMES[0]}" and not nested(server) and not server.entered
    server.views.complete_for(SnapshotView("/top", NAMES[0], "/top/file")).result()
    assert nested(server) == {NAMES[0]: 100} and server.entered == {NAMES[0]}
    server.ask("/top/7", NAMES[1])
    assert server.reply() and NAMES[1] in server.entered, "that export can get nested ones later"
    server.views._nfs3 = True
    server.ask("/top", NAMES[2])
    assert server.reply() and NAMES[2] in nested(server)


def test_the_requests_before_a_client_enters_a_view_complete_it(server, monkeypatch):
    """nfsd would make the client wait for 5 s if it entered an incomplete view."""

    def request():
        server.ask("/top", NAMES[0])
        assert server.reply() == f"/top/.snapshots/{NAMES[0]}"
        return bool(nested(server))

    server.open(NESTING)
    server.views.serve()
    server.entered.clear()
    monkeypatch.setattr(_kernel, "_ASK_AGAIN_S", 60)
    monkeypatch.setattr(_views, "_ENTERING_S", 0)
    assert not any(request() for _ in range(5))
    monkeypatch.setattr(_views, "_ENTERING_S", 60)
    assert [request(), request()] == [False, True]


def test_a_client_that_enters_every_snapshot_causes_a_limited_number_of_mounts(server):
    served = server.open(NESTING)
    server.views.serve()
    for name in NAMES:
        server.ask("/top", name)
        assert server.reply() == f"/top/.snapshots/{name}"
        assert name in nested(server) and sum(nested(server).values()) <= _views.NESTED_MAX
        assert {each for each in NAMES if served.is_complete(SnapshotView("/top", each, "/top"))} == set(nested(server))


def test_a_request_that_goes_through_the_shelf_into_a_view_completes_it(server):
    server.open(NESTING)
    server.views.serve()
    export, file = (SnapshotView("/top", NAMES[0], node) for node in ("/top/7", "/top/file"))
    assert server.views.complete_for(SnapshotView("/top", NAMES[0], "/top")) is None
    server.views.complete_for(export).result()
    assert nested(server) == {NAMES[0]: 100} and server.views.complete_for(export) is None
    assert server.views.complete_for(file), "a negative reply would hide a file that exists"
