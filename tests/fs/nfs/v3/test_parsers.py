"""The processes that read NFSv3's packets have no privileges, can ask only valid questions, and are replaced."""

import asyncio
import json
import os
import re
import signal
import socket
import subprocess
import time
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from fs.kernel.record import Room
from fs.kernel.threads._background import BackgroundThread
from fs.nfs.v3 import _lockd
from fs.nfs.v3._monitor_record import MonitorRecord
from fs.nfs.v3._nfs3 import Nfs3
from fs.nfs.v3._parser import answer_parser
from fs.nfs.v3.monitored import Monitored
from fs.nfs.v3.wire import questions, rpc
from fs.nfs.v3.wire._sandbox import PrivilegedSide
from fs.nfs.v3.wire.portmap import MOUNT, NSM, PORTMAP
from fs.nfs.v3.wire.questions import FindCookie, InvalidQuestion, MonitorHost, MountPath
from fs.nfs.v3.wire.rpc import RpcCall, numbers, text
from fs.rules.access import Credential
from fs.rules.table import Export, ExportTable
from fs.shared import _libc

ADDRESS = "10.77.1.50"
NAMES = {"hactl-rpc", "hactl-mountd"}


def wait_until(condition):
    deadline_s = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline_s
        time.sleep(0.02)


@pytest.fixture
def own_network():
    if os.geteuid() != 0:
        pytest.skip("only root can create a network namespace")
    with open("/proc/thread-self/ns/net") as before:
        _libc.unshare(_libc.CLONE_NEWNET)
        try:
            subprocess.run(f"ip link set lo up && ip address add {ADDRESS}/32 dev lo", shell=True, check=True)
            yield
        finally:
            _libc.setns(before.fileno(), _libc.CLONE_NEWNET)


@pytest.fixture
def nfs3(own_network, spec, tmp_path, monkeypatch):
    """The side protocols of a volume, without nfsd."""
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[4]))
    monkeypatch.setattr(_lockd, "END_GRACE", tmp_path / "nlm_end_grace")
    monkeypatch.setattr("fs.kernel._processes._READY_WITHIN_S", 120)
    (tmp_path / "sda1").write_bytes(bytes(1920 << 10))
    room = Room((str(tmp_path / "sda1"),), 0, 1920 << 10)
    MonitorRecord(room).replace(Monitored(7))
    server = SimpleNamespace(run=tmp_path, control=tmp_path, release_nlm_locks=lambda address: None)
    exports = SimpleNamespace(table=ExportTable([Export(path="/a", directory="/a", access=())]))
    background = BackgroundThread("v1")
    nfs3 = Nfs3(replace(spec, room=room, versions=("3",)), server, exports, background, None)
    try:
        nfs3.prepare()
        nfs3.resume()
        yield nfs3
    finally:
        nfs3.stopping()
        nfs3.stopped()
        nfs3.close()
        background.close()
    wait_until(lambda: not holders())


def holders():
    listed = subprocess.run(["ss", "-Htuanp"], capture_output=True, text=True, check=True).stdout
    return {name: int(pid) for name, pid in re.findall(r'"([^"]+)",pid=(\d+)', listed)}


def call(port, call, address=ADDRESS, source_port=0):
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.settimeout(120)
        sock.bind((address, source_port))
        sock.sendto(call.encode(9), (address, port))
        return sock.recv(4096)[24:]


def assert_served():
    assert call(111, RpcCall(PORTMAP, 2, 3, numbers(MOUNT, 3, 6, 0))) == numbers(20048)
    assert call(662, RpcCall(NSM, 1, 1)) == numbers(0, 7)
    assert call(20048, RpcCall(MOUNT, 3, 5)) == numbers(1) + text("/a") + numbers(0, 0)


