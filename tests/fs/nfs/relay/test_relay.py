"""The relay between a scripted client and a scripted nfsd, with real sockets and files in a network namespace.

The requests have the form that Linux sends. tests/lab/test_returning_clients.py has the real client and server.
"""

import multiprocessing
import os
import socket
import struct
import subprocess
import time
from concurrent.futures import ProcessPoolExecutor
from dataclasses import replace
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from fs.kernel._mode_loans import NOTE, lent, take_back
from fs.nfs.load.requests import ClientConnection, stalled, unreached
from fs.nfs.relay import _connection, calls, repeats
from fs.nfs.relay._relay import RelayedVolume
from fs.nfs.relay._routing import keep_replies_local
from fs.nfs.relay.calls import Entry, ExclusiveCreation, Reclaim, ReclaimComplete
from fs.nfs.relay.echoes import Echoes
from fs.nfs.relay.hosts import HOSTS_MAX, QUIET_S, RETURNING, RelayedHosts, Returning, key_of
from fs.nfs.relay.repeats import Doubt, EntryTimes
from fs.nfs.v3.wire.rpc import numbers, opaque
from fs.peers import NfsClient, Seen, decode, encode
from fs.shared import _libc

ROOT = b"\1\0\1\0" + bytes(4)
SLOT = b"session-id-of-16" + numbers(7, 3)
BADSESSION, WITH_MODE, WITHOUT_MODE = 10052, 0x0030A23A, 0x0030A238
RECLAIM_COMPLETE = numbers(58, 0)


def framed(message):
    return numbers(0x80000000 | len(message)) + message


def compound(xid, *operations, uid=2001):
    credential = numbers(1) + opaque(numbers(0) + opaque(b"c1") + numbers(uid, 2001, 0))
    head = numbers(xid, 0, 2, 100003, 4, 1) + credential + numbers(0, 0) + opaque(b"") + numbers(2, len(operations) + 1)
    return framed(head + numbers(53) + SLOT + numbers(5, 1) + b"".join(operations))


def reply(xid, status):
    return framed(numbers(xid, 1, 0, 0, 0, 0, status) + opaque(b"") + numbers(1, 53, status))


def putfh(handle):
    return numbers(22) + opaque(handle)


def remove(name, xid=1):
    return compound(xid, putfh(ROOT), numbers(28) + opaque(name))


def rename(old, new, xid=1):
    return compound(xid, putfh(ROOT), numbers(32), putfh(ROOT), numbers(29) + opaque(old) + opaque(new))


def opening(handle, how, access=2, mask=WITH_MODE, xid=1):
    operation = numbers(18, 0, access, 0) + bytes(8) + opaque(b"open id:" + bytes(16)) + how
    return compound(xid, putfh(handle), operation, numbers(10), numbers(9, 2, 0x0010011A, mask))


def reclaim(handle, **options):
    return opening(handle, numbers(0, 1, 0), **options)


def mkdir(name, uid=2001):
    return compound(1, putfh(ROOT), numbers(6, 2) + opaque(name), uid=uid)


def create(name, verifier):
    attributes = numbers(2, 0, 2) + opaque(numbers(0o644))
    return opening(ROOT, numbers(1, 3) + verifier + attributes + numbers(0) + opaque(name))


def test_the_requests_are_recognized():
    assert calls.parse(remove(b"x"))[:2] == (Entry(ROOT, b"x"), None)
    assert calls.parse(rename(b"x", b"y"))[:2] == (Entry(ROOT, b"x"), Entry(ROOT, b"y"))
    assert calls.parse(create(b"x", b"verifier")) == ExclusiveCreation(Entry(ROOT, b"x"), b"verifier")
    assert calls.parse(reclaim(ROOT, access=3)) == Reclaim(ROOT, 0o600, reclaim(ROOT, access=3, mask=WITHOUT_MODE))
    assert isinstance(calls.parse(compound(1, RECLAIM_COMPLETE)), ReclaimComplete)


