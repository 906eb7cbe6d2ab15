"""The port mapper and the status monitor, over sockets on the loopback interface and with a record in a file."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import json
import random
import socket
import struct
from concurrent.futures import Future
from types import SimpleNamespace

import pytest

from fs import peers
from fs.address._peer_file import PeerFile
from fs.kernel._record import Record
from fs.kernel.record import Room
from fs.nfs.exports._exportd import Located
from fs.nfs.v3 import _lockd, _monitor, _parser
from fs.nfs.v3._monitor import StatusMonitor
from fs.nfs.v3._monitor_record import MonitorRecord
from fs.nfs.v3._mountd import MountService
from fs.nfs.v3._statd_files import read_statd_directory
from fs.nfs.v3.lock_grace import RECLAIM_S, LockGrace
from fs.nfs.v3.monitored import HOSTS_MAX, Monitored, StatdReport
from fs.nfs.v3.wire import _transport, portmap, questions, rpc
from fs.nfs.v3.wire._mount import MountProtocol
from fs.nfs.v3.wire._nsm import NsmProtocol
from fs.nfs.v3.wire._transport import RpcServer, bind, start_task
from fs.nfs.v3.wire.portmap import MOUNT, NFS, NLM, NSM, PORTMAP, PortMapper
from fs.nfs.v3.wire.rpc import RpcCall, RpcCaller, RpcProgram, numbers, text
from fs.rules.access import Access, Credential
from fs.rules.syntax import table_of

KERNEL = RpcCaller("127.0.0.1", 700, "127.0.0.1", "tcp")
CLIENT = RpcCaller("192.0.2.7", 700, "192.0.2.50", "udp")
COOKIE = bytes(range(16))
HOST_STATE = 41


@pytest.fixture
def room(tmp_path, monkeypatch):
    monkeypatch.setattr(_lockd, "host_state", lambda: HOST_STATE)
    monkeypatch.setattr(_lockd, "END_GRACE", tmp_path / "nlm_end_grace")
    (tmp_path / "sda1").write_bytes(bytes(1920 << 10))
    return Room((str(tmp_path / "sda1"),), 0, 1920 << 10)


class SameProcess:
    """Carries a parser's questions without a socket. test_parsers.py has the real processes."""

    def __init__(self, answerers):
        self.answerers, self.told = answerers, set()

    async def ask(self, question):
        _, checked = questions.decode(questions.encode(0, question), self.answerers)
        return json.loads(json.dumps(await self.answerers[type(checked)](checked)))

    def tell(self, question):
        start_task(self.told, self.ask(question))


def monitor_on(room, reports=None):
    """Returns the monitor, with its parser as `nsm` and the parser's `server`."""
    monitor = StatusMonitor(MonitorRecord(room), (reports if reports is not None else []).append, print)
    monitor.nsm = NsmProtocol(SameProcess(monitor.answerers), monitor.state)
    monitor.server = monitor.nsm.server
    return monitor


def mon(host):
    return RpcCall(NSM, 1, 2, text(host) + text("n1") + numbers(NLM, 3, 16) + COOKIE)


def unmon(host):
    return RpcCall(NSM, 1, 3, text(host) + text("n1") + numbers(NLM, 3, 16))


async def ask(program, call, caller=KERNEL):
    """Returns the status of the reply and what follows it."""
    return (await rpc.answer(program, call.encode(9), caller))[20:]


async def until(condition):
    async with asyncio.timeout(60):
        while not condition():
            await asyncio.sleep(0.005)


@contextlib.asynccontextmanager
async def listening(server, address="127.0.0.1"):
    """Yields the TCP port and the UDP port."""
    sockets = bind([address], 0)
    await server.start(sockets)
    try:
        yield [each.getsockname()[1] for each in sockets]
    finally:
        for listener in server._listeners:
            listener.close()
        for connection in (*server.datagrams.values(), *server._remote):
            connection.transport.abort()
        await asyncio.sleep(0)  # asyncio closes the sockets in the next turn of its loop.


