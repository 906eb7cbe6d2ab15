"""State machine, executor and timeline together, over a disk and a service that fail on demand."""

from __future__ import annotations

import asyncio
import errno
import threading
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from fencing.acquisition.timing import StepTime
from fencing.label import Label
from fs.model import GraceStatus
from hactl.background import Background
from hactl.cluster.history.store import History, Takeover
from hactl.cluster.messages import Assignment, OrderNumber
from hactl.protocol.phases import VolumePhase
from hactl.volume.runner import VolumeRuntime
from hactl.volume.state_machine.events import LeaseChanged, RunStep, StepDone, StepFailed, VolumeStep
from hactl.volume.state_machine.machine import Volume
from hactl.volume.steps import departure, executor
from hactl.volume.steps.executor import Executor
from hactl.volume.storage.fenced_disk import FencedDisk, HandleLost
from hactl.volume.timeline import HostClock, Timeline
from tests.fencing.conftest import label_for
from tests.hactl.conftest import PromptFiles
from tests.hactl.volume.fake_service import FakeService


class Ports(FakeService):
    """Disk, service and gate in one: records every call, and raises what `raises` has for it."""

    def __init__(self) -> None:
        self.calls: list[str] = []
        self.raises: dict[str, Exception] = {}
        self.reclaimed = self.stamps = 0
        self.ruined = False
        self.admitting = True
        self.writes_after_unmount = False
        self.records_apart = True
        self.has_source = self.inherited_nfsd = False
        self.spec = SimpleNamespace(grace_s=10, nfs3=False)

    def _call(self, name: str) -> None:
        self.calls.append(name)
        if name in self.raises:
            raise self.raises[name]

    volume = "v1"
    answers = 0

    @property
    def records(self) -> Ports:
        return self

    def withdraw(self, volume: str, order: OrderNumber) -> None:
        self._call("withdraw")

    def io_done(self) -> int:
        return len(self.calls)

    def acquire(self) -> list[StepTime]:
        self._call("acquire")
        now = time.monotonic()
        return [
            StepTime(lun="lun1", step=step, start=now, end=now) for step in ("read", "register", "read", "label write")
        ]

    def verify(self) -> None:
        self._call("verify")

    def release(self) -> None:
        self._call("release")

    def is_unreachable(self, error: Exception) -> bool:
        return False

    def forget(self, *, drained: bool) -> None:
        self._call("forget")

    def prepare(self) -> None:
        pass

    ensure_prepared = assemble = disassemble = thaw = prepare
    handle = None

    def mount(self, *, expect_clean: bool) -> str:
        self._call("mount")
        self.expected_clean = expect_clean
        return "journal replayed"

    def import_legacy_records(self) -> str:
        self._call("import")
        return "moved off the file system"

    def note(self, change: Callable[[Label], Label]) -> None:
        self._call("write-label")
        self.records_apart = change(label_for("naa.1")).records_apart

    def remove_source(self) -> None:
        if self.has_source:
            self._call("remove-legacy")
            self.has_source = False

    def check_writes(self) -> None:
        pass

    def damaged(self) -> bool:
        return self.ruined

    def start(self) -> str:
        self._call("start-units")
        return ""

    def stop_units(self, within_s: float) -> str:
        self._call("stop-units" if within_s else "kill-units")
        return ""

    def flush(self) -> None:
        self._call("flush")

    def recall_delegations(self, within_s: float) -> str:
        self._call("recall")
        return ""

    def note_admitting(self) -> None:
        self.stamps += 1

    def reset(self) -> bool:
        self._call("reset")
        return True

    def start_tracking(self) -> None:
        self._call("track")

    def start_nfsd(self) -> bool:
        self._call("export")
        return not self.inherited_nfsd

    def answered_elsewhere(self) -> bool:
        self._call("listen")
        return False

    def gate(self) -> None:
        pass

    def wake_clients(self) -> None:
        self._call("wake")

    def after_grace(self) -> None:
        pass

    def grace_status(self) -> GraceStatus:
        self._call("grace")
        self.reclaimed += 1
        return GraceStatus(
            active=self.reclaimed < 2, known=2, returned=self.reclaimed, reclaimed=self.reclaimed, states=0
        )

    def finish_requests(self, within_s: float) -> None:
        self._call("finish-requests")

    def remove_address(self) -> None:
        self._call("remove-address")

    def stop_nfsd(self) -> None:
        self._call("stop-export")

    in_place = False

    def seals_in_place(self, file_system):
        return self.in_place

    def stop_tracking(self, keep_idle=False):
        if not keep_idle and self.calls[-1:] != ["stop-tracking"]:
            self._call("stop-tracking")

    def end_background_io(self):
        self.is_quiet = True

    def seal(self, file_system=None):
        if file_system:
            return FencedDisk.seal(self, file_system)
        self._call("seal")
        return True

    def deactivate(self, force: bool) -> None:
        self._call("force-unmount" if force else "unmount")


