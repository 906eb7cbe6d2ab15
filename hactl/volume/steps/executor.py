"""Carries out the steps of one volume, on its disks, its file system and its address."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import replace
from functools import partial
from typing import Any, TypeVar, assert_never

from fencing.errors import is_shortage
from fencing.label import Label
from fs._service import VolumeService
from fs._units import Units
from fs.address._floating_ip import FloatingAddress
from fs.errors import Busy, FsError
from fs.health.faults import ServiceCheck, ServiceFault
from fs.model import GraceStatus, Usage
from fs.mount._file_system import MAKE_WITHIN_S, Snapshots
from fs.nfs.load.statistics import NfsLoad
from fs.nfs.load.traffic import TrafficCounters
from hactl.background import in_pool
from hactl.cluster.messages import ClientCounts
from hactl.errors import HaError
from hactl.volume.state_machine.events import RunStep, StepDone, StepFailed, VolumeStep
from hactl.volume.state_machine.machine import DOUBT_MS
from hactl.volume.steps.departure import Departure
from hactl.volume.steps.full_pool import NO_SPACE, Refusals
from hactl.volume.steps.gate import GateKeeper
from hactl.volume.steps.reclaim import ReclaimWatch
from hactl.volume.steps.threads import BlockingCalls
from hactl.volume.storage.fenced_disk import FencedDisk, HandleLost
from hactl.volume.timeline import Timeline
from nodewatch.ipc._client import NodeWatchUnreachable

T = TypeVar("T")
RunCall = Callable[[Callable[[], Any]], Awaitable[Any]]
SHORTAGE_S = (DOUBT_MS - 500) / 1000
"""Just before the machine would call the disk silent."""
SHORTAGE_RETRY_S = 0.1
SEALED_REST_S = 1.0
"""How long the unmount of a sealed file system is put off. It only frees memory, and meanwhile the takeover needs the
CPUs: this node may be the leader, a host of its disks, or a virtual machine on the same host as the next primary."""
GRACE_LOOK_S = 0.5
"""How long WATCH_GRACE waits for the service's thread. Only a silent disk may make that step overdue."""
_WRITING_STEPS = (VolumeStep.ACQUIRE, VolumeStep.MOUNT, VolumeStep.TRACK, VolumeStep.EXPORT)
_STARTING_STEPS = (
    VolumeStep.LISTEN,
    VolumeStep.MOUNT,
    VolumeStep.TRACK,
    VolumeStep.EXPORT,
    VolumeStep.OPEN,
    VolumeStep.RESTART,
)
"""The steps of a start that run on the service's thread."""


def repair_advice(volume: str) -> str:
    return f"run `hactl volume stop {volume}` and `hactl volume check {volume} --repair`"


class NodeExhausted(Exception):
    """This node lacked descriptors, memory or threads for too long: the disk was not asked."""


class FileSystemDamaged(Exception):
    """The mounted file system shut itself down after an error: it serves nobody any more, whatever the disk reports."""


