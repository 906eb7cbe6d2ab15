"""What hactld does when the kernel reports a change of NVMe reservations."""

import asyncio
from collections.abc import Iterator

import pytest

from fencing.errors import NotDelivered
from hactl.volume.state_machine.events import NoticeReceived
from hactl.volume.upkeep import nvme_notices
from hactl.volume.upkeep.nvme_notices import NvmeNotices


class Runtime:
    """A volume's runtime: keeps what it was fed."""

    def __init__(self) -> None:
        self.fed: list[object] = []

    def now_ms(self) -> int:
        return 7500

    def feed(self, event: object) -> None:
        self.fed.append(event)


class Events:
    """FenceEvents that were prepared: controller -> why."""

    def __init__(self, **events: str) -> None:
        self.events = events

    def drain(self) -> dict[str, str]:
        found, self.events = self.events, {}
        return found


@pytest.fixture
def notices(monkeypatch: pytest.MonkeyPatch) -> Iterator[dict[str, list[str | Exception]]]:
    waiting: dict[str, list[str | Exception]] = {}

    def read(name: str) -> Iterator[str]:
        for notice in waiting.pop(name, []):
            if isinstance(notice, Exception):
                raise notice
            yield notice

    monkeypatch.setattr(nvme_notices, "read_notifications", read)
    yield waiting


async def after(events: Events) -> Runtime:
    runtime = Runtime()
    watch = NvmeNotices(lambda: [runtime])  # type: ignore[arg-type]
    watch._events = events  # type: ignore[assignment]
    watch._ready()
    await asyncio.gather(*watch._reading.values())
    watch._ready()
    assert watch._reading == {}
    return runtime


def test_a_notice_verifies_every_handle_and_is_read_off_the_controller(notices, caplog) -> None:
    notices["nvme0"] = ["nsid=7 registration preempted"]
    runtime = asyncio.run(after(Events(nvme0="reservation notice")))
    assert runtime.fed == [NoticeReceived(now_ms=7500)]
    assert "nvme0: reservation notice" in caplog.messages[0] and "nsid=7 registration preempted" in caplog.messages[1]
    assert notices == {}


def test_notices_that_cannot_be_read_are_logged_and_change_nothing(notices, caplog) -> None:
    notices["nvme1"] = [NotDelivered("no such device", device="/dev/nvme1", operation="read")]
    runtime = asyncio.run(after(Events(nvme1="connected")))
    assert runtime.fed == [NoticeReceived(now_ms=7500)] and "cannot be read" in caplog.messages[1]


def test_without_an_event_nothing_is_done(notices, caplog) -> None:
    runtime = asyncio.run(after(Events()))
    assert runtime.fed == [] and caplog.messages == []