class GateOf:
    def __init__(self, ports: Ports) -> None:
        self._ports = ports

    async def open(self, volume: str, gate: object) -> bool:
        self._ports._call("gate-open")
        return True

    def nfsd_started(self, volume: str) -> None:
        pass

    def admits(self, volume: str) -> bool:
        return self._ports.admitting

    async def shut(self, volume: str) -> None:
        self._ports._call("gate-shut")

    close = shut


class Rig:
    """One runtime over one set of ports, driven on a real event loop."""

    def __init__(self) -> None:
        self.skipped_s = 0.0
        self.ports = Ports()
        self.takeovers: list[Takeover] = []
        clock = HostClock(
            monotonic_s=lambda: time.monotonic() + self.skipped_s,
            unix_ms=lambda: time.time() * 1000,
            pause_s=time.sleep,
        )
        self.runtime = VolumeRuntime(
            forbid=AsyncMock(return_value=""),
            machine=Volume(name="v1"),
            executor=Executor(
                disk=self.ports,
                make_service=lambda: self.ports,
                settings=lambda: None,
                records_apart=lambda: self.ports.records_apart,
                gate=GateOf(self.ports),
                timeline=Timeline(node="n2", clock=clock),
            ),
            background=Background(),
            changed=lambda: None,
            finished=self.takeovers.append,
            handle=lambda: (0xAB, 5),
        )

    def assign(self, number: int, *, mine: bool = True, stop: bool = False, **more: str) -> None:
        self.runtime.assigned(
            Assignment(
                order=OrderNumber(term=1, number=number),
                node="n2",
                stop=stop,
                cause="n1 is overdue and revoked",
                source="n1",
                leader="n3",
                heard_unix_ms=1000,
                overdue_unix_ms=1800,
                decided_unix_ms=1850,
                **more,
            ),
            mine,
        )

    async def until(self, done: Callable[[], bool]) -> None:
        async with asyncio.timeout(20):
            while not done():
                await asyncio.sleep(0.005)


def test_a_takeover_runs_in_order_and_every_step_is_recorded() -> None:
    async def go() -> None:
        rig = Rig()
        rig.runtime.feed(LeaseChanged(held=True))
        rig.assign(1)
        await rig.until(lambda: rig.runtime.machine.phase is VolumePhase.SERVING)
        assert rig.ports.calls[:7] == ["acquire", "mount", "track", "export", "verify", "gate-open", "wake"]
        assert rig.ports.calls[7] == "start-units"
        (takeover,) = rig.takeovers
        names = [step.name for step in takeover.steps]
        assert names[:2] == ["detect", "decide"]
        assert {"fence", "replay", "export", "address", "reclaim"} <= set(names)
        assert takeover.steps[names.index("fence")].detail == "lun1: 2 x read, register"
        assert (takeover.source, takeover.target, takeover.epoch, takeover.verdict) == ("n1", "n2", 5, "serving")
        assert (takeover.steps[0].node, takeover.steps[0].start_unix_ms) == ("n3", 1000)

    asyncio.run(go())


