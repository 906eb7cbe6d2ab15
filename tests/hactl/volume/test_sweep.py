"""The sweep on a real event loop and the real pool. A pipe and files stand in for the kernel, and the test sets the
clock."""

import asyncio
import os
import threading
from collections import Counter
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest

from fencing.label import Disk
from fs.health.faults import ServiceCheck
from fs.mount.mirror import _watch
from fs.mount.mirror._watch import DeviceWatch
from hactl.background import Background, JobOwner
from hactl.protocol.phases import VolumePhase
from hactl.volume.health.monitor import HealthMonitor
from hactl.volume.local import LocalVolume, NodeContext
from hactl.volume.runner import VolumeRuntime
from hactl.volume.state_machine.events import LeaseChanged
from hactl.volume.state_machine.machine import Volume
from hactl.volume.state_machine.phases import Serving
from hactl.volume.state_machine.state import Exposure, Tenure
from hactl.volume.steps.executor import Executor
from hactl.volume.steps.turns import Turns
from hactl.volume.storage import disks
from hactl.volume.storage.mirror.disk import MirroredDisk
from hactl.volume.storage.mirror.keeper import Activity
from hactl.volume.timeline import HostClock, Timeline
from hactl.volume.upkeep import mirror
from hactl.volume.upkeep.sweep import IDLE_AFTER_S, SWEEP_S, Sweep
from tests.hactl.volume.fake_service import FakeService
from tests.hactl.volume.test_storage import MIRROR

WHOLE = replace(MIRROR, states=("complete", "complete", "witness"))


class Mirror(FakeService):
    """The disks and the service of one mirror. While `answers` is clear, the calls in `hanging` wait."""

    def __init__(self, node, folder, *, served):
        self.calls, self.hanging, self.answers, self.uses_disks = Counter(), set(), threading.Event(), False
        self.reader, self.writer = os.pipe()
        self.inflight, self.state = folder / "inflight", folder / "device/state"
        self.state.parent.mkdir(parents=True)
        self.inflight.write_text("   0    0\n")
        self.state.write_text("running\n")
        label = replace(WHOLE, volume=folder.name, volume_uuid=folder.name)
        self.keeper = Mock(awaits_a_label=False, **{"handle.proposed": label})
        self.keeper.device.watch = lambda disks: self.watch()
        self.disk = disk = Mock(spec=MirroredDisk, volume=label.volume, label=label, activity=Activity.QUIET, copy=None)
        disk.keeper_if_owned, disk.records = self.keeper if served else None, Mock(**{"held.return_value": {}})
        disk.guard = lambda keeper, heartbeat, is_idle: self.call("heartbeat" if heartbeat else "guard")
        disk.verify, disk.resync_legs = lambda: self.call("verify"), lambda keeper: self.call("resync")
        disk.check, disk.tend_labels = lambda: self.call("readiness") or label, lambda: self.call("clients")
        executor = Executor(
            disk=disk,
            make_service=lambda: self,
            settings=tuple,
            records_apart=bool,
            gate=Mock(close=AsyncMock(), **{"admits.return_value": False}),
            timeline=Timeline(node="n1", clock=node.clock),
        )
        executor._made()
        machine = Volume(name=label.volume)
        if served:
            machine = replace(machine, state=Serving(), mine=True, tenure=Tenure(gate=Exposure.EXPOSED))
        self.runtime = runtime = VolumeRuntime(
            machine=machine,
            executor=executor,
            background=node.background,
            changed=Mock(),
            finished=Mock(),
            handle=lambda: (1, 1),
            forbid=AsyncMock(return_value=""),
        )
        runtime.feed(LeaseChanged(held=True))
        self.volume = LocalVolume(
            node=node,
            label=label,
            jobs=JobOwner(node.background),
            storage=Mock(disk=disk, **{"luns.devices": {"a": f"/dev/{folder.name}"}}),
            changes=Mock(start_next_step=AsyncMock()),
            runtime=runtime,
            monitor=HealthMonitor(runtime, Mock(**{"look.return_value": {}}), node.batch),
            renamed=Mock(),
            claims={},
            checked_s=node.clock.monotonic_s(),
        )
        self.snapshots = Mock(watch=lambda: self.call("inspect") or (0, ""))
        self.prepare = self.damaged = self.usage = lambda: None

    def call(self, name):
        self.calls[name] += 1
        if name in self.hanging:
            self.answers.wait()

    def watch(self):
        watch = DeviceWatch([f"/proc/self/fd/{self.reader}"], {str(self.inflight): "0 0"})
        sample = watch.is_as_expected
        watch.is_as_expected = lambda: self.call("sample") or sample()
        return watch

    def check(self, served):
        self.call("health")
        return ServiceCheck(uses_disks=self.uses_disks)

    def trouble(self):
        return self.call("services") or ""