@pytest.mark.parametrize(
    "call",
    [compound(1), opening(ROOT, numbers(0, 4)), compound(1, numbers(58, 1)), *map(remove, (b"..", b"a/b", b"", b"\0"))],
)
def test_other_requests_are_left_to_nfsd(call):
    assert calls.parse(call) is None


@given(st.sampled_from([rename(b"x", b"y"), reclaim(ROOT), create(b"x", bytes(8))]), st.integers(28, 300), st.binary())
def test_a_damaged_request_raises_nothing_and_keeps_its_length(call, at, damage):
    damaged = framed(call[4:at] + damage + call[at + len(damage) :])
    request = calls.parse(damaged)
    assert not isinstance(request, Reclaim) or len(request.without_mode) == len(damaged)


def test_a_refusal_answers_on_the_old_session_and_says_that_the_server_has_restarted():
    results = numbers(53, 0) + SLOT + numbers(5, 5, 0x100) + numbers(22, 0, 32, 0, 22, 0, 29, 2)
    assert calls.parse(rename(b"x", b"y", xid=9)).refusal == framed(numbers(9, 1, 0, 0, 0, 0, 2, 0, 5) + results)


class Directory(dict):
    def find(self, entry):
        return self.get(entry.name)

    def now_ns(self):
        return 200


def file(ctime=10, directory_ctime=10, inode=1, mtime=0, atime=0, uid=2001):
    return EntryTimes(inode, ctime, mtime, atime, directory_ctime, uid)


VERIFIER = struct.pack("=II", 0x80000005, 6)
CREATED = file(mtime=5 * 10**9, atime=6 * 10**9)


@pytest.mark.parametrize(
    ("names", "stalled_ns", "others", "expected"),
    [
        pytest.param({b"x": file()}, None, [], True, id="untouched"),
        pytest.param({}, None, [], False, id="gone"),
        pytest.param({b"x": file(150, 150)}, None, [], False, id="created here"),
        pytest.param({b"x": file(150, 10)}, None, [], True, id="only written here"),
        pytest.param({b"x": file(10, 150)}, None, [], True, id="a neighbour was created"),
        pytest.param({b"x": file(900, 900)}, None, [], True, id="the previous clock is ahead"),
        pytest.param({b"x": file(60, 60)}, 50, [], False, id="created while the client was cut off"),
        pytest.param({b"x": file(40, 60)}, 50, [], True, id="created before it was cut off"),
        pytest.param({b"x": CREATED}, None, [create(b"x", VERIFIER)], False, id="created by a doubtful open"),
        pytest.param({b"x": file()}, None, [create(b"x", VERIFIER)], True, id="a doubtful open has failed"),
        pytest.param({b"x": file()}, None, [rename(b"y", b"x")], False, id="replaced by a doubtful rename"),
        pytest.param({b"x": file(), b"y": file(inode=2)}, None, [rename(b"y", b"x")], True, id="not replaced yet"),
        pytest.param({b"x": file(uid=2002)}, None, [mkdir(b"x", 2002)], False, id="made by another user"),
        pytest.param({b"x": file()}, 50, [mkdir(b"x", 2002)], True, id="another user's mkdir has failed"),
        pytest.param({b"x": file()}, 50, [mkdir(b"x")], False, id="made by the same user in the last moment"),
        pytest.param({b"x": file()}, 10**9, [mkdir(b"x"), mkdir(b"y")], True, id="the same user's mkdir has failed"),
    ],
)
@pytest.mark.parametrize("call", [remove(b"x"), rename(b"x", b"z")], ids=["remove", "rename"])
def test_a_removal_is_repeated_only_if_its_file_is_still_there(call, names, stalled_ns, others, expected):
    doubt, others = Doubt(100, stalled_ns), map(calls.parse, others)
    assert repeats.may_repeat(calls.parse(call), doubt, others, Directory(names)) is expected