@pytest.mark.parametrize("writes_later", [False, True])
def test_a_move_is_reported_before_the_unmount_unless_the_label_must_still_be_written(writes_later):
    async def go():
        rig, released = Rig(), []
        rig.ports.writes_after_unmount = writes_later
        rig.runtime.feed(LeaseChanged(held=True))
        rig.assign(1)
        await rig.until(lambda: rig.runtime.machine.phase is VolumePhase.SERVING)
        timeline = rig.runtime.executor.timeline
        rig.runtime.changed = lambda: rig.runtime.machine.holding or released.append(timeline.left)
        rig.assign(2, mine=False)
        await rig.until(lambda: rig.runtime.machine.phase is VolumePhase.STANDBY)
        assert "unexport" in released[0] and ("unmount" in released[0]) is writes_later and timeline.sealed

    asyncio.run(go())


async def serve_and_leave(rig):
    rig.runtime.feed(LeaseChanged(held=True))
    rig.assign(1)
    await rig.until(lambda: rig.runtime.machine.phase is VolumePhase.SERVING)
    rig.assign(2, mine=False)
    await rig.until(lambda: rig.runtime.machine.phase is VolumePhase.STANDBY)


@pytest.mark.parametrize(("in_place", "order"), [(True, ["seal", "stop-tracking"]), (False, ["stop-tracking", "seal"])])
def test_a_move_waits_for_the_end_of_the_recorder_only_if_the_seal_needs_its_disk(in_place, order, monkeypatch):
    monkeypatch.setattr("hactl.volume.steps.executor.SEALED_REST_S", 0)
    rig = Rig()
    rig.ports.in_place = in_place
    asyncio.run(serve_and_leave(rig))
    calls = dict.fromkeys(call for call in rig.ports.calls if call in {*order, "force-unmount"})
    assert list(calls) == [*order, "force-unmount"]


@pytest.mark.parametrize("sealed", [True, False])
def test_the_unmount_is_put_off_only_if_the_next_primary_does_not_wait_for_it(sealed, monkeypatch):
    rig, sleep, rest_s = Rig(), asyncio.sleep, 3600

    async def noting_the_rest(seconds):
        if seconds == rest_s:
            rig.ports.calls.append("holding" if rig.runtime.machine.holding else "rest")
        else:
            await sleep(seconds)

    monkeypatch.setattr("hactl.volume.steps.executor.SEALED_REST_S", rest_s)
    monkeypatch.setattr(asyncio, "sleep", noting_the_rest)
    rig.ports.seal = lambda _: sealed
    asyncio.run(serve_and_leave(rig))
    calls = [call for call in rig.ports.calls if call in {"holding", "rest", "unmount", "force-unmount"}]
    assert calls == (["rest", "force-unmount"] if sealed else ["unmount"]) and rig.ports.is_quiet


@pytest.mark.parametrize(
    ("order", "clean"),
    [({"sealed": True}, True), ({"sealed": True, "fenced": "reservation"}, False), ({"left": "seal 9 ms"}, False)],
)
def test_the_mount_expects_a_clean_journal_only_after_an_orderly_move(order, clean):
    async def go():
        rig = Rig()
        rig.assign(1, **order)
        await rig.until(lambda: "track" in rig.ports.calls)
        assert rig.ports.expected_clean is clean

    asyncio.run(go())


IMPORT = ["import", "write-label", "remove-legacy"]


