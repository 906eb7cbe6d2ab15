import json
import socket
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from fs import peers
from fs.address._peer_file import PeerFile
from fs.kernel.record import NO_ROOM
from fs.peers import NfsClient, Seen, TcpPeer

PORTS = st.integers(0, 65535)
COUNTS = st.integers(0, 10**6)
ONE = frozenset({TcpPeer("10.77.1.21", 840)})
HEAD = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n"
LINE = "   0: 32014D0A:0801 15014D0A:0348 {state} 00000000:00000000 00:00000000 00000000     0        0 1\n"


def test_established_peer_is_found() -> None:
    assert peers.connected(HEAD + LINE.format(state="01")) == {TcpPeer("10.77.1.21", 840)}


def test_of_two_addresses_the_clients_of_one_are_told_apart() -> None:
    table = HEAD + LINE.format(state="01") + LINE.format(state="01").replace("32014D0A", "34014D0A").replace("15", "16")
    assert peers.connected(table, ["10.77.1.52"]) == {TcpPeer("10.77.1.22", 840)}
    assert len(peers.connected(table)) == 2


@pytest.mark.parametrize("state", ["0A", "06", "08"])
def test_connection_that_is_not_established_is_no_peer(state: str) -> None:
    assert peers.connected(HEAD + LINE.format(state=state)) == frozenset()


def test_peer_of_another_service_is_found_with_its_port() -> None:
    line = LINE.format(state="01").replace(":0801", ":1538")
    assert peers.connected(HEAD + line) == {TcpPeer("10.77.1.21", 840, served=5432)}


def test_connection_of_this_host_to_itself_is_no_peer() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()):
        assert not any("127.0.0.1" in peer for peer in peers.connected(Path("/proc/self/net/tcp").read_text()))


def test_mapped_ipv4_peer_of_the_ipv6_table_is_an_ipv4_peer() -> None:
    line = "   0: 0000000000000000FFFF000032014D0A:0801 0000000000000000FFFF000015014D0A:0348 01 0 0\n"
    assert peers.connected(HEAD + line) == {TcpPeer("10.77.1.21", 840)}


@settings(deadline=None)
@given(
    st.frozensets(st.builds(TcpPeer, st.ip_addresses().map(str), PORTS, PORTS | st.just(peers.NFS_PORT))),
    st.dictionaries(st.binary(), st.builds(NfsClient, st.ip_addresses().map(str), COUNTS, COUNTS)),
)
def test_what_is_written_is_read_back(some: frozenset[TcpPeer], clients: dict[bytes, NfsClient]) -> None:
    assert peers.decode(peers.encode(Seen(some, clients))) == Seen(some, clients)


def test_what_an_older_hactl_wrote_can_be_read() -> None:
    assert peers.decode(b'{"version": 1, "peers": [["10.77.1.21", 840]]}') == Seen(ONE)


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"{",
        b"[]",
        b"{}",
        b'{"version": 2, "peers": []}',
        b'{"version": 1, "peers": [["x", 1]]}',
        b"\xff",
        b'{"version": 1, "peers": [["10.0.0.1", 65536]]}',
        b'{"version": 1, "peers": [], "clients": [["a", "10.0.0.1", -1, 0]]}',
        b'{"version": 1, "peers": [], "clients": [["a"]]}',
        b"[" * 100_000,
    ],
)
def test_a_corrupt_file_names_nobody(data: bytes) -> None:
    assert peers.decode(data) == Seen()


class Stored:
    def __init__(self) -> None:
        self.written: list[bytes] = []

    def read(self) -> bytes:
        if not self.written:
            raise OSError("nothing was ever written")
        return self.written[-1]

    def write(self, content: bytes) -> None:
        self.written.append(content)


def test_only_changes_are_written(monkeypatch) -> None:
    some, stored = Seen(ONE), Stored()
    monkeypatch.setattr("fs.address._peer_file.Record", lambda room: stored)
    file = PeerFile(NO_ROOM)
    assert file.load() == Seen()
    for each in (file, file, PeerFile(NO_ROOM)):
        each.save(some)
        assert PeerFile(NO_ROOM).load() == some
    assert len(stored.written) == 1


def test_flood_of_peers_is_cut() -> None:
    many = frozenset(TcpPeer(f"10.0.{n >> 8}.{n & 255}", 1) for n in range(peers.PEERS_MAX + 10))
    assert len(json.loads(peers.encode(Seen(many)))["peers"]) == peers.PEERS_MAX


def test_a_write_for_each_file_that_a_client_opens_is_too_much() -> None:
    def seen(opens: int, locks: int) -> Seen:
        return Seen(ONE, {b"a": NfsClient("10.77.1.21", opens, locks)})

    assert seen(100, 0).like(seen(101, 0))
    assert not seen(100, 0).like(seen(200, 0))
    assert not seen(100, 0).like(seen(100, 1))


def test_of_too_many_clients_those_with_the_most_locks_are_recorded() -> None:
    many = {b"%0900d" % number: NfsClient("10.77.1.21", 1, number) for number in range(1000)}
    found = peers.decode(peers.encode(Seen(ONE, many))).clients
    assert 100 < len(found) < 1000
    assert min(client.locks for client in found.values()) == 1000 - len(found)


def test_hosts_are_woken_in_waves_and_those_with_locks_first() -> None:
    ends = [peers.TcpPeer(f"10.0.{host // 200}.{host % 200}", port) for host in range(2000) for port in (700, 701)]
    clients = {b"a": peers.NfsClient("10.0.9.99", 1, 1), b"b": peers.NfsClient("10.0.9.98", 5, 0)}
    found = list(peers.waves(ends, clients))
    assert sorted(end for _, wave in found for end in wave) == sorted(ends)
    assert {len(wave) for _, wave in found} == {2 * peers.WAVE_HOSTS}
    assert found[0][0] == 0 and {"10.0.9.99", "10.0.9.98"} <= {end.host for end in found[0][1]}
    assert found[-1][0] < peers.WAVES_WITHIN_MS
    assert [at_ms for at_ms, _ in peers.waves(ends[:80], {})] == [0, peers.WAVE_MS, 2 * peers.WAVE_MS]


def test_the_first_wave_has_the_clients_that_grace_awaits_although_dormant_ones_have_more_open_files() -> None:
    dormant = {b"idle%d" % host: peers.NfsClient(f"10.0.0.{host}", 2, 0) for host in range(1, 21)}
    awake = {b"busy": peers.NfsClient("10.0.0.99", 0, 0), b"beside an idle one": peers.NfsClient("10.0.0.7", 0, 0)}
    ends = {peers.TcpPeer(client.address, 700) for client in (dormant | awake).values()}
    (at_ms, first), *later = peers.waves(ends, dormant | awake, dormant)
    assert (at_ms, {end.host for end in first}) == (0, {"10.0.0.7", "10.0.0.99"})
    assert sorted(end for _, wave in later for end in wave) == sorted(ends - first)
