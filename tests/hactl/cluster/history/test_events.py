"""Applications follow the history as events, and resume at a cursor."""

import asyncio
import json
import socket

import pytest

from hactl.api.server import Api
from hactl.cluster.history import events, store
from hactl.cluster.history.store import History, Takeover
from hactl.errors import RequestRefused
from hactl.protocol.history import GetEvents
from tests.hactl.conftest import PromptFiles

FAILOVER = Takeover(
    volume="v1", source="n1", target="n2", epoch=2, key=2, cause="", verdict="serving", fenced="reservation", unix_ms=1
).as_json()


@pytest.fixture
def restart(tmp_path):
    return lambda: History(tmp_path / "history", PromptFiles(), tmp_path / "former")


@pytest.fixture
def history(restart):
    made = restart()
    add_node(made, "n1", "lost")
    made.add(made.make("takeover", json.loads(json.dumps(FAILOVER)), 1))
    made.add(made.make("boot", {"node": "n1", "cause": ""}, 1))
    add_node(made, "n1", "back")
    return made


def add_node(history, node, state, **changed):
    history.add(history.make("node", {"node": node, "state": state, "cause": ""}, 1) | changed)


def read(history, after=""):
    async def collect():
        return [event async for event in events.subscribe(history, after, follow=False)]

    return asyncio.run(collect())


def test_a_failover_is_told_in_order(history):
    assert [(event.type, event.node, event.volume) for event in read(history)] == [
        ("node-unreachable", "n1", None),
        ("node-fenced", "n1", "v1"),
        ("volume-served", "n2", "v1"),
        ("node-rebooted", "n1", None),
        ("node-up", "n1", None),
    ]


def test_every_cursor_resumes_after_its_event_also_after_a_restart(history, restart):
    every = read(history)
    for place, event in enumerate(every):
        assert read(restart(), event.cursor) == every[place + 1 :]
    assert read(history, "now") == []


def test_an_entry_that_arrives_late_is_not_skipped(history, restart):
    cursor = read(history)[-1].cursor
    restarted = restart()
    add_node(restarted, "n3", "lost", number=1)
    assert [event.node for event in read(restarted, cursor)] == ["n3"]


def test_a_node_that_was_away_gets_the_missed_events_in_order(history, tmp_path):
    returned = History(tmp_path / "other", PromptFiles(), tmp_path / "former")
    for entry in history.lacking(()):
        returned.add(entry)
    assert read(returned) == read(history)


@pytest.mark.parametrize("cursor", ["0123456789.0", ".", "x"])
def test_an_unknown_cursor_is_refused(history, cursor):
    with pytest.raises(RequestRefused, match="events may be missing"):
        read(history, cursor)


def test_a_subscriber_that_falls_behind_the_history_is_told(history, monkeypatch):
    monkeypatch.setattr(store, "ENTRIES_MAX", 4)

    async def fall_behind():
        subscription = events.subscribe(history, "", follow=True)
        await anext(subscription)
        for _ in range(4):
            add_node(history, "n2", "lost")
        await anext(subscription)

    with pytest.raises(RequestRefused, match="events may be missing"):
        asyncio.run(fall_behind())


def test_an_entry_before_the_first_read_does_not_replace_a_long_history(history, restart, monkeypatch):
    monkeypatch.setattr(store, "SPARE_BYTES", 0)
    add_node(restart(), "n3", "lost")
    assert len(read(restart())) == 6


def test_a_follower_gets_new_events_and_frees_its_place_when_it_leaves(history, tmp_path, monkeypatch):
    monkeypatch.setattr(events, "IDLE_S", 0.01)

    async def follow():
        idle, ended = asyncio.Event(), asyncio.Event()

        async def stream(request):
            try:
                async for event in events.subscribe(history, "now", follow=True):
                    idle.set()
                    yield event
            finally:
                ended.set()

        async with await Api({}, {GetEvents: stream}).listen(tmp_path / "s"), asyncio.timeout(60):
            reader, writer = await asyncio.open_unix_connection(tmp_path / "s")
            writer.write(b'{"verb": "events"}\n')
            writer.get_extra_info("socket").shutdown(socket.SHUT_WR)
            for _ in range(3):
                idle.clear()
                await idle.wait()
            add_node(history, "n3", "lost")
            assert json.loads(await reader.readline())["result"]["type"] == "node-unreachable"
            writer.close()
            await ended.wait()

    asyncio.run(follow())