class Node:
    def __init__(self, folder):
        self.folder, self.now_s, self.number, self.idle, self.mirrors = folder, 100.0, 0, set(), []
        clock = HostClock(monotonic_s=lambda: self.now_s, unix_ms=lambda: 0, pause_s=Mock())
        unused = {name: Mock() for name in ("config", "records", "gate", "changed", "finished", "forbid", "link_count")}
        self.context = NodeContext(
            clock=clock,
            background=Background(),
            idle_elsewhere=lambda: self.idle,
            devices=dict.fromkeys(WHOLE.wwids, ""),
            other_releases=dict,
            other_links=Mock(),
            **unused,
        )
        self.sweep = Sweep(self.context)

    def add(self, *, served=True):
        self.mirrors.append(made := Mirror(self.context, self.folder / f"v{len(self.mirrors)}", served=served))
        self.sweep.add(made.volume)
        made.disk.wake_keeper()  # A disk does that when it is acquired.
        return made

    async def settle(self, hung=0):
        """Waits until only so many tasks are left."""
        async with asyncio.timeout(30):
            while len(self.context.background._tasks) > hung:
                await asyncio.sleep(0.001)

    async def run(self, seconds, hung=0):
        """Counts the calls of this time anew."""
        await self.settle(hung)
        for made in self.mirrors:
            made.calls.clear()
        for _ in range(round(seconds / SWEEP_S)):
            self.now_s, self.number = self.now_s + SWEEP_S, self.number + 1
            self.sweep.visit(self.number)
            for made in self.mirrors:
                made.runtime.tick()
            await self.settle(hung)
        assert not self.context.background.failing


@pytest.fixture
def play(tmp_path, monkeypatch):
    monkeypatch.setattr(mirror, "guard_interval_s", lambda _: 0)
    monkeypatch.setattr(_watch, "SYS_BLOCK", tmp_path)
    monkeypatch.setattr(_watch, "kernel_name", os.path.basename)
    node = Node(tmp_path)

    async def answering(story):
        try:
            await story(node)
        finally:
            for made in node.mirrors:
                made.answers.set()
                node.sweep.remove(made.volume)
                made.volume.jobs.close()
                os.close(made.reader)
                os.close(made.writer)

    return lambda story: asyncio.run(answering(story))


def test_an_idle_mirror_asks_its_disks_once_in_five_seconds_and_checks_its_service_as_often_as_a_busy_one(play):
    async def story(node):
        idle, busy = node.add(), node.add()
        busy.uses_disks = True
        await node.run(IDLE_AFTER_S + 6)
        await node.run(30)
        common = {"health": 60, "sample": 60, "clients": 15, "services": 15, "heartbeat": 6}
        assert idle.calls == {**common, "verify": 6, "inspect": 1} and idle.volume.is_idle
        assert busy.calls == {**common, "verify": 30, "inspect": 15} and not busy.volume.is_idle

    play(story)


@pytest.mark.parametrize("cause", ["completed I/O", "I/O in flight", "new label", "silent member"])
def test_a_mirror_that_is_no_longer_idle_is_verified_every_second(play, cause):
    async def story(node):
        made = node.add()
        await node.run(IDLE_AFTER_S + 6)
        assert made.volume.is_idle
        made.runtime.changed.reset_mock()
        {
            "completed I/O": lambda: setattr(made, "uses_disks", True),
            "I/O in flight": lambda: made.inflight.write_text("0 1\n"),
            "new label": lambda: setattr(made.disk, "label", replace(made.disk.label, threads=99)),
            "silent member": lambda: setattr(made.disk, "activity", Activity.WAITING),
        }[cause]()
        await node.run({"completed I/O": 1, "silent member": 1.5}.get(cause, SWEEP_S))
        assert made.calls["verify"] and not made.volume.is_idle and made.runtime.changed.called
        await node.run(4)
        assert made.calls["verify"] == 4

    play(story)


@pytest.mark.parametrize("cause", ["announcement", "I/O in flight", "hung sample", "late label"])
def test_only_the_mirror_that_needs_it_is_guarded(play, cause):
    async def story(node):
        made, other = node.add(), node.add()
        await node.run(1)
        {
            "announcement": lambda: os.write(made.writer, b"!"),
            "I/O in flight": lambda: made.inflight.write_text("0 1\n"),
            "hung sample": lambda: made.hanging.add("sample"),
            "late label": lambda: setattr(made.keeper, "awaits_a_label", True),
        }[cause]()
        await node.run(2, hung=cause == "hung sample")
        assert 0 < made.calls["guard"] <= 4 and bool(made.calls["resync"]) is (cause != "late label")
        assert not other.calls["guard"] and not other.calls["resync"]

    play(story)