@pytest.mark.parametrize(
    ("imported", "inherited_nfsd", "calls"),
    [
        (False, False, IMPORT),
        (True, False, ["remove-legacy"]),
        (True, True, ["remove-legacy"]),
    ],
)
def test_legacy_records_are_imported_once_while_nfsd_is_stopped(
    imported: bool, inherited_nfsd: bool, calls: list[str]
) -> None:
    async def go() -> None:
        rig = Rig()
        rig.ports.records_apart, rig.ports.has_source, rig.ports.inherited_nfsd = imported, True, inherited_nfsd
        rig.runtime.feed(LeaseChanged(held=True))
        rig.assign(1)
        await rig.until(lambda: rig.runtime.machine.phase is VolumePhase.SERVING)
        assert rig.ports.calls[1 : len(calls) + 4] == ["mount", *calls, "track", "export"]
        notes = [step.detail for step in rig.takeovers[0].steps if step.name == "records"]
        assert notes == ([] if imported else ["moved off the file system"])

    asyncio.run(go())


@pytest.mark.parametrize("failing", ["import", "write-label"])
def test_a_node_that_cannot_write_the_import_leaves_the_legacy_records_to_the_next_one(failing: str) -> None:
    async def go() -> None:
        rig = Rig()
        rig.ports.records_apart, rig.ports.has_source = False, True
        rig.ports.raises[failing] = OSError("no answer")
        rig.runtime.feed(LeaseChanged(held=True))
        rig.assign(1)
        await rig.until(lambda: "unmount" in rig.ports.calls)
        assert "track" not in rig.ports.calls
        assert rig.ports.has_source and not rig.ports.records_apart

    asyncio.run(go())


def test_a_handle_lost_while_serving_unmounts_by_force_and_logs_why(caplog) -> None:
    async def go() -> None:
        rig = Rig()
        rig.runtime.feed(LeaseChanged(held=True))
        rig.assign(1)
        await rig.until(lambda: rig.runtime.machine.phase is VolumePhase.SERVING)
        rig.ports.raises["verify"] = HandleLost("my key is not registered any more")
        rig.ports.calls.clear()
        await rig.until(lambda: rig.runtime.machine.phase is VolumePhase.STANDBY)
        calls = [call for call in rig.ports.calls if call != "verify"]
        assert calls[:7] == [
            "gate-shut",
            "remove-address",
            "kill-units",
            "stop-export",
            "stop-tracking",
            "force-unmount",
            "forget",
        ]
        assert any("my key is not registered any more" in line for line in caplog.messages)

    asyncio.run(go())


def test_a_planned_move_answers_running_requests_before_the_address_goes() -> None:
    async def go() -> None:
        rig = Rig()
        rig.runtime.feed(LeaseChanged(held=True))
        rig.assign(1)
        await rig.until(lambda: rig.runtime.machine.phase is VolumePhase.SERVING)
        rig.ports.calls.clear()
        rig.assign(2, mine=False)
        await rig.until(lambda: rig.runtime.machine.phase is VolumePhase.STANDBY)
        calls = [call for call in rig.ports.calls if call != "verify"]
        assert calls[:8] == [
            "withdraw",
            "stop-units",
            "flush",
            "recall",
            "finish-requests",
            "gate-shut",
            "remove-address",
            "stop-export",
        ]

    asyncio.run(go())


def test_services_that_take_long_to_stop_are_progress_for_a_limited_time(monkeypatch: pytest.MonkeyPatch) -> None:
    async def go() -> None:
        rig, stopped = Rig(), threading.Event()
        monkeypatch.setattr(departure, "UNITS_S", 1.1)
        monkeypatch.setattr(rig.ports, "stop_units", lambda within_s: str(stopped.wait()))
        work = rig.runtime.executor
        first = work.progress(VolumeStep.SHUT)
        left = asyncio.get_running_loop().create_task(work.run(RunStep(step=VolumeStep.SHUT)))
        try:
            await rig.until(lambda: work.progress(VolumeStep.SHUT) != first)
            second = work.progress(VolumeStep.SHUT)
            await rig.until(lambda: work.progress(VolumeStep.SHUT) != second)
            await asyncio.sleep(1.2)
            last = work.progress(VolumeStep.SHUT)
            await asyncio.sleep(1.2)
            assert work.progress(VolumeStep.SHUT) == last
        finally:
            stopped.set()
        assert await left == StepDone(step=VolumeStep.SHUT)

    asyncio.run(go())