def test_a_port_is_awaited_while_the_previous_parser_has_it(monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as previous:
        port = previous.getsockname()[1]
        monkeypatch.setattr("time.sleep", lambda seconds: previous.close())
        tcp, udp = _parser._bind_when_free(["127.0.0.1"], port)
    with tcp, udp:
        assert tcp.getsockname() == udp.getsockname() == ("127.0.0.1", port)
        monkeypatch.setattr(_parser, "_PORT_FREE_WITHIN_S", 0)
        with pytest.raises(OSError, match="already in use"):
            _parser._bind_when_free(["127.0.0.1"], port)


def mount_service(tmp_path, *, insecure=False):
    def locate(path, address):
        access = Access.of("*", ("root_squash", *["insecure"] * insecure))
        future = Future()
        future.set_result(Located("d", path, path, (), access) if address == CLIENT.host else None)
        return future

    table = table_of((), ["/srv -pseudo,fsid=0 *", "/srv/a -dir=/a,snapshots=/srv/old 192.0.2.0/24"])
    responder = SimpleNamespace(locate=locate, table=table)
    return MountProtocol(SameProcess(MountService("v1", responder, None, tmp_path).answerers))


@pytest.mark.parametrize(
    ("call", "caller", "expected"),
    [
        (RpcCall(PORTMAP, 2, 3, numbers(NLM, 4, 17, 0)), CLIENT, numbers(0, 4045)),
        (RpcCall(PORTMAP, 2, 3, numbers(NFS, 3, 6, 0)), CLIENT, numbers(0, 2049)),
        (RpcCall(PORTMAP, 2, 3, numbers(NFS, 3, 17, 0)), CLIENT, numbers(0, 0)),
        (RpcCall(PORTMAP, 3, 3, numbers(MOUNT, 3) + text("")), CLIENT, numbers(0) + text("192.0.2.50.78.80")),
        (
            RpcCall(PORTMAP, 4, 3, numbers(NFS, 3) + text("tcp6")),
            CLIENT._replace(own="2001:db8::50"),
            numbers(0) + text("2001:db8::50.8.1"),
        ),
        (
            RpcCall(PORTMAP, 4, 11, numbers(MOUNT, 3) + text("udp6") + text("") + text("")),
            CLIENT._replace(own="2001:db8::50"),
            numbers(0, 1)
            + (text("2001:db8::50.78.80") + text("tcp6") + numbers(3) + text("inet6") + text("tcp") + numbers(1))
            + (text("2001:db8::50.78.80") + text("udp6") + numbers(1) + text("inet6") + text("udp") + numbers(0)),
        ),
        (RpcCall(PORTMAP, 4, 11, numbers(NFS, 2) + text("tcp") + text("") + text("")), CLIENT, numbers(0, 0)),
        (RpcCall(PORTMAP, 2, 1, numbers(NLM, 4, 6, 9)), KERNEL, numbers(0, 1)),
        (RpcCall(PORTMAP, 2, 1, numbers(NLM, 4, 6, 9)), CLIENT, numbers(0, 0)),
        (RpcCall(PORTMAP, 2, 5), CLIENT, numbers(rpc.PROCEDURE_UNAVAILABLE)),
        (RpcCall(PORTMAP, 2, 3), CLIENT, numbers(rpc.GARBAGE_ARGUMENTS)),
        (RpcCall(PORTMAP, 7, 0), CLIENT, numbers(rpc.VERSION_MISMATCH, 2, 4)),
        (RpcCall(NFS, 3, 0), CLIENT, numbers(rpc.PROGRAM_UNAVAILABLE)),
    ],
)
def test_the_port_mapper_answers_from_its_fixed_table(call, caller, expected):
    assert asyncio.run(ask(PortMapper(("3", "4.2"), print).program, call, caller)) == expected


def test_mount_lists_the_exports_and_refuses_strangers_and_unprivileged_ports(tmp_path, monkeypatch):
    monkeypatch.setattr("fs.nfs.v3._mountd.look_up", lambda *_: b"handle")
    program, mount = mount_service(tmp_path).program, RpcCall(MOUNT, 3, 1, text("/srv/a"))
    granted, unprivileged = numbers(0, 0) + rpc.opaque(b"handle") + numbers(1, 1), CLIENT._replace(port=4000)
    assert asyncio.run(ask(program, mount, CLIENT)) == granted
    assert asyncio.run(ask(program, mount, CLIENT._replace(host="192.0.2.8"))) == numbers(0, 13)
    assert asyncio.run(ask(program, mount, unprivileged)) == numbers(0, 13)
    assert asyncio.run(ask(mount_service(tmp_path, insecure=True).program, mount, unprivileged)) == granted
    rows = (numbers(1) + text(path) + numbers(1) + text("192.0.2.0/24") + numbers(0) for path in ("/srv/a", "/srv/old"))
    listed = numbers(0) + b"".join(rows) + numbers(0)
    assert asyncio.run(ask(program, RpcCall(MOUNT, 3, 5), CLIENT)) == listed


def test_mount_uses_the_squashed_caller_and_follows_a_limited_number_of_links(tmp_path, monkeypatch):
    found, users = {"/link": "/a", "/a": b"handle", "/loop": "/loop", "/long": "/x" * 600}, set()

    def look_up(files, control, located, user):
        users.add(user)
        return found[located.path]

    def mount(path):
        call = RpcCall(MOUNT, 3, 1, text(path)).encode(9)
        as_root = call[:24] + numbers(1) + rpc.opaque(numbers(0, 0, 0, 50, 0)) + call[32:]
        return asyncio.run(rpc.answer(mount_service(tmp_path).program, as_root, CLIENT))[24:]

    monkeypatch.setattr("fs.nfs.v3._mountd.look_up", look_up)
    assert mount("/link") == numbers(0) + rpc.opaque(b"handle") + numbers(1, 1)
    assert (mount("/loop"), mount("/a\0"), mount("/long")) == (numbers(13), numbers(13), numbers(63))
    assert users == {Credential(65534, 50)}


def test_refused_mounts_are_logged_as_text_and_at_a_limited_rate(tmp_path, monkeypatch, caplog):
    program, now_s = mount_service(tmp_path).program, [0.0]
    monkeypatch.setattr("fs.nfs.v3._mountd.time", SimpleNamespace(monotonic=lambda: now_s[0]))
    for _ in range(30):
        asyncio.run(ask(program, RpcCall(MOUNT, 3, 1, text("/a\n\x1b[2J\udcff")), CLIENT._replace(host="192.0.2.8")))
    refused = "volume=v1 refused the NFSv3 mount of "
    assert caplog.messages[0] == refused + r"'/a\n\x1b[2J\udcff' by 192.0.2.8: no export admits the client to this path"
    assert len(caplog.messages) == 10 and "further refusals are not logged" in caplog.messages[-1]
    now_s[0] = 60.0
    asyncio.run(ask(program, RpcCall(MOUNT, 3, 1, text("/a")), CLIENT._replace(port=4000)))
    assert caplog.messages[10:] == [refused + "'/a' by 192.0.2.7: its port 4000 needs the export option insecure"]


def mutated(rng, message):
    data = bytearray(message)
    for _ in range(rng.randrange(4)):
        at = rng.randrange(len(data) + 1)
        match rng.randrange(4):
            case 0:
                del data[at:]
            case 1:
                data[at : at + 1] = rng.randbytes(1)
            case 2:
                data[at:at] = rng.randbytes(rng.randrange(9))
            case _:
                data[at & ~3 : (at & ~3) + 4] = numbers(rng.choice((0, 1, 2, 3, 4, 6, 401, 1025, 2**31, 2**32 - 1)))
    return bytes(data)


def test_fuzzed_messages_raise_nothing_and_a_client_cannot_change_the_record(room, tmp_path):
    monitor, rng, statuses = monitor_on(room), random.Random(3), set()
    programs = [PortMapper(("3",), pytest.fail).program, monitor.server.program, mount_service(tmp_path).program]
    arguments = [numbers(NLM, 4, 6, 0), numbers(NFS, 3) + text("tcp"), mon("192.0.2.9").arguments, text("/srv/a")]
    reply = numbers(9, 1, 0, 0, 0, 0) + text("2001:db8::7.3.4")

    async def fuzz():
        for _ in range(20_000):
            program = rng.choice(programs)
            call = RpcCall(program.number, rng.choice([*program.versions]), rng.randrange(12), rng.choice(arguments))
            message = mutated(rng, call.encode(9))
            if (answer := await rpc.answer(program, message, CLIENT)) is not None:
                assert answer[:4] == message[:4] and len(answer) % 4 == 0
                statuses.add(answer[23])
            if result := rpc.result(mutated(rng, reply)):
                assert 0 < (portmap.statd_port(rng.choice(("::1", "127.0.0.1")), result[1]) or 1) < 1 << 16

    asyncio.run(fuzz())
    assert statuses == set(range(rpc.SYSTEM_ERROR))
    assert MonitorRecord(room).read().hosts == set()


def test_fuzzed_streams_and_idle_connections_do_not_stop_the_server(monkeypatch):
    monkeypatch.setattr(_transport, "CONNECTIONS_MAX", 4)
    null, rng, errors = RpcCall(PORTMAP, 2, 0).encode(9), random.Random(4), []
    fragments = numbers(8) + null[:8] + numbers(0) + numbers(rpc.LAST_FRAGMENT | 32) + null[8:]

    async def run():
        asyncio.get_running_loop().set_exception_handler(lambda loop, context: errors.append(context))
        async with listening(RpcServer(PortMapper(("3",), print).program)) as (port, _):
            for data in (*(mutated(rng, fragments) for _ in range(300)), bytes(5000), numbers(2**31 - 1)):
                reader, writer = await asyncio.open_connection("127.0.0.1", port)
                with contextlib.closing(writer), contextlib.suppress(OSError):
                    writer.write(data)
                    writer.write_eof()
                    await reader.read()
            idle = [await asyncio.open_connection("127.0.0.1", port) for _ in range(5)]
            assert await idle[0][0].read() == b""
            idle[4][1].write(fragments)
            assert await idle[4][0].readexactly(28) == numbers(rpc.LAST_FRAGMENT | 24, 9, 1, 0, 0, 0, 0)
            for _, writer in idle:
                writer.close()

    asyncio.run(asyncio.wait_for(run(), 120))
    assert errors == []


def test_a_host_is_on_the_disk_when_lockd_gets_its_reply_and_survives_failovers_in_grace(room):
    assert asyncio.run(ask(monitor_on(room).server.program, mon("192.0.2.7"))) == numbers(0, 0, HOST_STATE)
    states = []
    for _ in range(3):
        record = MonitorRecord(room)
        record.write(record.read().restarted())
        assert record.read().awaited == {"192.0.2.7"}
        states.append(record.read().state)
    assert states == [states[0] + step for step in (0, 2, 4)] and states[0] % 2 == 1


def test_without_the_disk_a_new_host_is_refused_but_a_recorded_one_may_reclaim(room, monkeypatch):
    MonitorRecord(room).replace(Monitored(3, frozenset({"192.0.2.7"})))
    program = monitor_on(room).server.program

    def fail(self, content):
        raise OSError(errno.EIO, "the disk is gone")

    monkeypatch.setattr(Record, "write", fail)
    results = [asyncio.run(ask(program, mon(host)))[4:8] for host in ("192.0.2.8", "a-name", "192.0.2.7")]
    assert results == [numbers(1), numbers(1), numbers(0)]


def test_the_end_of_grace_forgets_the_hosts_that_did_not_reclaim(room):
    MonitorRecord(room).replace(Monitored(3, frozenset({"192.0.2.7", "192.0.2.8"})))
    monitor = monitor_on(room)
    asyncio.run(ask(monitor.server.program, mon("192.0.2.7")))
    assert MonitorRecord(room).read().awaited == {"192.0.2.7", "192.0.2.8"}
    asyncio.run(monitor.end_grace())
    assert MonitorRecord(room).read() == Monitored(3, frozenset(), {"192.0.2.7": COOKIE})
    assert _lockd.END_GRACE.read_text() == "Y\n"


def test_grace_goes_on_until_the_hosts_that_did_not_reclaim_are_forgotten_on_the_disk(room, monkeypatch):
    MonitorRecord(room).replace(Monitored(3, frozenset({"192.0.2.7"})))
    monitor = monitor_on(room)

    def fail(self, content):
        raise OSError(errno.EIO, "the disk is gone")

    with monkeypatch.context() as broken:
        broken.setattr(Record, "write", fail)
        asyncio.run(monitor.end_grace())
    assert not _lockd.END_GRACE.exists()
    asyncio.run(monitor.end_grace())
    assert _lockd.END_GRACE.exists() and not MonitorRecord(room).read().awaited


def test_a_host_that_lockd_unmonitors_is_forgotten_unless_lockd_is_stopping(room, monkeypatch):
    monkeypatch.setattr(_monitor, "FORGET_AFTER_S", 0)
    monitor = monitor_on(room)
    nsm, mapper = monitor.server.program, PortMapper(("3",), monitor.nsm.lockd_stopped).program

    async def run():
        for call in (mon("192.0.2.7"), mon("192.0.2.8"), unmon("192.0.2.7")):
            await ask(nsm, call)
        await ask(mapper, RpcCall(PORTMAP, 2, 2, numbers(NLM, 4, 0, 0)))
        await ask(nsm, unmon("192.0.2.8"))
        await until(lambda: "192.0.2.8" not in MonitorRecord(room).read().hosts)

    asyncio.run(run())
    assert MonitorRecord(room).read().hosts == {"192.0.2.7"}


@pytest.mark.parametrize("address", ["127.0.0.1", "::1"])
def test_a_notification_is_repeated_until_the_client_acknowledges_it(room, monkeypatch, address):
    try:
        socket.create_server((address, 0), family=socket.getaddrinfo(address, 0)[0][0]).close()
    except OSError:
        pytest.skip(f"this machine has no address {address}")
    MonitorRecord(room).replace(Monitored(5, frozenset({address})))
    notices, reports, ports = [], [], []
    monitor = monitor_on(room, reports)

    async def notified(arguments, caller):
        notices.append((arguments.text(), arguments.number()))
        if len(notices) == 1:
            raise OSError
        return b""

    async def port_of(arguments, caller):
        return text(f"::1.{ports[1] >> 8}.{ports[1] & 255}") if ":" in caller.host else numbers(ports[1])

    async def run():
        statd, mapper = RpcProgram(NSM, {1: {6: notified}}), RpcProgram(PORTMAP, {2: {3: port_of}, 3: {3: port_of}})
        async with listening(RpcServer(statd), address) as found, listening(RpcServer(mapper), address) as (_, port):
            ports.extend(found)
            monkeypatch.setattr(portmap, "PORTMAP_PORT", port)
            async with listening(monitor.server, address):
                notifying = asyncio.create_task(monitor.nsm.notify([address]))
                monitor.notify()
                await until(lambda: reports)
                notifying.cancel()

    asyncio.run(run())
    assert len(notices) >= 2 and set(notices) == {(address, 5)}
    assert reports[-1].in_grace and reports[-1].silent == ()


def test_a_restarted_client_frees_only_its_own_locks(room, monkeypatch):
    MonitorRecord(room).replace(Monitored(5, cookies={CLIENT.host: COOKIE}))
    monitor, freed = monitor_on(room), []

    async def restarted(arguments, caller):
        freed.append((arguments.text(), arguments.number(), arguments.fixed(16)))
        return b""

    async def run():
        async with listening(RpcServer(RpcProgram(NLM, {3: {16: restarted}}))) as (_, port), listening(monitor.server):
            monkeypatch.setattr(portmap, "NLM_PORT", port)
            for state, caller in ((7, CLIENT._replace(host="192.0.2.8")), (9, CLIENT)):
                await ask(monitor.server.program, RpcCall(NSM, 1, 6, text(CLIENT.host) + numbers(state)), caller)

    asyncio.run(run())
    assert freed == [(CLIENT.host, 9, COOKIE)]


def test_grace_waits_for_silent_hosts_late_acknowledgements_and_slow_reclaims():
    grace, answered = LockGrace(opened_s=100), StatdReport(acknowledged_s=100.5)
    assert grace.ends_s(answered, 90) == 100.5 + RECLAIM_S
    assert grace.ends_s(answered._replace(silent=("192.0.2.7",)), 90) == 190
    assert grace.ends_s(StatdReport(acknowledged_s=130), 90) == 130 + RECLAIM_S
    assert grace.with_locks(50, 110).with_locks(50, 112).ends_s(answered, 90) == 113


def test_the_largest_records_of_peers_and_of_monitored_hosts_fit_side_by_side(room):
    hosts = [f"2001:1db8:1111:2222:3333:4444:5555:{0x1000 + number:x}" for number in range(peers.PEERS_MAX)]
    full = Monitored(2**31 - 1, frozenset(hosts[:HOSTS_MAX]), dict.fromkeys(hosts[:HOSTS_MAX], COOKIE))
    MonitorRecord(room).replace(full)
    for port in (60000, 60001):
        seen = peers.Seen(frozenset(peers.TcpPeer(host, port, 20048) for host in hosts))
        PeerFile(room, nfs3=True).save(seen)
    assert {peer.port for peer in PeerFile(room).load().peers} == {60001}
    assert MonitorRecord(room).read() == full
    with pytest.raises(OSError, match="at most 750 hosts"):
        MonitorRecord(room).write(full.with_host(hosts[-1], COOKIE))


def test_the_directory_of_rpc_statd_is_imported(tmp_path):
    assert read_statd_directory(tmp_path) == Monitored()
    line = "0100007f 000186b5 00000003 00000010 " + COOKIE.hex()
    files = {"sm/c1.example": f"{line} 192.0.2.7 old\n", "sm.bak/192.0.2.8": "", "sm/c3.new": "half"}
    for name, content in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(content)
    (tmp_path / "state").write_bytes(struct.pack("=i", 17))
    assert read_statd_directory(tmp_path) == Monitored(17, frozenset({"192.0.2.7", "192.0.2.8"}))
    (tmp_path / "sm/c4").write_text("something else\n")
    with pytest.raises(ValueError, match="c4 is not a monitor record"):
        read_statd_directory(tmp_path)


def test_the_lock_settings_of_the_host_are_restored_even_if_nfsd_does_not_start(host):
    folder = host / "proc/sys/fs/nfs"
    own = {"nlm_tcpport": "32803\n", "nlm_udpport": "0\n", "nlm_grace_period": "0\n"}
    for name, value in own.items():
        (folder / name).write_text(value)
    with contextlib.suppress(TimeoutError), _lockd.settings(540):
        assert [(folder / name).read_text() for name in own] == ["4045\n", "4045\n", "240\n"]
        raise TimeoutError
    assert {name: (folder / name).read_text() for name in own} == own
