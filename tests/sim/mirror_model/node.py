"""A host: its hactld with the shipped handle, keeper and comparisons, its kernel, and the clients that it serves."""

from contextlib import suppress
from functools import partial

from greenlet import getcurrent

from fencing.errors import FencingError, LostRace
from fencing.label import Label, age
from fencing.mirror._lanes import GIVE_UP_S, LINGER_S, SLOW_TASK_S
from fencing.mirror.quorum import Lane, MirrorHandle, MirrorPorts
from fencing.model import Identity
from fencing.testing.fake import fake_lun
from fencing.testing.faulty import Fault, faulty_lun
from fs.mount.mirror._copier import Copier
from hactl.volume.storage.mirror.comparisons import Comparisons
from hactl.volume.storage.mirror.keeper import LABEL_HEARTBEAT_S, Activity, MirrorKeeper
from tests.fencing.conftest import CLUSTER

from .device import Kernel
from .disks import CHUNKS, FREE
from .threads import Lock, pause

SETTLE_S = 1.0
USED = [chunk for chunk in CHUNKS if chunk != FREE]


class Lanes:
    """Stands in for `fencing/mirror/_lanes.py`, and has the same time limits."""

    def __init__(self, node):
        self.node, self.world = node, node.world
        self._running, self._answered_s, self._waiting = {}, {}, []

    def __call__(self, lane, wwids, task, enough):
        world, answers, errors, unasked, asked = self.world, {}, {}, sorted(wwids), set()
        deadline_s, latest_s, judged, is_enough = world.now_s + GIVE_UP_S, world.now_s + SLOW_TASK_S, -1, False
        while True:
            for wwid in [wwid for wwid in unasked if not self._is_busy(lane, wwid)]:
                unasked.remove(wwid)
                asked.add(wwid)
                run = partial(self._run, lane, wwid, task, answers, errors)
                self._running[lane, wwid] = world.start(self.node, self.node.daemon, run)
            running = asked - answers.keys() - errors.keys()
            if (running or unasked) and judged != (judged := len(answers)):
                is_enough = enough(answers)
            if is_enough:
                is_urgent = lane is Lane.LABELS and running.issubset(self.node.dropping())
                deadline_s = min(deadline_s, world.now_s + (0 if is_urgent or not running else LINGER_S))
            elif lane is Lane.LABELS and (awaited := [*running, *unasked]):
                answered_s = max(self._answered_s.get(wwid, 0) for wwid in awaited)
                deadline_s = max(deadline_s, min(latest_s, answered_s + GIVE_UP_S))
            if not (running or unasked) or world.now_s >= deadline_s:
                return dict(answers), dict(errors)
            self._waiting.append(waiter := (lane, getcurrent()))
            try:
                world.sleep(deadline_s - world.now_s)
            finally:
                self._waiting.remove(waiter)

    def _is_busy(self, lane, wwid):
        return (lane, wwid) in self._running and not self._running[lane, wwid].dead

    def _run(self, lane, wwid, task, answers, errors):
        node, array = self.node, self.world.arrays[wwid]
        told, choose = node.told, partial(self._choose, wwid, array.restored)
        try:
            answers[wwid] = task(faulty_lun(fake_lun(array.unit, node.nexus), choose))
        except FencingError as error:
            errors[wwid] = error
        if answers.get(wwid) is True:  # The task has written a label, and read it back.
            array.told, node.read_back[wwid] = told, node.written[wwid]
        elif isinstance(answers.get(wwid), Label):
            node.found[wwid] = answers[wwid]
        for awaited, thread in self._waiting:
            if awaited is lane:
                self.world.wake(thread)

    def _choose(self, wwid, restored, operation, changes):
        node, world, array, began_s = self.node, self.world, self.world.arrays[wwid], self.world.now_s
        if "label" in operation:
            world.sleep(array.latency_s)
            while array.delays(began_s, world.now_s):
                world.sleep(0.3)
        elif changes:
            pause()
        if not node.reaches(wwid):
            world.sleep(world.random.choice((0, 0.5, 2)))
        if not node.kernel.layers.await_connection(wwid) or array.restored is not restored:
            return Fault.LOST
        if "label" in operation:
            self._answered_s[wwid] = world.now_s
            if changes and array.restored:
                world.checker.relabelling(wwid, node.recorded)
            elif not changes and array.label:
                node.written[wwid] = array.label.seq
        return Fault.UNANSWERED if world.writing and world.random.random() < world.unanswered else Fault.NONE