class Executor(BlockingCalls):
    """Runs one step at a time, and CLOSE beside it."""

    def __init__(
        self,
        *,
        disk: FencedDisk,
        make_service: Callable[[], VolumeService],
        settings: Callable[[], object],
        records_apart: Callable[[], bool],
        gate: GateKeeper,
        may_open: Callable[[], bool] = lambda: True,
        keepalive: Callable[[], None] = lambda: None,
        timeline: Timeline,
    ) -> None:
        """`records_apart` returns whether the label says that the client records are beside it. If not, they are
        imported at the next mount."""
        super().__init__(disk.volume, make_service, settings, timeline)
        self.disk = disk
        self._volume = disk.volume
        self._records_apart = records_apart
        self._keepalive = keepalive
        self._gate = gate
        self._may_open = may_open
        self._gate_turn = asyncio.Lock()
        """Keeps CLOSE from taking a view that was made before an OPEN for its confirmation."""
        self._reclaim = ReclaimWatch()
        self._grace_look: asyncio.Future[bool] | None = None
        self._sound_s, self._acquiring = self._now_s(), False
        self.departure = Departure(self._volume, self, gate)
        self.hangs = False
        """A thread of nfsd hangs. A flush would then seem to make progress for as long as other clients read."""

    @property
    def clients(self) -> ClientCounts | None:
        """While the volume is served."""
        return self._reclaim.clients

    @property
    def address(self) -> FloatingAddress | None:
        """For the calls that need no thread. It is None until the volume is first prepared."""
        service = self._service
        return service.address if service is not None else None

    @property
    def needs_daemon(self) -> bool:
        return (service := self._service) is not None and service.needs_daemon()

    async def run(self, run: RunStep) -> StepDone | StepFailed:
        """Every exception becomes a StepFailed."""
        if run.step in _STARTING_STEPS:
            self._activity.begin_step()
        try:
            settled = await self._run(run)
        except Exception as failed:
            lost, damaged = isinstance(failed, HandleLost), isinstance(failed, FileSystemDamaged)
            if (damaged or (run.step in _WRITING_STEPS and not lost)) and self._refusals().explain_failure:
                return StepFailed(step=run.step, text=NO_SPACE, no_space=True)
            text = str(failed) if lost or damaged else f"{type(failed).__name__}: {failed}"
            away = self.disk.is_unreachable(failed)
            return StepFailed(step=run.step, text=text, lost=lost, damaged=damaged, unreachable=away)
        return StepDone(step=run.step, settled=settled)

    def _refusals(self) -> Refusals:
        service = self._service
        return Refusals(self._now_s() - service.space.since_refusal_s() if service else -math.inf, self._sound_s)

    async def _run(self, run: RunStep) -> bool:
        """`StepDone.settled`"""
        match run.step:
            case VolumeStep.LISTEN:
                return await self._listen()
            case VolumeStep.CLOSE:
                async with self._gate_turn:
                    await self._gate.close(self._volume)
            case VolumeStep.ACQUIRE:
                self._sound_s, self._acquiring = self._now_s(), True
                try:
                    self.timeline.add_acquisition(await self.on_disk(self.disk.acquire))
                finally:
                    self._acquiring = False
            case VolumeStep.VERIFY | VolumeStep.WATCH_GRACE:
                return await self._insist(run)
            case VolumeStep.MOUNT:
                await self.on_service(partial(self._mount, asyncio.get_running_loop()))
                if not self._records_apart():
                    await self._import_records()
            case VolumeStep.TRACK:
                self._reclaim, self._grace_look = ReclaimWatch(), None
                await self.timed(run.step, lambda service: service.nfs.start_tracking())
            case VolumeStep.EXPORT:
                await self.timed(run.step, self._start_nfsd)
            case VolumeStep.OPEN:
                return await self._open()
            case VolumeStep.RESTART:
                await self._gate.shut(self._volume)
                await self.timed(VolumeStep.UNEXPORT, lambda service: service.nfs.stop_nfsd())
            case VolumeStep.RESET:
                await self._gate.shut(self._volume)
                return await self.on_service(lambda service: service.reset())
            case VolumeStep.SHUT:
                forced = run.forced or self.hangs
                if not run.forced:
                    await (self.departure.finish_requests() if forced else self.departure.prepare())
                with self.timeline.time(run.step):
                    await self._gate.shut(self._volume)
                    await self.on_service(lambda service: service.remove_address())
                self._reclaim = ReclaimWatch()
                if forced:
                    await self.on_service(lambda service: service.thaw())
                    await self.on_units(lambda service: service.stop_units(0))
            case VolumeStep.UNEXPORT:
                await self.timed(run.step, lambda service: service.nfs.stop_nfsd())
            case VolumeStep.UNTRACK:
                await self.timed(run.step, self._untrack)
            case VolumeStep.SEAL:
                await self.finish_long_calls()
                with self.timeline.time(run.step):
                    return await self.on_service(lambda service: self.disk.seal(service.file_system))
            case VolumeStep.UNMOUNT:
                if run.sealed:
                    await asyncio.sleep(SEALED_REST_S)
                await self.finish_long_calls()
                with self.timeline.time(run.step):
                    forced = await self.on_service(lambda service: self._unmount(service, force=run.forced))
                await self.on_service(lambda _: self.disk.disassemble())
                return not forced
            case VolumeStep.RELEASE:
                await self.on_disk(self.disk.release)
            case VolumeStep.FORGET:
                await self.on_disk(lambda: self.disk.forget(drained=run.drained))
            case _ as unreachable:
                assert_never(unreachable)
        return True

    def progress(self, running: VolumeStep | None) -> int:
        """Changes while a step that may rightly take long makes progress. A journal replay, a flush and a resize take
        as long as there is to read and write, and the services get `UNITS_S` to stop."""
        if running is VolumeStep.ACQUIRE:
            return self.disk.answers
        active = self._activity.progress() if running in _STARTING_STEPS else 0
        if running in (VolumeStep.MOUNT, VolumeStep.SEAL, VolumeStep.UNMOUNT) and self._service is not None:
            return active + self._service.file_system.io_done()
        if running is VolumeStep.SHUT and not self.hangs:
            waited_for = self._service.file_system.io_done() if self._long_calls and self._service is not None else 0
            return waited_for + round(min(self._now_s(), self._busy_until_s))
        return active

    # -- calls beside the steps ----------------------------------------------------------------------------------------

    async def check_service(self, served: bool, run: RunCall = in_pool) -> ServiceCheck:
        service, was_open = self._service, self._gate.is_open(self._volume)
        if service is None:
            return ServiceCheck()
        try:
            check: ServiceCheck = await run(lambda: service.check(served))
        except Exception:
            if service is self._service:
                raise
            # New settings replaced the service, which closed the sockets that the check was using.
            return await self.check_service(served, run)
        if self._refusals().is_full(self._now_s(), acquiring=self._acquiring):
            check = replace(check, faults={**check.faults, ServiceFault.SPACE: NO_SPACE})
        if not served or (was_open and self._gate.is_open(self._volume)):
            return check
        # Without BPF, node watch closes the gate by removing the floating IP.
        gone = (ServiceFault.ADDRESS, ServiceFault.ROUTE)
        faults = {fault: text for fault, text in check.faults.items() if fault not in gone}
        blocked = "hactl-nodewatch blocks the floating IP; see `journalctl -u hactl-nodewatch`"
        return replace(check, faults={**faults, ServiceFault.GATE: blocked})

    def note_admitting(self) -> None:
        """Without this call, the recorder keeps clients that nfsd drops. No thread is used, which might be late."""
        if self._service is not None and self._gate.admits(self._volume):
            self._service.nfs.tracker.note_admitting()

    async def nfs_load(self) -> NfsLoad | None:
        """Does not queue behind the volume's threads, which may be waiting for the disk."""
        return await in_pool(self._service.nfs.governor.load) if self._service else None

    async def traffic(self) -> TrafficCounters | None:
        """Like `nfs_load`, it does not wait for the volume's threads."""
        return await in_pool(self._service.nfs.traffic) if self._service else None

    async def change_exports(self, newest: Callable[[], Label]) -> None:
        """Applies the exports of the label to the present service, which is replaced when the volume has left."""

        def change(service: VolumeService) -> None:
            label, self._made_with = newest(), None
            service.change_exports(label.clients, label.exports)

        await self.on_service(change)

    async def silence(self) -> None:
        """After the handle was lost: nothing is acknowledged to anybody any more, whatever step hangs."""
        await self._gate.shut(self._volume)
        await in_pool(Units(self._volume).kill)

    async def _announce(self) -> None:
        self._keepalive()

    def _on_loop(self, loop: asyncio.AbstractEventLoop, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Lets another thread wait for work that involves node watch. Raises OSError if it fails."""
        try:
            asyncio.run_coroutine_threadsafe(work(), loop).result(2 * self._gate.wait_s)
        except (HaError, FsError, NodeWatchUnreachable, TimeoutError) as error:
            raise OSError(f"hactl-nodewatch could not be told in time: {error}") from error

    # -- steps ---------------------------------------------------------------------------------------------------------

    async def _listen(self) -> bool:
        start_s = self._now_s()
        answered = await self.on_service(lambda service: service.answered_elsewhere())
        self.timeline.add("listen", start_s, "another host still answers" if answered else "no host answers")
        return not answered

    def _start_nfsd(self, service: VolumeService) -> None:
        if service.start_nfsd():
            self._gate.nfsd_started(self._volume)

    async def _open(self) -> bool:
        start_s, gate = self._now_s(), await self.on_service(lambda service: service.gate())
        if self.disk.handle is not None and self.disk.handle.lost:  # see `silence`
            raise HandleLost(self.disk.handle.lost.reason)
        async with self._gate_turn:
            if not self._may_open():
                raise HaError("the volume has been assigned to another node")
            if not await self._gate.open(self._volume, gate):
                return False
        self.timeline.add("address", start_s)
        self._reclaim.reopened()
        await self.timed("wake", lambda service: service.wake_clients())
        await self.on_units(lambda service: service.units.start())
        return True

    async def _insist(self, run: RunStep) -> bool:
        """A shortage of this node itself shows nothing of the disk, so the check is repeated. If it cannot be made for
        `SHORTAGE_S`, that counts like a disk that is silent for so long: the handle is in doubt."""
        began_s = self._now_s()
        while True:
            try:
                return await self._check(run)
            except Exception as error:
                if not is_shortage(error):
                    raise
                if self._now_s() - began_s >= SHORTAGE_S:
                    raise NodeExhausted(
                        "hactld could not check the disk: this node is out of file descriptors, memory or threads "
                        f"({error}); see `systemctl status hactld` and /proc/PID/fd"
                    ) from error
            await asyncio.sleep(SHORTAGE_RETRY_S)

    async def _check(self, run: RunStep) -> bool:
        """Is the handle good, and its file system, if one is mounted? While clients reclaim: are they done?"""
        await self.on_disk(lambda: self._verify(check_writes=run.check_writes))
        if run.step is VolumeStep.VERIFY:
            return True
        look = self._grace_look = self._grace_look or asyncio.ensure_future(self.on_service(self._out_of_grace))
        await asyncio.wait([look], timeout=GRACE_LOOK_S)
        if not look.done():
            return False
        self._grace_look = None
        return look.result()

    def _verify(self, *, check_writes: bool) -> None:
        """The mount is checked on the disk's thread, too. That takes disk I/O only after a doubt, while the service's
        thread may be waiting for a path with a write (the list of peers)."""
        self.disk.verify()
        began_s = self._now_s()
        after_refusal = self._refusals().write_check_is_due(began_s)
        if check_writes or after_refusal:
            self._made().file_system.check_writes()
        if self._made().file_system.damaged():
            if self._made().file_system.is_overfull():
                raise FileSystemDamaged("its snapshot pool has filled up; `hactl status` says how to make room")
            what = f"volume {self._volume}: its file system shut itself down after an error"
            raise FileSystemDamaged(f"{what}; if this recurs, {repair_advice(self._volume)}")
        if after_refusal:
            self._sound_s = began_s

    def _out_of_grace(self, service: VolumeService) -> bool:
        """Clients cannot reclaim behind a closed gate, so no grace period may be ended there."""
        over = self._gate.admits(self._volume) and self._reclaim.out_of_grace(service, self._now_s())
        self._call_clients(service)
        return over

    def _call_clients(self, service: VolumeService) -> None:
        if self._gate.admits(self._volume):
            service.call_clients(self._reclaim.awaited)

    def _record_clients(self, service: VolumeService) -> GraceStatus | None:
        self.disk.tend_labels()
        self._call_clients(service)
        return service.save_peers() if self._gate.admits(self._volume) else None

    async def tend_clients(self) -> None:
        """Records them for the next server, counts them, and calls those that are not back."""
        if status := await self.on_service(self._record_clients):
            self._reclaim.count(status, self._now_s())

    async def trouble(self, run: RunCall) -> str:
        """Returns what is wrong with the services of a volume that is served."""
        return await run(self._service.trouble) if self._service else ""

    async def inspect(self) -> tuple[int, str, Usage | None, dict[str, int]]:
        """Returns when the newest snapshot of a served volume was made, what is wrong with its snapshots, how full it
        is, and when it was backed up."""

        def look(service: VolumeService) -> tuple[int, str, Usage | None, dict[str, int]]:
            files = service.file_system
            return *self.within(MAKE_WITHIN_S, files.snapshots.watch), files.usage(), files.last_backups()

        return await self.on_long(look)

    async def on_units(self, do: Callable[[VolumeService], str]) -> bool:
        """Returns whether there were any services. They keep no volume from being served or left."""
        start_s = self._now_s()
        try:
            done = await self.on_service(do)
        except Exception as failed:
            done = f"FAILED: {failed}"
        if done:
            self.timeline.add("services", start_s, done)
        return bool(done)

    async def on_snapshots(self, call: Callable[[Snapshots], T]) -> T:
        """A planned move waits for it: that is progress, too."""
        return await self.on_long(
            lambda service: self.within(MAKE_WITHIN_S, lambda: call(service.file_system.snapshots))
        )

    def _mount(self, loop: asyncio.AbstractEventLoop, _: VolumeService) -> None:
        start_s, service = self._now_s(), self._renewed()
        service.cut_off = partial(self._on_loop, loop, self.silence)
        service.announce = partial(self._on_loop, loop, self._announce)
        service.address.prove_lease = lambda claimed: asyncio.run_coroutine_threadsafe(
            self._gate.proves_lease(claimed=claimed), loop
        )
        service.ensure_prepared()
        prepared_s = self._now_s()
        if prepared_s - start_s > 0.001:
            self.timeline.add("prepare", start_s)
        self.disk.assemble()
        order = self.timeline.assignment
        note = service.mount(expect_clean=order is not None and not order.fenced and order.sealed)
        if self._records_apart():  # A crash may have interrupted the import after the label was written.
            service.legacy_records.remove_source()
        self.timeline.add("replay" if "replay" in note else "mount", prepared_s, note)

    def _untrack(self, service: VolumeService) -> None:
        """If possible, clients do not wait until the recorder's process has ended."""
        service.nfs.stop_tracking(keep_idle=self.disk.seals_in_place(service.file_system))

    def _unmount(self, service: VolumeService, *, force: bool) -> bool:
        service.nfs.stop_tracking()
        force = force or service.file_system.damaged()
        try:
            service.file_system.deactivate(force=force)
        except Busy:
            if force:
                raise
            service.stop_units(0)  # A process may have entered the volume while the move was being prepared.
            service.file_system.deactivate(force=False)
        return force

    async def _import_records(self) -> None:
        """The records are durable beside the label BEFORE the label says so, and the label says so BEFORE the old
        records are removed or nfsd starts. After a crash, the next owner therefore finds them where the label says."""
        start_s = self._now_s()
        note = await self.on_service(lambda service: service.import_legacy_records())
        await self.on_disk(lambda: self.disk.note(lambda label: replace(label, records_apart=True)))
        await self.on_service(lambda service: service.legacy_records.remove_source())
        self.timeline.add("records", start_s, note)