def returning(*addresses, version=4, stalled=None, any_port=False):
    named = {f"Linux NFSv4.2 {number}".encode(): NfsClient(host, number, 0) for number, host in enumerate(addresses)}
    return Returning(version, any_port, named, stalled or {})


def test_a_dormant_client_is_relayed_only_if_its_replies_were_stalled():
    known = returning("10.0.0.1", "10.0.0.2", "10.0.0.3", stalled={"10.0.0.2": 5.0})
    hosts = RelayedHosts(Returning.decode(known.encode()), awake=list(known.clients)[2:])
    assert [key_of(f"10.0.0.{number}") in hosts for number in (1, 2, 3)] == [False, True, True]
    assert hosts.heard_ms(key_of("10.0.0.2")) == 5000


def test_a_host_is_released_when_all_its_clients_are_done_or_none_reclaims_any_more():
    known = returning("10.0.0.1", "10.0.0.1", "10.0.0.2")
    hosts, key = RelayedHosts(known, known.clients), key_of("10.0.0.1")
    assert [hosts.request(key, 0, completes=True) for _ in range(3)] == [False, True, False]
    steps = ((100, False), (99 + QUIET_S, True), (100 + QUIET_S, False), (99 + 2 * QUIET_S, False))
    assert [hosts.request(key + 1, now_s, reclaims=reclaims) for now_s, reclaims in steps] == [False] * 3 + [True]