def test_what_hangs_after_the_services_stopped_is_no_progress(monkeypatch: pytest.MonkeyPatch) -> None:
    async def go() -> None:
        rig, begun, ended = Rig(), threading.Event(), threading.Event()
        monkeypatch.setattr(rig.ports, "remove_address", lambda: begun.set() or ended.wait())
        work = rig.runtime.executor
        left = asyncio.get_running_loop().create_task(work.run(RunStep(step=VolumeStep.SHUT)))
        try:
            await rig.until(begun.is_set)
            first = work.progress(VolumeStep.SHUT)
            await asyncio.sleep(1.2)
            assert work.progress(VolumeStep.SHUT) == first
        finally:
            ended.set()
        assert await left == StepDone(step=VolumeStep.SHUT)

    asyncio.run(go())


def test_the_address_goes_though_an_operation_of_a_client_hangs(monkeypatch: pytest.MonkeyPatch) -> None:
    async def go() -> None:
        rig, disk_answers = Rig(), threading.Event()
        monkeypatch.setattr(departure, "FINISH_S", 0.01)
        monkeypatch.setattr(rig.ports, "finish_requests", lambda within_s: disk_answers.wait())
        left = asyncio.get_running_loop().create_task(rig.runtime.executor.run(RunStep(step=VolumeStep.SHUT)))
        await rig.until(lambda: "gate-shut" in rig.ports.calls)
        disk_answers.set()
        assert await left == StepDone(step=VolumeStep.SHUT)
        assert "NOT ALL ANSWERED" in rig.runtime.executor.timeline.steps[1].detail

    asyncio.run(go())


def test_a_failed_takeover_is_recorded_with_its_reason() -> None:
    async def go() -> None:
        rig = Rig()
        rig.ports.raises["mount"] = OSError("bad superblock")
        rig.runtime.feed(LeaseChanged(held=True))
        rig.assign(1)
        await rig.until(lambda: bool(rig.takeovers) and rig.runtime.machine.phase is VolumePhase.STANDBY)
        assert rig.takeovers[0].verdict == "failed"
        assert "bad superblock" in rig.takeovers[0].cause
        assert rig.runtime.machine.failed == OrderNumber(term=1, number=1)

    asyncio.run(go())


async def fail_to_mount(rig: Rig) -> None:
    rig.ports.raises["mount"] = OSError("bad superblock")
    rig.assign(1)


async def lose_the_handle_in_grace(rig: Rig) -> None:
    rig.assign(1)
    await rig.until(lambda: rig.ports.reclaimed == 1)
    rig.ports.raises["verify"] = HandleLost("my key is not registered any more")


