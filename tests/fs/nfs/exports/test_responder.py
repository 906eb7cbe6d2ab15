"""The responder with fake channels, and with a name service that the test controls."""

import os
import queue
import socket
import time
from collections.abc import Iterator
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from fs import peers
from fs.kernel import words
from fs.kernel.threads._background import BackgroundThread
from fs.names import _lookups, cache
from fs.names._resolver import Resolver
from fs.names.subjects import LookupResult
from fs.nfs.exports import _exportd, channel
from fs.nfs.exports._exportd import ExportResponder, Located
from fs.rules.syntax import table_of

WITHIN_S = 60
DOWN = socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")


class Server:
    """A lookup hangs until the test puts its result into `results`."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.results: dict[str, queue.Queue] = {}
        self.flushes: queue.Queue = queue.Queue()
        self.background = BackgroundThread("v1")
        self.ends = {name: socket.socketpair(type=socket.SOCK_SEQPACKET) for name in channel.CACHES}
        fake_os = SimpleNamespace(**{**vars(os), "open": self._open})
        monkeypatch.setattr(_exportd, "os", fake_os)
        monkeypatch.setattr(_exportd, "flush", lambda *caches: self.flushes.put(caches))
        monkeypatch.setattr(_lookups, "look_up", self._look_up)
        monkeypatch.setattr(cache, "WAIT_S", 10 * WITHIN_S)

    def _open(self, path: str, flags: int) -> int:
        return os.dup(self.ends[path.split("/")[-2]][1].fileno()) if path.endswith("channel") else os.open("/", flags)

    def _look_up(self, subject: str) -> LookupResult:
        result = self.results.setdefault(subject, queue.Queue()).get()
        if isinstance(result, Exception):
            raise result
        return LookupResult(result)

    def start(self, *entries: str, facts: dict[str, tuple[str, ...]] | None = None) -> None:
        tree = Mock(
            build=lambda table, **_: channel.ServedExports(table=table, nodes={f"/t{n}": n for n in table.nodes})
        )
        names = Resolver("v1", self.background)
        names.recall(facts or {})
        self.exports = ExportResponder("v1", self.background, table_of((), entries), tree, names)
        self.exports.start((), running=False)

    def resolve(self, subject: str, result: tuple[str, ...] | Exception) -> None:
        self.results.setdefault(subject, queue.Queue()).put(result)

    def ask(self, address: str) -> None:
        self.ends["auth.unix.ip"][0].send(f"nfsd {address}\n".encode())

    def reply(self) -> tuple[str, bool, float]:
        """The address, whether it is admitted, and for how long."""
        end = self.ends["auth.unix.ip"][0]
        end.settimeout(WITHIN_S)
        _, address, expiry, *domain = words.split(end.recv(8192))
        return address, bool(domain), int(expiry) - time.time()


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[Server]:
    made = Server(monkeypatch)
    yield made
    made.exports.close()
    made.background.close()


def test_a_lookup_that_hangs_delays_only_the_client_that_needs_it(server: Server) -> None:
    server.start("/a hangs.example *.example 10.0.0.0/24")
    server.ask("10.9.0.1")
    server.ask("10.0.0.1")
    assert server.reply()[:2] == ("10.0.0.1", True)
    server.resolve("* 10.9.0.1", ("one.example",))
    assert server.reply()[:2] == ("10.9.0.1", True)


def test_a_client_that_a_hanging_lookup_kept_out_is_admitted_when_it_ends(server: Server, monkeypatch) -> None:
    monkeypatch.setattr(cache, "WAIT_S", 0.01)
    server.start("/a *.example")
    server.ask("10.9.0.1")
    _, admitted, valid_s = server.reply()
    assert not admitted and valid_s <= cache.UNKNOWN_VALID_S
    monkeypatch.setattr(cache, "WAIT_S", 10 * WITHIN_S)
    server.resolve("* 10.9.0.1", ("one.example",))
    server.ask("10.9.0.1")
    assert server.reply()[:2] == ("10.9.0.1", True)


def test_a_host_rule_that_a_hanging_lookup_left_out_applies_when_it_ends(server: Server, monkeypatch) -> None:
    monkeypatch.setattr(cache, "WAIT_S", 0.01)
    server.start("/a 10.9.0.0/24(rw) host.example(ro)")
    assert server.exports.locate("/a", "10.9.0.1").result(WITHIN_S).access.client == "10.9.0.0/24"
    server.resolve("host.example", ("10.9.0.1",))
    assert server.flushes.get(timeout=WITHIN_S)
    assert server.exports.locate("/a", "10.9.0.1").result(WITHIN_S).access.client == "host.example"


def test_the_next_server_admits_known_clients_without_a_name_server(server: Server) -> None:
    known = {"host.example": ("10.9.0.1",), "* 10.9.0.2": ("two.example",), "@staff 10.9.0.3": ("three",)}
    server.start("/a host.example *.example @staff", facts=peers.decode(peers.encode(peers.Seen(names=known))).names)
    for address in ("10.9.0.1", "10.9.0.2", "10.9.0.3"):
        server.ask(address)
        assert server.reply()[:2] == (address, True)


@pytest.mark.parametrize(("result", "admitted"), [(DOWN, True), ((), False)], ids=["failure", "no such name"])
def test_only_a_definite_answer_takes_access_away(server: Server, result, admitted: bool) -> None:
    server.start("/a host.example", facts={"host.example": ("10.9.0.1",)})
    server.ask("10.9.0.1")
    assert server.reply()[:2] == ("10.9.0.1", True)
    server.ask("10.9.0.2")  # It is denied once the lookup has ended.
    server.resolve("host.example", result)
    assert server.reply()[:2] == ("10.9.0.2", False)
    assert (server.exports.admits("10.9.0.1"), server.flushes.empty()) == (admitted, admitted)


def test_a_name_that_has_gone_is_noticed_without_a_request(server: Server, monkeypatch) -> None:
    monkeypatch.setattr(cache, "REFRESH_S", 0.01)
    server.start("/a *.example")
    server.ask("10.9.0.1")
    for result in (("one.example",), ()):
        server.resolve("* 10.9.0.1", result)
    _, admitted, valid_s = server.reply()
    assert admitted and valid_s > 1e6  # The entry outlasts any restart of hactld.
    assert server.flushes.get(timeout=WITHIN_S) and not server.exports.admits("10.9.0.1")


def test_a_change_has_flushed_the_old_replies_when_it_returns(server: Server) -> None:
    server.start("/a 10.0.0.1")
    server.exports.change(table_of((), ["/a 10.0.0.2"]))
    assert server.flushes.get_nowait()[0] == channel.CACHES
    assert (server.exports.admits("10.0.0.1"), server.exports.admits("10.0.0.2")) == (False, True)


def test_a_mount_request_gets_the_innermost_export_unless_that_one_inherits(server: Server) -> None:
    server.start("/a 10.0.0.0/24", "/a/b 10.0.0.1(rw)", "/a/i 10.0.0.1(rw,inherit)")

    def locate(path: str, address: str) -> Located | None:
        return server.exports.locate(path, address).result(WITHIN_S)

    inner, outer = locate("/a/b/c", "10.0.0.1"), locate("/a/i/", "10.0.0.2")
    assert inner and (*inner[:4], inner.access.client) == ("client@10.0.0.1", "/a/b", "/t/a/b", ("c",), "10.0.0.1")
    assert outer and (outer.path, outer.below, outer.access.client) == ("/t/a", ("i", "."), "10.0.0.0/24")
    assert locate("/a/b", "10.0.0.2") is locate("/a/b/c", "10.0.0.2") is None
    assert locate("/a/..", "10.0.0.1") is locate("/ab", "10.0.0.1") is locate("/a", "10.9.0.1") is None