def segment(echoed=None, port=700, flags=0x10):
    options = b"" if echoed is None else b"\1\1\x08\x0a" + numbers(1, echoed)
    return struct.pack("!HH8xBB6x", port, 2049, 5 + len(options) // 4 << 4, flags) + options


def test_a_host_shows_when_it_last_heard_from_the_previous_server():
    """That server has been up for more than 49 days, and its wall clock is 5 s ahead."""
    now_ms, clock_ms = 1_800_000_000_000, 1_800_000_000_000 - 2**32 - 1000
    echoes = Echoes(clock_ms, now_ms)
    for each in (segment(6000), segment(5000, 701), segment(flags=0x02), segment(9000), b"short"):
        echoes.see(1, each)
    echoes.see(2, segment())
    assert (echoes.heard_ms(1, 0), echoes.heard_ms(2, 20)) == (now_ms + 5002, None)
    assert (echoes.heard_ms(3, 1), echoes.heard_ms(3, 20)) == (None, now_ms + 2002)
    assert [echoes.heard_ms(key, 20, 7) for key in (1, 2, 3)] == [now_ms + 5002, 7, 7]


def connection(host, silent_s, retransmits=False):
    return ClientConnection(host=host, silent_s=silent_s, withheld=False, retransmits=retransmits)


def test_a_move_waits_for_a_cut_off_host_until_it_has_connected_again():
    cut, dead, idle = connection("a", 3, True), connection("b", 60, True), connection("c", 5)
    assert stalled([cut, dead, idle, connection("a", 2.5)]) == {"a": 3, "b": 60}
    assert unreached([cut, dead, idle], ()) == unreached([idle], {"a"}) == {"a"}
    assert not unreached([cut, connection("a", 0.1)], {"a"})


def test_an_overdue_reply_delays_a_move_only_if_it_has_been_so_from_the_start():
    late = [replace(connection(host, 0.1), overdue=True) for host in "ab"]
    assert (unreached(late, None), unreached(late, {"a"})) == ({"a", "b"}, {"a"})
    assert not unreached([replace(connection("dead", 60, True), overdue=True)], None)


def test_the_record_has_the_stalled_hosts_and_is_written_when_they_change():
    seen = Seen(stalled={"10.0.0.1": 5.0}, clock_ms=1000)
    assert decode(encode(seen)) == seen and seen.like(Seen(stalled={"10.0.0.1": 5.1}, clock_ms=1001))
    assert not seen.like(seen._replace(stalled={})) and not seen.like(seen._replace(clock_ms=1005))


class Scene:
    """Clients connect from their own addresses through a veth pair, because the loopback interface is never relayed."""

    def __init__(self, top, version):
        self.top, self.family = top, socket.AF_INET if version == 4 else socket.AF_INET6
        prefix, length = ("10.9.0.", "/16") if version == 4 else ("2001:db8::", "/64 nodad")
        self.floating, self.a, self.b, self.stranger = (f"{prefix}{number}" for number in (50, 1, 2, 3))
        self.version, self.warnings = version, []
        _libc.unshare(_libc.CLONE_NEWNET)
        self._outside = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        _libc.unshare(_libc.CLONE_NEWNET)
        self._inside = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        self._ip(f"link add service type veth peer lan netns /proc/{os.getpid()}/fd/{self._outside}", "link set lo up")
        self._ip("link set service up", f"address add {self.floating}{length} dev service")
        _libc.setns(self._outside, _libc.CLONE_NEWNET)
        hosts = self.a, self.b, self.stranger
        self._ip("link set lan up", *(f"address add {host}{length} dev lan" for host in hosts))
        _libc.setns(self._inside, _libc.CLONE_NEWNET)
        for _ in range(2):
            keep_replies_local(self.family)
        self.nfsd = socket.create_server(("", 2049), family=self.family, reuse_port=True, dualstack_ipv6=version == 6)
        self.nfsd.settimeout(30)
        self.relays = RelayedVolume(str(top), str(top), {b"1 \\x00000000": str(top)}.get, self.warnings.append)

    def _ip(self, *commands):
        subprocess.run(["ip", "-batch", "-"], input="\n".join(commands) + "\n", text=True, check=True)

    def start(self, *hosts, strangers=()):
        clock_ms = (time.time_ns() - time.monotonic_ns()) // 10**6
        known = returning(*hosts, version=self.version)._replace(clock_ms=clock_ms)
        (self.top / RETURNING).write_bytes(known.encode())
        while time.clock_gettime_ns(5) <= self.top.stat().st_ctime_ns:
            time.sleep(0.001)
        self.relays.start([*known.clients, *strangers])

    def connect(self, host, port=700):
        """Returns the client's end and nfsd's end."""
        _libc.setns(self._outside, _libc.CLONE_NEWNET)
        client = socket.create_connection((self.floating, 2049), 30, (host, port))
        _libc.setns(self._inside, _libc.CLONE_NEWNET)
        server, peer = self.nfsd.accept()
        server.settimeout(30)
        assert peer[0] == host and (peer[1] < 1024) == (port < 1024)
        return client, server

    def is_relayed(self, server):
        return server.getsockname()[0] != self.floating

    def handle(self, name):
        with _libc.Descriptor(os.open(self.top / name, os.O_PATH)) as opened:
            kind, handle = _libc.handle_of(opened)
        return b"\1\0\1" + bytes([kind]) + bytes(4) + handle


def receive(sock):
    head = sock.recv(4, socket.MSG_WAITALL)
    body = b""
    while len(body) < int.from_bytes(head) & 0x7FFFFFFF:
        body += sock.recv((int.from_bytes(head) & 0x7FFFFFFF) - len(body))
    return head + body


def exchange(ends, call, status):
    client, server = ends
    client.sendall(call)
    assert receive(server) == call
    server.sendall(reply(1, status))
    return receive(client)


def a_host_is_relayed_until_it_has_reclaimed(scene):
    scene.start(scene.a, *(f"10.1.{n >> 8}.{n & 255}" for n in range(HOSTS_MAX - 1)))
    assert not scene.is_relayed(scene.connect(scene.stranger)[1])
    client, server = ends = scene.connect(scene.a)
    assert scene.is_relayed(server)
    assert exchange(ends, compound(1, numbers(38) + bytes(1 << 17)), BADSESSION) == reply(1, BADSESSION)
    client.sendall(compound(2, RECLAIM_COMPLETE))
    for end in ends:
        with pytest.raises(ConnectionResetError):
            end.recv(1)
    assert not scene.is_relayed(scene.connect(scene.a, 701)[1])


def a_client_without_a_recorded_address_is_relayed_until_the_grace_period_ends(scene):
    scene.start(strangers=[b"Linux NFSv4.2 new"])
    client, _ = ends = scene.connect(scene.stranger)
    assert exchange(ends, remove(b"missing"), BADSESSION) == calls.parse(remove(b"missing")).refusal
    client.sendall(compound(2, RECLAIM_COMPLETE))
    with pytest.raises(ConnectionResetError):
        client.recv(1)
    assert not scene.is_relayed(scene.connect(scene.stranger, 701)[1])
    assert scene.is_relayed((late := scene.connect(scene.a))[1])
    scene.relays.end_grace()
    assert not scene.is_relayed(scene.connect(scene.b)[1])
    assert exchange(late, remove(b"missing"), BADSESSION) == calls.parse(remove(b"missing")).refusal


def a_running_request_is_answered_before_the_reset(scene):
    scene.start(scene.a)
    client, server = ends = scene.connect(scene.a)
    exchange(ends, compound(1), BADSESSION)
    client.sendall(compound(2) + compound(3, RECLAIM_COMPLETE))
    assert receive(server) == compound(2)
    server.sendall(reply(2, 0))
    assert receive(client) == reply(2, 0)


def the_owner_has_the_permission_only_while_nfsd_executes_the_reclaim(scene):
    (path := scene.top / "object").touch(0o444)
    scene.start(scene.a)
    client, server = ends = scene.connect(scene.a)
    client.sendall(reclaim(scene.handle("object")))
    assert receive(server) == reclaim(scene.handle("object"), mask=WITHOUT_MODE)
    assert path.stat().st_mode == 0o100644 and NOTE in os.listxattr(scene.top)
    server.sendall(reply(1, 0))
    assert receive(client) == reply(1, 0)
    assert path.stat().st_mode == 0o100444 and NOTE not in os.listxattr(scene.top)
    exchange(ends, reclaim(scene.handle("object"), access=1), 0)
    exchange(ends, reclaim(scene.handle("object")[:-1] + b"\xff"), 70)
    exchange(ends, opening(scene.handle("object"), numbers(0, 4)), 13)
    scene.relays.end_grace()
    exchange(ends, reclaim(scene.handle("object")), 10033)


def only_a_doubtful_removal_of_a_newer_or_missing_file_is_refused(scene):
    (scene.top / "old").touch()
    scene.start(scene.a)
    (scene.top / "new").touch()
    ends = scene.connect(scene.a)
    for name in (b"new", b"missing"):
        assert exchange(ends, remove(name), BADSESSION) == calls.parse(remove(name)).refusal
        assert exchange(ends, remove(name), 10013) == reply(1, 10013)
    assert exchange(ends, remove(b"old"), BADSESSION) == reply(1, BADSESSION)
    assert exchange(scene.connect(scene.a, 40000), remove(b"missing"), BADSESSION) == reply(1, BADSESSION)


def a_removal_waits_for_the_doubtful_requests_of_other_hosts(scene):
    _connection.OTHERS_S = 60
    (scene.top / "x").touch()
    scene.start(scene.a, scene.b)
    client, server = scene.connect(scene.a)
    client.sendall(remove(b"x"))
    receive(server)
    server.sendall(reply(1, BADSESSION))
    exchange(scene.connect(scene.b), rename(b"y", b"x"), BADSESSION)
    assert receive(client) == calls.parse(remove(b"x")).refusal


def a_file_that_the_previous_server_created_after_its_last_segment_is_spared(scene):
    def advance_clock():
        until_ns = time.time_ns() + 5 * 10**6
        while time.clock_gettime_ns(5) < until_ns:
            time.sleep(0.001)

    Path("/proc/sys/net/ipv4/tcp_timestamps").write_text("2")
    client, server = old = scene.connect(scene.a, 600)
    (scene.top / "known").touch()
    advance_clock()
    exchange(old, compound(1), 0)
    advance_clock()
    (scene.top / "unknown").touch()
    scene.start(scene.a)
    client.sendall(remove(b"unknown"))
    receive(server)
    ends = scene.connect(scene.a)
    assert exchange(ends, remove(b"unknown"), BADSESSION) == calls.parse(remove(b"unknown")).refusal
    assert exchange(ends, remove(b"known"), BADSESSION) == reply(1, BADSESSION)


def the_directory_of_a_doubtful_request_counts_a_change(scene):
    (directory := scene.top / "directory").mkdir(0o2755)
    scene.start(scene.a)
    ends, handle = scene.connect(scene.a), scene.handle("directory")
    unchecked = opening(handle, numbers(1, 0, 0, 0, 0) + opaque(b"x"))
    heads = numbers(6, 2), numbers(6, 3, 8, 1), numbers(6, 5) + opaque(b"target"), numbers(11), numbers(28)
    operations = [head + opaque(b"x") for head in heads]
    for call in (unchecked, *(compound(1, putfh(handle), operation) for operation in operations)):
        before = directory.stat()
        while time.clock_gettime_ns(5) <= before.st_ctime_ns:
            time.sleep(0.001)
        exchange(ends, call, 10013)
        assert directory.stat().st_ctime_ns == before.st_ctime_ns
        exchange(ends, call, BADSESSION)
        after = directory.stat()
        assert after.st_ctime_ns > before.st_ctime_ns
        assert (after.st_mode, after.st_mtime_ns) == (before.st_mode, before.st_mtime_ns)


def nfsd_gets_all_connections_when_the_relay_has_ended(scene):
    scene.start(scene.a)
    scene.relays.stop()
    assert not scene.is_relayed(scene.connect(scene.a)[1])


def a_loan_that_a_crash_has_left_is_taken_back_unless_the_mode_has_changed(scene):
    root = os.open(scene.top, os.O_RDONLY)
    for name, later, expected in (("left", 0o2644, 0o2444), ("changed", 0o600, 0o600)):
        (path := scene.top / name).touch()
        path.chmod(0o2444)
        with lent(root, os.open(path, os.O_PATH), 0o200):
            note = os.getxattr(root, NOTE)
        os.setxattr(root, NOTE, note)
        path.chmod(later)
        scene.relays.take_back_loan()
        assert path.stat().st_mode == 0o100000 | expected
    os.setxattr(root, NOTE, note)
    path.unlink()
    take_back(root)
    assert NOTE not in os.listxattr(root)


def _play(story, top, version):
    story(scene := Scene(top, version))
    assert not scene.warnings


@pytest.mark.skipif(os.geteuid() != 0, reason="a network namespace needs root")
@pytest.mark.parametrize(
    ("story", "version"),
    [
        (a_host_is_relayed_until_it_has_reclaimed, 4),
        (a_client_without_a_recorded_address_is_relayed_until_the_grace_period_ends, 4),
        (a_host_is_relayed_until_it_has_reclaimed, 6),
        (a_running_request_is_answered_before_the_reset, 4),
        (the_owner_has_the_permission_only_while_nfsd_executes_the_reclaim, 4),
        (only_a_doubtful_removal_of_a_newer_or_missing_file_is_refused, 4),
        (a_removal_waits_for_the_doubtful_requests_of_other_hosts, 4),
        (a_file_that_the_previous_server_created_after_its_last_segment_is_spared, 4),
        (a_file_that_the_previous_server_created_after_its_last_segment_is_spared, 6),
        (the_directory_of_a_doubtful_request_counts_a_change, 4),
        (nfsd_gets_all_connections_when_the_relay_has_ended, 4),
        (a_loan_that_a_crash_has_left_is_taken_back_unless_the_mode_has_changed, 4),
    ],
)
def test_relay(tmp_path, story, version):
    with ProcessPoolExecutor(1, multiprocessing.get_context("forkserver")) as child:
        child.submit(_play, story, tmp_path, version).result()