def test_one_hung_disk_delays_no_other_volume_and_gets_one_call_of_each_kind(play):
    async def story(node):
        hung, *others = (node.add() for _ in range(4))
        for made in node.mirrors:
            made.uses_disks = True
        await node.run(1)
        hung.hanging = {"health", "sample", "verify", "heartbeat", "guard", "resync", "clients", "services", "inspect"}
        hung.calls.clear()
        node.settle = lambda _: others_have_finished(node, others)
        await node.run(10)
        expected = {"health": 20, "sample": 20, "verify": 10, "clients": 5, "services": 5, "inspect": 5, "heartbeat": 2}
        assert [made.calls for made in others] == [expected] * 3
        assert [made.runtime.machine.phase for made in others] == [VolumePhase.SERVING] * 3
        assert set(hung.calls.values()) == {1} and hung.runtime.machine.phase is VolumePhase.SUSPENDED

    async def others_have_finished(node, others):
        swept = [node.sweep._volumes[id(made.volume)] for made in others]
        jobs = [job for one in swept for job in (*one._jobs.values(), one._mirror._guard, one.volume.monitor._job)]
        async with asyncio.timeout(30):
            while any(job.is_running for job in jobs) or any(
                one._mirror._is_sampling or one.volume.runtime.machine.task for one in swept
            ):
                await asyncio.sleep(0.001)

    play(story)


@pytest.mark.parametrize("trouble", ["at the primary", "with a connection"])
def test_a_backup_node_looks_at_an_idle_mirror_every_30_seconds_and_at_once_on_trouble(play, trouble):
    async def story(node):
        made = node.add(served=False)
        await node.run(10)
        assert made.calls["readiness"] == 5
        node.idle.add(made.volume.label.volume_uuid)
        await node.run(3)
        await node.run(60)
        assert made.calls["readiness"] == 2 and not made.volume.unready()
        if trouble == "at the primary":
            node.idle.clear()
        else:
            made.state.write_text("blocked\n")
        await node.run(SWEEP_S if trouble == "at the primary" else 2 + SWEEP_S)
        assert made.calls["readiness"] == 1

    play(story)


def test_an_idle_backup_node_whose_disk_falls_silent_is_no_longer_ready(play):
    async def story(node):
        made = node.add(served=False)
        node.idle.add(made.volume.label.volume_uuid)
        await node.run(5)
        assert made.volume.is_idle and not made.volume.unready()
        made.hanging.add("readiness")
        await node.run(35, hung=1)
        assert made.volume.unready().startswith("its disk has not answered")

    play(story)


def test_a_routine_scan_reads_the_disks_of_idle_mirrors_only_after_a_device_event(monkeypatch):
    listed, generation, read = [Disk(device=name, wwid=name, size_bytes=1, label=None) for name in "ab"], [0], []
    monkeypatch.setattr(disks, "disks", lambda: listed)
    monkeypatch.setattr(disks, "device_generation", lambda: generation[0])
    monkeypatch.setattr(disks, "look_at", lambda device: listed["ab".index(device)])
    monkeypatch.setattr(disks, "look_again", lambda known: read.append(known.device) or known)

    async def story():
        scanner = disks.Disks(Mock())
        for generation[0], expected in ((0, []), (0, ["a", "b"]), (0, ["b"]), (1, ["a", "b"])):
            read.clear()
            assert len(await scanner.scan(routine=True, skipped={"a"})) == 2 and sorted(read) == expected

    asyncio.run(story())


def test_a_node_that_is_short_of_cpu_time_leaves_many_busy_mirrors_to_the_sweep(play):
    """`run` returns only when no keeper polls any more."""

    async def story(node):
        node.context.turns = Turns(1, lambda: node.now_s)
        mirrors = [node.add() for _ in range(mirror.POLLED_MAX + 2)]
        await node.run(2)
        for made in mirrors:
            made.disk.activity = Activity.BUSY
        await node.run(10)
        assert all(20 <= made.calls["guard"] + made.calls["heartbeat"] <= 40 for made in mirrors)

    play(story)


def test_each_copy_begins_with_short_pauses_that_grow_to_the_usual_one(play, monkeypatch):
    pauses = []

    async def record_pause(upkeep, job, keeper, intervals):
        if job is upkeep._repair:
            pauses.append(intervals)

    async def story(node):
        made = node.add()
        for copy in [Mock()] * 20 + [None, Mock()]:
            made.disk.resync_legs = lambda keeper, copy=copy: copy
            made.disk.wake_keeper()
            await node.settle()

    monkeypatch.setattr(mirror.MirrorUpkeep, "_repeat_while_busy", record_pause)
    play(story)
    idle = pauses.index(mirror.GUARDS_PER_REPAIR)
    first, second = pauses[:idle], [pause for pause in pauses[idle:] if pause != mirror.GUARDS_PER_REPAIR]
    assert sum(first[:8]) < 2 * mirror.GUARDS_PER_WINDOW and first[-1] == max(first) == mirror.GUARDS_PER_WINDOW
    assert second[0] == first[0]