class Node:
    def __init__(self, world, number):
        self.world, self.nexus, self.floor, self.frozen_s = world, b"n%d" % number, 0, 0.0
        self.daemon, self.in_kernel = [], []
        self.ask = Lanes(self)
        self.ports = MirrorPorts(
            identity=Identity(cluster_uuid=CLUSTER, node=number, node_name=f"n{number}"),
            ask=self.ask,
            clock=lambda: world.now_s,
            record=self._record,
            prepare=lambda lun: None,
            settle_s=SETTLE_S,
            unix_s=lambda: world.now_s,
            await_abandoned=world.end_late_writes,
        )
        self.crash()

    @property
    def owns(self):
        return self.serving and self.keeper.handle.label is not None

    @property
    def is_taking(self):
        return self._taking is not None and not self._taking.dead

    def reaches(self, wwid):
        world, leg = self.world, self.kernel.attached.get(wwid)
        if wwid in world.absent or (leg and leg.is_gone and not leg.is_cut):
            return False
        return world.down.get((None, wwid), 0) <= world.now_s >= world.down.get((self, wwid), 0)

    def dropping(self):
        return self.keeper.dropping if self.keeper else ()

    def _record(self, label):
        if self.recorded is None:
            self.world.checker.taking(self, self.found)
        self.recorded, self.told = label, dict(self.read_back)
        self.world.checker.proposed(label)

    def _end_daemon(self):
        self.world.kill(self.daemon)
        self.found, self.written, self.read_back, self.told, self._taking = {}, {}, {}, {}, None

    def crash(self):
        self._end_daemon()
        self.world.kill(self.in_kernel)
        self.kernel, self.serving, self.keeper, self.recorded = Kernel(self), False, None, None

    def take(self):
        def settle():
            self.world.sleep(SETTLE_S)

        def intend(epoch):
            self.floor = epoch
            self.found.clear()

        def run():
            world = self.world
            seen = [label for wwid, array in world.arrays.items() if self.reaches(wwid) and (label := array.label)]
            with suppress(FencingError, OSError):
                known = max(seen, key=age, default=world.first)
                handle = MirrorHandle.acquire(known, self.ports, floor=self.floor, intent=intend, settle=settle)
                world.counts["takeovers"] += 1
                self._keep(handle).assemble()
                self.serving = not handle.lost
                for work, every_s in ((self._write, 0.25), (self._read, 0.4), (self.kernel.md.clear_bits, 1)):
                    self._repeat(self.in_kernel, work, every_s)
            if self.keeper and not self.serving:
                self.keeper.close()

        self.crash()
        self._taking = self.world.start(self, self.daemon, run)

    def restart(self):
        """hactld is killed, and the kernel continues."""
        if self.serving:
            handle = MirrorHandle(key=self.keeper.handle.key, ports=self.ports, proposed=self.recorded)

            def run():
                try:
                    handle.adopt()
                except FencingError:
                    self.serving = False
                else:
                    self._keep(handle)

            self._end_daemon()
            self.keeper.handle.label, self.keeper.dropping, self.frozen_s = None, set(), 0
            self.kernel.copier = Copier(self.kernel.array, self.kernel.shield)
            self._taking = self.world.start(self, self.daemon, run)

    def seal(self):
        """As `MirroredDisk.seal`. md stops, even in a copy, and the old keeper's threads continue for a while."""
        world = self.world

        def run():
            self.serving = False
            self.comparisons.end()
            self.kernel.withdraw()
            with world.checker.stopping(self):
                self.keeper.outdate_snapshots()
            self.kernel.stop()
            self.keeper.close()
            world.counts["stops"] += 1

        return world.start(self, self.daemon, run)

    def hand_over(self, successor):
        """The successor does not wait for a seal that takes long."""
        self.seal()
        self.world.run(0.5)
        self.world.take(successor)

    def order(self, work):
        """Runs an administrator's command in hactld."""

        def run():
            with suppress(FencingError):
                work()

        return self.world.start(self, self.daemon, run)

    def _keep(self, handle):
        world, kernel = self.world, self.kernel
        keeper = self.keeper = MirrorKeeper(
            handle=handle,
            device=kernel,
            disk=str,
            proposing=Lock(world),
            is_own=lambda wwid: world.hosts.get(wwid) is self,
            abort=kernel.abort,
            hold_reads=kernel.hold_reads,
            writes_ended=world.writes_ended,
        )
        comparisons, tended = Comparisons(keeper), None
        self.comparisons = comparisons

        def is_busy():
            """As `MirroredDisk.activity`."""
            has_work = tended is not handle.proposed or not comparisons.is_idle or keeper.rescue.found
            return has_work or keeper.activity is Activity.BUSY

        def guard():
            is_due = world.now_s >= keeper._committed_s + LABEL_HEARTBEAT_S or keeper.awaits_a_label
            if not (is_due or is_busy() or kernel.wakes_keeper()):
                return
            try:
                keeper.guard()
            except LostRace:
                self.serving = False
                keeper.abandon()
                world.sleep()

        def tend():
            """As `MirroredDisk.resync_legs`."""
            nonlocal tended
            if handle.lost:
                world.sleep()
            if not is_busy():
                return None
            label, tended = handle.label, None
            copy = keeper.tend()
            comparisons.tend()
            is_done = keeper.activity is not Activity.BUSY and kernel.idle()
            if label and is_done and kernel.data_bytes() >= label.data_bytes:
                tended = label
            return 0.2 if copy and not keeper.rescue.lost else None

        def verify():
            if handle.lost:
                world.sleep()
            handle.verify()

        for work, every_s in ((guard, 0.2), (tend, 0.5), (verify, 1)):
            self._repeat(self.daemon, work, every_s)
        return keeper

    def _repeat(self, group, work, every_s):
        """`work` may return another interval."""

        def run():
            while True:
                interval_s = None
                with suppress(FencingError, OSError):
                    interval_s = work()
                self.world.sleep(interval_s or every_s)

        self.world.start(self, group, run)

    def _write(self):
        """Clients stay with one chunk for a while, so that the marks of the others expire."""
        world = self.world
        if not (world.writing and self.kernel.assembled()):
            return 0.5
        if world.random.random() < 0.08:
            world.change_hot_chunk()
        return self.write(world.hot_chunk)

    def write(self, chunk):
        world = self.world
        number = world.counts["writes"] = world.counts["writes"] + 1
        if self.kernel.md.write(chunk, number) and self.serving:
            world.checker.acknowledge(self, chunk, number)

    def _read(self):
        if not self.serving:
            self.world.sleep()
        if self.world.reading and (chunk := self.world.random.choice(USED)) not in self.world.avoided:
            judge = self.world.checker.begin_read(self, chunk)
            judge(*self.kernel.md.read(chunk))
