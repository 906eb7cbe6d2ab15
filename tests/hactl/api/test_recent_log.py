"""The last lines of the log, which `hactl watch` shows."""

import asyncio
import logging

from hactl.api.recent_log import KEPT, RecentLog


def record(message, *arguments):
    return logging.makeLogRecord({"msg": message, "args": arguments, "created": 0.005})


def test_the_last_lines_are_kept_and_numbered():
    recent = RecentLog()
    for number in range(KEPT + 1):
        recent.handle(record("line %s", number))
    recent.handle(record("%d", "a wrong format does not raise"))
    assert [(line.number, line.unix_ms, line.text) for line in recent.last()] == [
        (number + 1, 5, f"line {number}") for number in range(1, KEPT + 1)
    ]


def test_a_line_from_another_thread_wakes_every_watcher():
    async def watch():
        recent = RecentLog()
        watchers = [asyncio.ensure_future(recent.changed(3600)) for _ in range(2)]
        await asyncio.sleep(0)
        await asyncio.to_thread(recent.handle, record("lease lost"))
        await asyncio.wait_for(asyncio.gather(*watchers), 60)
        return recent.last()

    assert [line.text for line in asyncio.run(watch())] == ["lease lost"]