def test_the_processes_that_hold_the_sockets_have_no_privileges_and_no_files(nfs3):
    assert_served()
    assert holders().keys() == NAMES
    for pid in holders().values():
        process = Path(f"/proc/{pid}")
        lines = (line.partition(":") for line in (process / "status").read_text().splitlines())
        status = {name: set(values.split()) for name, _, values in lines}
        assert (status["Uid"], status["Gid"], status["Groups"]) == ({"65533"}, {"65533"}, set())
        assert [status[f"Cap{kind}"] for kind in ("Inh", "Prm", "Eff", "Bnd", "Amb")] == [{"0" * 16}] * 5
        assert status["NoNewPrivs"] == {"1"}
        assert os.readlink(process / "root") == f"/proc/{pid}/fdinfo"
        opened = [os.readlink(fd) for fd in (process / "fd").iterdir()]
        assert [name for name in opened if not re.fullmatch(r"socket:.*|.*eventpoll.|.*\.log", name)] == []


def test_only_the_kernel_gets_a_host_onto_the_disk(nfs3):
    for host, address, port in (("192.0.2.7", "127.0.0.1", 700), ("192.0.2.8", ADDRESS, 700)):
        call(662, RpcCall(NSM, 1, 2, text(host) + text("n1") + bytes(28)), address, port)
    assert MonitorRecord(nfs3._spec.room).read().hosts == {"192.0.2.7"}


def test_a_parser_that_dies_or_is_stopped_is_reported_and_replaced(nfs3):
    assert_served()
    for name, reported in (("hactl-rpc", "hactl-statd"), ("hactl-mountd", "hactl-mountd")):
        for number in (signal.SIGKILL, signal.SIGSTOP):
            before = holders()
            assert nfs3.fault() is None
            os.kill(before[name], number)
            wait_until(nfs3.fault)
            assert nfs3.fault().startswith(reported)
            nfs3.resume()
            assert_served()
            assert dict(holders().items() - before.items()).keys() == {name}


def test_the_longest_valid_question_arrives_unchanged():
    question = MountPath("\udcff" * rpc.TEXT_BYTES_MAX, "fe80::1%2", 65535, Credential(1, 2, (2**32 - 1,) * 16))
    line = questions.encode(2**63, question)
    assert len(line) < questions.LINE_BYTES_MAX and questions.decode(line, [MountPath]) == (2**63, question)


@pytest.mark.parametrize(
    "message",
    [
        7,
        [],
        [1, "FindCookie", "192.0.2.7"],
        [1, ["MountPath"]],
        ["1", "MountPath", "/", "192.0.2.7", 1, None],
        [1, "MountPath", "/", "192.0.2.7", 1],
        [1, "MountPath", "/", "192.0.2.7", 1, None, None],
        [1, "MountPath", "/" * 1025, "192.0.2.7", 1, None],
        [1, "MountPath", "\ud800", "192.0.2.7", 1, None],
        [1, "MountPath", "/", "::1%a\nb", 1, None],
        [1, "MountPath", "/", "1.2.3", 1, None],
        [1, "MountPath", "/", "192.0.2.7", -1, None],
        [1, "MountPath", "/", "192.0.2.7", True, None],
        [1, "MountPath", "/", "192.0.2.7", 1, [2**32, 0, []]],
        [1, "MountPath", "/", "192.0.2.7", 1, [0, 0, [0] * 17]],
        [1, "MonitorHost", "192.0.2.7", "00"],
    ],
)
def test_an_invalid_question_is_rejected(message):
    with pytest.raises(InvalidQuestion):
        questions.decode(json.dumps(message).encode(), [MountPath, MonitorHost])


@pytest.mark.parametrize("line", [b"\xff\n", b"[" * 5000 + b"\n", b" " * 20000], ids=["binary", "deep", "long"])
def test_a_failed_answer_fails_only_its_call_but_a_broken_rule_ends_the_channel(line):
    async def cookie(question):
        if question.host == "::2":
            raise OSError
        return question.host

    async def run():
        ours, theirs = socket.socketpair()
        answering = asyncio.create_task(answer_parser(ours, {FindCookie: cookie}))
        parent = await PrivilegedSide.connect(theirs)
        listening = asyncio.create_task(parent.listen())
        for host in ("::2", "no address"):
            with pytest.raises(OSError):
                await parent.ask(FindCookie(host))
        assert await parent.ask(FindCookie("::1")) == "::1"
        theirs.send(line)
        assert (await answering).startswith("broke the rules")
        await asyncio.gather(listening, return_exceptions=True)

    asyncio.run(asyncio.wait_for(run(), 120))
