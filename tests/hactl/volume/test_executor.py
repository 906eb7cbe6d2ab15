"""The executor's threads: what may wait for the disk keeps nothing else waiting."""

import asyncio
import math
import threading
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from fs.errors import Busy
from fs.health.faults import ServiceCheck, ServiceFault
from hactl.volume.state_machine.events import RunStep, StepDone, VolumeStep
from hactl.volume.steps.executor import Executor
from hactl.volume.timeline import HostClock, Timeline
from nodewatch.ipc._client import NodeWatchUnreachable
from tests.hactl.volume.fake_service import FakeService

CLOCK = HostClock(monotonic_s=lambda: 0.0, unix_ms=lambda: 0.0, pause_s=lambda seconds: None)


def test_a_take_uses_the_settings_that_the_label_has_then() -> None:
    """They may have changed since this node prepared itself, or served the volume before."""
    settings, made, closed = ["old"], list[str](), list[str]()

    def make() -> Any:
        name = settings[0]
        made.append(name)
        return FakeService(
            prepare=lambda: None,
            ensure_prepared=lambda: None,
            mount=lambda expect_clean: "clean",
            remove_source=lambda: None,
            close=lambda: closed.append(name),
        )

    disk: Any = SimpleNamespace(assemble=lambda: None, volume="v1")
    executor = Executor(
        disk=disk,
        make_service=make,
        settings=lambda: settings[0],
        records_apart=lambda: True,
        gate=Any,
        timeline=Timeline(node="n1", clock=CLOCK),
    )

    async def play() -> None:
        await executor.prepare()
        await executor.prepare()
        settings[0] = "new"
        assert isinstance(await executor.run(RunStep(step=VolumeStep.MOUNT)), StepDone)

    asyncio.run(play())
    assert (made, closed) == (["old", "new"], ["old"])


def test_other_threads_of_a_mounted_volume_can_close_its_gate_and_send_a_keepalive(monkeypatch):
    monkeypatch.setattr("hactl.volume.steps.executor.Units", Mock())
    service, gate = Mock(mount=lambda expect_clean: "clean"), Mock(wait_s=30, shut=AsyncMock())
    keepalive = Mock(side_effect=[None, NodeWatchUnreachable("socket", "not connected")])
    executor = Executor(
        disk=Mock(volume="v1"),
        make_service=lambda: service,
        settings=lambda: None,
        records_apart=lambda: True,
        gate=gate,
        keepalive=keepalive,
        timeline=Timeline(node="n1", clock=CLOCK),
    )

    async def play():
        assert isinstance(await executor.run(RunStep(step=VolumeStep.MOUNT)), StepDone)
        await asyncio.to_thread(service.cut_off)
        gate.shut.assert_awaited_once_with("v1")
        await asyncio.to_thread(service.announce)
        keepalive.assert_called_once()
        with pytest.raises(OSError, match="not connected"):
            await asyncio.to_thread(service.announce)

    asyncio.run(play())


def test_failed_writes_are_looked_for_on_request_when_the_disk_answers():
    disk, service = Mock(volume="v1"), Mock(space=Mock(since_refusal_s=lambda: math.inf))
    disk.verify.side_effect = [None, OSError("away"), None, None, None]
    service.file_system.damaged = lambda: service.file_system.check_writes.call_count == 2
    executor = Executor(
        disk=disk,
        make_service=lambda: service,
        settings=lambda: None,
        records_apart=lambda: True,
        gate=Mock(),
        timeline=Timeline(node="n1", clock=CLOCK),
    )
    for wanted, checks in [(False, 0), (True, 0), (True, 1), (False, 1), (True, 2)]:
        result = asyncio.run(executor.run(RunStep(step=VolumeStep.VERIFY, check_writes=wanted)))
        assert service.file_system.check_writes.call_count == checks
    assert result.damaged


def test_a_check_of_the_handle_does_not_wait_for_a_write_to_the_volume() -> None:
    written = threading.Event()
    disk: Any = SimpleNamespace(volume="v1", verify=lambda: None)
    service: Any = FakeService(damaged=lambda: False)
    gate: Any = SimpleNamespace()
    executor = Executor(
        disk=disk,
        make_service=lambda: service,
        settings=lambda: None,
        records_apart=lambda: True,
        gate=gate,
        timeline=Timeline(node="n1", clock=CLOCK),
    )

    async def play() -> object:
        saving = asyncio.ensure_future(executor.on_service(lambda _: written.wait(60)))
        try:
            return await asyncio.wait_for(executor.run(RunStep(step=VolumeStep.VERIFY)), 30)
        finally:
            written.set()
            assert await saving

    assert isinstance(asyncio.run(play()), StepDone)


def test_a_health_check_is_repeated_if_new_settings_close_its_service() -> None:
    settings, checking, closed = ["old"], threading.Event(), threading.Event()
    of_the_new = ServiceCheck(faults={ServiceFault.NETWORK: "no carrier"})

    def check_until_closed(served: bool) -> ServiceCheck:
        checking.set()
        assert closed.wait(30)
        raise ValueError("file descriptor cannot be a negative integer (-1)")

    services: dict[str, Any] = {
        "old": SimpleNamespace(prepare=lambda: None, check=check_until_closed, close=closed.set),
        "new": FakeService(prepare=lambda: None, check=lambda served: of_the_new),
    }
    disk: Any = SimpleNamespace(volume="v1")
    gate: Any = SimpleNamespace(is_open=lambda volume: False)
    executor = Executor(
        disk=disk,
        make_service=lambda: services[settings[0]],
        settings=lambda: settings[0],
        records_apart=lambda: True,
        gate=gate,
        timeline=Timeline(node="n1", clock=CLOCK),
    )

    async def play() -> ServiceCheck:
        await executor.prepare()
        check = asyncio.ensure_future(executor.check_service(served=False))
        assert await asyncio.to_thread(checking.wait, 30)
        settings[0] = "new"
        await executor.prepare()
        return await check

    # The repeated check may run before the new service exists, and then has nothing to check.
    assert asyncio.run(play()) in (of_the_new, ServiceCheck())


def test_a_process_that_enters_the_volume_just_before_the_unmount_is_ended():
    service = Mock(**{"file_system.damaged.return_value": False})
    service.file_system.deactivate.side_effect = [Busy("v1", "it is in use by find", "stop it"), None]
    executor = Executor(
        disk=Mock(volume="v1"),
        make_service=lambda: service,
        settings=lambda: None,
        records_apart=lambda: True,
        gate=Mock(),
        timeline=Timeline(node="n1", clock=CLOCK),
    )
    assert asyncio.run(executor.run(RunStep(step=VolumeStep.UNMOUNT))).settled
    service.stop_units.assert_called_once_with(0)