@pytest.mark.parametrize("end", [fail_to_mount, lose_the_handle_in_grace])
def test_a_volume_is_left_in_order_though_nothing_can_be_recorded(end: Callable[[Rig], Awaitable[None]]) -> None:
    """/var is full: the history and the report of the new state both fail."""

    def fail(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    async def go() -> None:
        rig = Rig()
        rig.runtime.finished = rig.runtime.changed = fail
        rig.runtime.feed(LeaseChanged(held=True))
        await end(rig)
        await rig.until(lambda: "forget" in rig.ports.calls and rig.runtime.machine.phase is VolumePhase.STANDBY)
        assert rig.ports.calls[-7:-2] == ["gate-shut", "remove-address", "kill-units", "stop-export", "stop-tracking"]

    asyncio.run(go())


@pytest.mark.parametrize("full", [False, True])
def test_an_order_to_leave_is_on_record_before_it_is_reported(full: bool) -> None:
    """Where /run takes no file, a restarted hactld would not know: the node must be seen to have left."""

    async def go() -> None:
        rig = Rig()
        rig.runtime.feed(LeaseChanged(held=True))
        rig.assign(1)
        await rig.until(lambda: rig.runtime.machine.phase is VolumePhase.SERVING)
        if full:
            rig.ports.raises["withdraw"] = OSError(errno.ENOSPC, "No space left on device")
        reports = []
        rig.runtime.changed = lambda: reports.append(
            (rig.runtime.machine.phase, rig.runtime.may_serve, "withdraw" in rig.ports.calls)
        )
        rig.assign(2, mine=False)
        await rig.until(lambda: rig.runtime.machine.phase is VolumePhase.STANDBY)
        assert reports[0][2] and reports[-1] == (VolumePhase.STANDBY, False, True)
        assert all(may_serve for phase, may_serve, _ in reports if phase is not VolumePhase.STANDBY) is full

    asyncio.run(go())


def test_a_step_fails_if_it_is_unknown_whether_it_is_allowed() -> None:
    async def forbid(volume: str, step: VolumeStep) -> str:
        raise KeyError(volume)

    async def go() -> None:
        rig = Rig()
        rig.runtime.forbid = forbid
        rig.assign(1)
        await rig.until(lambda: rig.runtime.machine.failed == OrderNumber(term=1, number=1))
        assert rig.ports.calls == []

    asyncio.run(go())


def test_every_step_has_a_way_to_be_run_and_answers_with_a_value() -> None:
    async def go() -> None:
        rig = Rig()
        for step in VolumeStep:
            answer = await rig.runtime.executor.run(RunStep(step=step))
            assert isinstance(answer, StepDone)
        rig.ports.raises = dict.fromkeys(set(rig.ports.calls), OSError("broken"))
        for step in VolumeStep:
            failed = await rig.runtime.executor.run(RunStep(step=step))
            assert isinstance(failed, StepFailed)
            assert "broken" in failed.text
            assert not failed.lost

    asyncio.run(go())


def test_a_file_system_that_shut_itself_down_is_left_and_reported_as_failed() -> None:
    """Found by the simulation: the disk reported a good handle, and every client got I/O errors for ever."""

    async def go() -> None:
        rig = Rig()
        rig.runtime.feed(LeaseChanged(held=True))
        rig.assign(1)
        await rig.until(lambda: rig.runtime.machine.phase is VolumePhase.SERVING)
        rig.ports.ruined = True
        rig.ports.calls.clear()
        await rig.until(lambda: rig.runtime.machine.phase is VolumePhase.STANDBY)
        assert "force-unmount" in rig.ports.calls
        assert rig.runtime.machine.failed == OrderNumber(term=1, number=1)
        assert "shut itself down" in rig.runtime.machine.failure

    asyncio.run(go())


def test_a_shortage_of_this_node_is_no_fault_of_the_disk() -> None:
    async def go() -> None:
        rig = Rig()
        rig.runtime.feed(LeaseChanged(held=True))
        rig.assign(1)
        await rig.until(lambda: rig.runtime.machine.phase is VolumePhase.SERVING)
        rig.ports.calls.clear()
        rig.ports.raises["verify"] = OSError(errno.EMFILE, "too many open files")
        await rig.until(lambda: rig.ports.calls.count("verify") > 3)
        rig.ports.raises.clear()
        rig.ports.calls.clear()
        await rig.until(lambda: rig.runtime.machine.running is None)
        assert rig.runtime.machine.phase is VolumePhase.SERVING and rig.runtime.machine.failure == ""
        assert "gate-shut" not in rig.ports.calls

    asyncio.run(go())


def test_a_disk_that_this_node_could_not_check_for_long_is_in_doubt(monkeypatch: pytest.MonkeyPatch) -> None:
    """Or a node without descriptors would serve for ever what another one may have taken."""
    monkeypatch.setattr(executor, "SHORTAGE_S", 0.0)

    async def go() -> None:
        rig = Rig()
        rig.ports.raises["verify"] = OSError(errno.EMFILE, "too many open files")
        failed = await rig.runtime.executor.run(RunStep(step=VolumeStep.VERIFY))
        assert isinstance(failed, StepFailed) and failed.silent
        assert "this node is out of file descriptors" in failed.text

    asyncio.run(go())


def test_the_history_of_the_taker_itself_accepts_its_takeover(tmp_path: Path) -> None:
    """The last node that lives cannot get it back from another one."""

    async def go() -> None:
        rig, history = Rig(), History(tmp_path / "history", PromptFiles(), tmp_path / "former")
        rig.runtime.feed(LeaseChanged(held=True))
        rig.assign(1)
        await rig.until(lambda: bool(rig.takeovers))
        history.add(history.make("takeover", rig.takeovers[0].as_json(), 0))
        assert [entry.verdict for entry in await history.read()] == ["serving"]

    asyncio.run(go())


def test_no_grace_period_is_ended_behind_a_closed_gate():
    async def go():
        rig, look = Rig(), RunStep(step=VolumeStep.WATCH_GRACE)
        rig.ports.admitting, rig.ports.reclaimed = False, 5
        assert not (await rig.runtime.executor.run(look)).settled and "grace" not in rig.ports.calls
        rig.ports.admitting = True
        assert (await rig.runtime.executor.run(look)).settled

    asyncio.run(go())


@pytest.mark.parametrize("admitting", [True, False])
def test_clients_are_called_in_and_after_the_grace_period_but_never_behind_a_closed_gate(admitting):
    async def go():
        rig, calls = Rig(), []
        rig.ports.admitting, rig.ports.call_clients = admitting, calls.append
        rig.ports.save_peers = rig.ports.tend_labels = lambda: None
        await rig.runtime.executor.run(RunStep(step=VolumeStep.WATCH_GRACE))
        await rig.runtime.executor.tend_clients()
        assert len(calls) == 2 * admitting

    asyncio.run(go())


@pytest.mark.parametrize("admitting", [True, False])
def test_the_recorder_learns_whether_clients_get_through(admitting):
    async def go():
        rig = Rig()
        rig.runtime.feed(LeaseChanged(held=True))
        rig.assign(1)
        await rig.until(lambda: rig.runtime.machine.phase is VolumePhase.SERVING)
        rig.ports.admitting, rig.ports.stamps = admitting, 0
        rig.runtime.beat()
        assert rig.ports.stamps == admitting

    asyncio.run(go())


@pytest.mark.parametrize("seen", [{}, {"after_stop": True}, {"left_unix_ms": 1}, {"heard_unix_ms": 1}])
def test_an_outage_whose_beginning_the_leader_did_not_see_counts_as_a_long_one(seen):
    async def go():
        runtime, order = Rig().runtime, OrderNumber(term=1, number=1)
        runtime.executor.timeline.clock = HostClock(monotonic_s=lambda: 100, unix_ms=lambda: 0, pause_s=time.sleep)
        runtime.assigned(Assignment(order=order, node="n2", source="n1", outage_ms=0, ordered=True, **seen), True)
        assert runtime.overdue == (not seen)

    asyncio.run(go())


@pytest.mark.parametrize(("waits_for", "stays"), [("the CPU", True), ("its queue", True), ("the disk", False)])
def test_only_the_time_at_the_disk_counts_against_it(waits_for, stays):
    async def go() -> None:
        rig, asked, answers = Rig(), threading.Event(), threading.Event()
        runtime = rig.runtime
        runtime.feed(LeaseChanged(held=True))
        rig.assign(1)
        await rig.until(lambda: runtime.machine.is_at_rest)
        rig.ports.verify = lambda: asked.set() or answers.wait(60)
        if waits_for == "its queue":
            runtime.forbid = lambda *step: asyncio.Event().wait()
        await rig.until(lambda: runtime.machine.running and (asked.is_set() or waits_for == "its queue"))
        for skipped_s in [20] if waits_for == "the CPU" else [0.5] * 40:
            rig.skipped_s += skipped_s
            runtime.beat()
        answers.set()
        assert (runtime.machine.phase is VolumePhase.SERVING) is stays

    asyncio.run(go())
