"""The local socket: real sockets, hostile lines, and the kernel's word for who asks."""

from __future__ import annotations

import asyncio
import json
import struct
import subprocess
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from hactl.api import server as api
from hactl.api.server import Api, ApiRequest
from hactl.errors import HaError, RequestRefused
from hactl.protocol.codec import DaemonRequest, RootRequest


@dataclass(frozen=True, slots=True, kw_only=True)
class Hello(DaemonRequest[Any]):
    VERB = "hello"
    name: str = ""


class Refuse(RootRequest[None]):
    VERB = "refuse"


class Count(DaemonRequest[int]):
    VERB = "count"


async def hello(request: Hello) -> dict[str, str]:
    return {"hello": request.name}


async def refuse(request: Refuse) -> None:
    raise RequestRefused("no, because")


async def count(request: Count) -> AsyncIterator[int]:
    for number in range(3):
        yield number


VERBS: Any = {Hello: hello, Refuse: refuse}


async def ask(path: Path, line: bytes) -> list[dict[str, Any]]:
    reader, writer = await asyncio.open_unix_connection(str(path))
    writer.write(line)
    writer.write_eof()
    answers = [json.loads(each) async for each in reader]
    writer.close()
    return answers


def serve_and_ask(path: Path, line: bytes) -> list[dict[str, Any]]:
    async def go() -> list[dict[str, Any]]:
        server = await Api(VERBS, {Count: count}).listen(path)
        try:
            return await asyncio.wait_for(ask(path, line), 10)
        finally:
            server.close()

    return asyncio.run(go())


def request(verb: str, **args: str) -> bytes:
    return json.dumps({"verb": verb, "args": args}).encode() + b"\n"


def test_a_verb_is_answered(tmp_path: Path) -> None:
    assert serve_and_ask(tmp_path / "s", request("hello", name="x")) == [{"ok": True, "result": {"hello": "x"}}]


def test_a_stream_answers_until_its_end(tmp_path: Path) -> None:
    assert [each["result"] for each in serve_and_ask(tmp_path / "s", request("count"))] == [0, 1, 2]


def test_a_refusal_carries_its_reason_and_kind(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(api, "peer_uid", lambda sock: 0)
    (answer,) = serve_and_ask(tmp_path / "s", request("refuse"))
    assert (answer["ok"], answer["error"], answer["kind"]) == (False, "no, because", "RequestRefused")


def test_only_root_may_change_anything(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(api, "peer_uid", lambda sock: 1000)
    (answer,) = serve_and_ask(tmp_path / "s", request("refuse"))
    assert "needs root (you are uid 1000)" in answer["error"]
    assert serve_and_ask(tmp_path / "s", request("hello"))[0]["ok"]


@pytest.mark.parametrize(
    "line",
    [b"\n", b"{}\n", b"[]\n", b"\xff\xfe\n", b'{"verb": 3}\n', b'{"verb": "hello", "args": {"a": 1}}\n', b"[" * 9000],
)
def test_a_hostile_line_gets_one_clear_error(tmp_path: Path, line: bytes) -> None:
    (answer,) = serve_and_ask(tmp_path / "s", line)
    assert not answer["ok"]


def test_an_endless_line_is_hung_up_on(tmp_path: Path) -> None:
    assert serve_and_ask(tmp_path / "s", b"x" * 200_000) == []


def test_a_request_must_be_strings(tmp_path: Path) -> None:
    with pytest.raises(HaError):
        ApiRequest.parse(b'{"verb": "x", "args": []}')


def test_connections_that_ask_nothing_make_room_for_those_that_do(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(api, "REQUEST_S", 1000.0)

    async def go() -> None:
        server = await Api(VERBS, {}).listen(tmp_path / "s")
        idle = [await asyncio.open_unix_connection(str(tmp_path / "s")) for _ in range(api.CONNECTIONS_MAX + 5)]
        async with asyncio.timeout(20):
            assert await ask(tmp_path / "s", request("hello")) == [{"ok": True, "result": {"hello": ""}}]
            assert await idle[0][0].read() == b""
        for _, writer in idle:
            writer.close()
        server.close()

    asyncio.run(go())


def test_who_asks_nothing_is_hung_up_on(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(api, "REQUEST_S", 0.05)

    async def go() -> None:
        server = await Api(VERBS, {}).listen(tmp_path / "s")
        reader, writer = await asyncio.open_unix_connection(str(tmp_path / "s"))
        async with asyncio.timeout(20):
            assert await reader.read() == b""
        writer.close()
        server.close()

    asyncio.run(go())


def test_with_every_connection_busy_the_next_one_is_told_so(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(api, "CONNECTIONS_MAX", 1)
    endless = asyncio.Event()

    async def follow(request: Count) -> AsyncIterator[int]:
        yield 1
        await endless.wait()

    async def go() -> None:
        server = await Api(VERBS, {Count: follow}).listen(tmp_path / "s")
        reader, writer = await asyncio.open_unix_connection(str(tmp_path / "s"))
        writer.write(request("count"))
        async with asyncio.timeout(20):
            await reader.readline()
            [refused] = await ask(tmp_path / "s", request("hello"))
        assert not refused["ok"] and "has 1 other clients" in refused["error"]
        endless.set()
        writer.close()
        server.close()

    asyncio.run(go())


@pytest.mark.parametrize(
    ("variables", "by"),
    [({"SUDO_USER": "alice"}, "alice"), ({"INVOCATION_ID": "5b0c"}, "a systemd unit"), ({"HOME": "/root"}, "root")],
)
def test_a_command_is_noted_with_who_gave_it(variables: dict[str, str], by: str) -> None:
    argv = ["/bin/sh", "-c", "echo started; read end"]
    with subprocess.Popen(argv, env=variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None and process.stdout.readline()
        client = SimpleNamespace(getsockopt=lambda *which: struct.pack("i", process.pid))
        assert api.given_by(client) == by
        process.kill()
