"""A calm mirror rests, and anything unusual ends its rest. A pipe and a file stand in for the kernel."""

import asyncio
import os
import threading
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from fs.mount.mirror._watch import DeviceWatch
from hactl.background import Background
from hactl.volume.steps.turns import Turns
from hactl.volume.upkeep import lookout, mirror


class CountedWatch(DeviceWatch):
    samples = 0

    def is_as_expected(self):
        self.samples += 1
        return super().is_as_expected()


async def until(condition):
    async with asyncio.timeout(30):
        while not condition():
            await asyncio.sleep(0.002)


@pytest.mark.parametrize("cause", ["announcement", "in flight", "hung sample", "new label"])
def test_a_resting_mirror_is_guarded_again(tmp_path, monkeypatch, cause):
    monkeypatch.setattr(lookout, "IDLE_SAMPLE_S", 0.02)
    monkeypatch.setattr(mirror, "guard_interval_s", lambda _: 0.001)
    monkeypatch.setattr(mirror.members, "having", lambda *_: set())
    (inflight := tmp_path / "inflight").write_text("   0    0\n")
    (reader, writer), released = os.pipe(), threading.Event()
    watch = CountedWatch([f"/proc/self/fd/{reader}"], {str(inflight): "0 0"})
    keeper = Mock(pulse_due_s=3600, **{"device.watch.return_value": watch})
    disk = Mock(keeper_if_owned=keeper, is_calm=True, acquired=asyncio.Event(), **{"records.held.return_value": {}})
    node = Mock(background=Background(), turns=Turns(1), **{"clock.monotonic_s.return_value": 0})
    causes = {
        "announcement": lambda: os.write(writer, b"!"),
        "in flight": lambda: inflight.write_text("0 1\n"),
        "hung sample": lambda: setattr(watch, "is_as_expected", released.wait),
        "new label": lambda: setattr(disk, "is_calm", False),
    }

    async def rests():
        guards, samples = keeper.guard.call_count, watch.samples
        await until(lambda: watch.samples > samples + 5)
        return keeper.guard.call_count == guards

    async def play():
        disk.acquired.set()
        executor = SimpleNamespace(on_service=lambda call: asyncio.sleep(0, call(None)))
        node.background.start(mirror.KeeperLoops(disk, executor, node, lookout.Lookout()).run())
        async with asyncio.timeout(30):
            while not await rests():
                pass
        guards, repairs = keeper.guard.call_count, disk.resync_legs.call_count
        causes[cause]()
        await until(lambda: keeper.guard.call_count > guards and disk.resync_legs.call_count > repairs)
        assert not node.background.failing

    try:
        asyncio.run(play())
    finally:
        released.set()
        os.close(reader)
        os.close(writer)
