"""Plays one round: it starts an activity, lets faults meet it, ends them, and demands a whole mirror again."""

import math
import time
from collections import Counter
from concurrent.futures import Future
from typing import Any, assert_never

from hwlab.errors import LabError
from hwlab.machines.ssh import Completed
from hwlab.runner.judge import blocks, rules
from hwlab.runner.judge.faults import DROP_S, Injector, Undo
from hwlab.runner.judge.labels import BLANK, COMPLETE, COPYING
from hwlab.runner.judge.plan import BITMAP_S, HEALTHY_DELAY_MS, SECTORS, Activity, Fault, Kind, Remedy, Role, Round
from hwlab.runner.judge.rules import Damage, Rule, Violation
from hwlab.runner.judge.scene import Scene
from hwlab.runner.judge.tables import SECTOR_BYTES

FAST_MB_S = 20
GROWTH_MB = 8
BEGIN_S = 60.0
"""How long the faults wait for the activity to begin."""
CHECKS_S = 240.0
"""The same for a command, which may check its disks for minutes on a busy machine."""
REMEDY_S = 10.0
"""How long a bad sector stays after the administrator has dealt with it."""
REPEAT_S = 10.0
STATUS_EVERY_S = 3.0
DIFFERENT = 5
"""The exit code of `hactl volume compare` for legs that differ."""


class RoundPlayer:
    """The round begins and ends with two complete legs and without faults."""

    def __init__(self, scene: Scene, plan: Round, counts: Counter[str]) -> None:
        self._scene, self._plan, self._watch, self._admin = scene, plan, scene.watch, scene.admin
        self._injector = Injector(scene=scene, counts=counts)
        legs = (disk for disk in scene.disks if self._watch.state(disk))
        near, far = sorted(legs, key=lambda disk: disk.host is not scene.primary)
        target, source = (near, far) if plan.target_is_near else (far, near)
        self._disks = {Role.TARGET: target, Role.SOURCE: source}
        if plan.activity is Activity.REPLACEMENT:
            [spare] = (disk for disk in scene.disks if disk.host is target.host and disk is not target)
            self._disks |= {Role.TARGET: spare, Role.LEAVING: target}
        self._command: Future[Completed] | None = None
        self._retry: Future[Completed] | None = None
        self._status: dict[str, Any] = {}
        self._status_due_s = time.monotonic()
        self._retry_due_s = math.inf
        self._remedied_s = math.inf
        self._given_up: list[Damage] = []

    def play(self) -> bool:
        """Returns whether the first fault met the activity while that ran. Raises Violation."""
        plan, scene = self._plan, self._scene
        self._prepare()
        end_background = self._inject(plan.background) if plan.background else None
        if plan.backup_age_s:
            self._back_up()
        if plan.outage:
            end_outage = self._suffer_outage(plan.outage)
            if end_background and not plan.background_stays:
                end_background()
                end_background = None
            end_outage()
        self._start_activity()
        scene.wait(CHECKS_S if self._command else BEGIN_S, self._has_begun)
        met = self._meet_faults()
        if end_background and plan.background and plan.background.delay_ms > HEALTHY_DELAY_MS:
            end_background()
            end_background = None
        scene.demand_service()
        self._demand_mirror()
        if end_background:
            end_background()
        self._conclude()
        return met

    def _inject(self, fault: Fault) -> Undo:
        return self._injector.inject(fault, self._disks[fault.role])

    def _insist(self, command: str, *arguments: str, needless: str | None = None) -> Completed:
        """Repeats a command that must succeed on a healthy mirror. A node may not be ready for it at once.

        An error with the text `needless` means that an earlier command has done the work.
        """
        deadline_s = time.monotonic() + rules.MIRRORED_S
        while (result := self._scene.finish(self._admin.start(command, *arguments))).status not in (0, DIFFERENT):
            if needless and needless in result.stderr.decode():
                break
            if time.monotonic() > deadline_s:
                raise Violation(Rule.MIRRORED, f"`hactl volume {command}` keeps failing: {result.stderr.decode()}")
            self._scene.wait(REPEAT_S / 2)
        return result

    def _prepare(self) -> None:
        volume = self._scene.lab.topology.volume
        self._insist("set-mirror", "--copy-mb-s", str(self._plan.copy_mb_s))
        if volume and volume.snapshots:
            self._insist("snapshot create", "--keep", "2")
        if self._plan.activity is Activity.REPLACEMENT:
            self._scene.in_background(self._disks[Role.TARGET].erase)

    def _back_up(self) -> None:
        plan, scene = self._plan, self._scene
        # The bitmap in a backup marks the recent writes, and a copy of those chunks would hide the restore.
        scene.wait(BITMAP_S if plan.backup_age_s > BITMAP_S else 0)
        self._injector.backups = {disk: disk.back_up() for disk in self._watch.having(COMPLETE)}
        scene.load.order("write", plan.writes[0])
        scene.wait(DROP_S, scene.load.is_idle)
        scene.wait(plan.backup_age_s)

    def _suffer_outage(self, outage: Fault) -> Undo:
        """The source has every write. If it is healthy, it must serve, whatever the label says of it later."""
        plan, scene, source = self._plan, self._scene, self._disks[Role.SOURCE]
        end_outage = self._inject(outage)
        self._watch.read_labels()
        must_serve = self._watch.state(source) == COMPLETE and scene.is_healthy(source)
        if plan.early:
            scene.load.order("rest" if plan.only_reads else "resume")
            scene.wait(plan.early.after_s)
            end_early = self._inject(plan.early)
            scene.wait(plan.early.hold_s)
            end_early()
            scene.load.order("resume")
        if must_serve:
            scene.demand_service()
            scene.load.order("write", plan.writes[1])
            scene.finish_orders()
        return end_outage

    def _start_activity(self) -> None:
        activity = self._plan.activity
        match activity:
            case Activity.CATCH_UP | Activity.FULL_COPY:
                pass
            case Activity.COMPARISON:
                self._command = self._admin.start("compare")
            case Activity.REPLACEMENT:
                self._command = self._admin.start("replace-lun", *self._replacement())
            case Activity.GROWTH:
                size_mb = self._disks[Role.SOURCE].state.size_mb + GROWTH_MB
                for disk in self._scene.disks:
                    if size_mb > disk.capacity_mb:
                        raise LabError(f"{disk.name} cannot grow any more: start a new run")
                    disk.grow(size_mb)
                self._command = self._admin.start("grow")
            case _:
                assert_never(activity)

    def _replacement(self) -> list[str]:
        return [self._watch.wwid(self._disks[Role.LEAVING]), self._disks[Role.TARGET].address, "--yes"]

    def _is_running(self) -> bool:
        if self._plan.activity in (Activity.COMPARISON, Activity.GROWTH):
            return self._command is not None and not self._command.done()
        return bool(self._watch.having(COPYING) or (self._watch.having(BLANK) and self._status.get("copy")))

    def _has_begun(self) -> bool:
        self._follow_status()
        if self._command and self._command.done():
            return True
        if self._plan.activity is Activity.COMPARISON:
            return (self._status.get("comparison") or {}).get("percent") is not None
        return self._is_running()

    def _meet_faults(self) -> bool:
        scene, met, ends = self._scene, [], []
        for fault in self._plan.faults:
            scene.wait(fault.after_s, lambda: not self._is_running())
            met.append(self._is_running())
            ends.append((self._inject(fault), time.monotonic() + fault.hold_s, fault))
        for end, due_s, fault in sorted(ends, key=lambda each: each[1]):
            scene.wait(due_s - time.monotonic(), self._is_sector_done if fault.kind in SECTORS else lambda: False)
            if fault.kind not in (Kind.CUT, Kind.HANG) or fault.hold_s > REPEAT_S:  # A brief fault stays brief.
                scene.demand_service(as_long_as=scene.must_be_served)
            end()
        return met[0]

    def _is_sector_done(self) -> bool:
        self._follow_status()
        if self._status.get("unreadable") and self._remedied_s == math.inf:
            self._apply_remedy()
            self._remedied_s = time.monotonic()
        is_over = not self._is_running() and len(self._watch.having(COMPLETE)) > 1
        return is_over or time.monotonic() > self._remedied_s + REMEDY_S

    def _apply_remedy(self) -> None:
        """Gives a block up only if it is certain which one the status means, and that it is the client's."""
        scene, sectors = self._scene, self._injector.sectors
        if self._plan.remedy is Remedy.OVERWRITE:
            for number in (sector.block for sector in sectors if sector.block is not None):
                scene.load.order("write", range(number, number + 1))
        elif self._plan.remedy is Remedy.ZERO and len(sectors) == 1 and sectors[0].block is not None:
            disk, offset, number = sectors[0].disk, sectors[0].spot.sector * SECTOR_BYTES, sectors[0].block
            if (blocks.decode(disk.read(offset, blocks.BLOCK_BYTES)) or (None,))[0] != number:
                return
            damage = Damage(disk=disk.name, blocks=range(number, number + 1), began_s=time.monotonic())
            self._given_up.append(damage)
            self._watch.given_up.append(damage)
            result = scene.finish(self._admin.start("zero-unreadable", "--yes"))
            self._injector.counts["zero-unreadable"] += 1
            if result.status == 0 and not sectors[0].spot.heals:
                # The sector has refused the zeros. It must not show its old contents when its fault ends.
                disk.overwrite(bytes(blocks.BLOCK_BYTES), offset)

    def _follow_status(self) -> None:
        """Reads the status, and uses a dropped leg again once its disk is healthy."""
        now_s = time.monotonic()
        if now_s < self._status_due_s or not (status := self._admin.news()):
            return
        self._status, self._status_due_s = status, now_s + STATUS_EVERY_S
        if (status.get("comparison") or {}).get("differing_bytes"):
            raise Violation(Rule.EQUAL, "; ".join(status["problems"]))
        healthy = {self._watch.wwid(disk) for disk in self._scene.disks if self._scene.is_healthy(disk)}
        healthy -= {self._watch.wwid(disk) for disk in self._watch.having(BLANK, COPYING)} if status["copy"] else set()
        dropped = {leg["wwid"] for leg in status["sick_legs"] if leg["action"] in ("retrying", "excluded")} & healthy
        self._retry_due_s = min(self._retry_due_s, now_s + self._plan.patience_s) if dropped else math.inf
        if now_s >= self._retry_due_s and (self._retry is None or self._retry.done()):
            self._retry = self._admin.start("retry-leg", min(dropped), "--timeout", f"{REPEAT_S:g}")

    def _is_whole(self) -> bool:
        return len(self._watch.having(COMPLETE)) == 2 and len(self._watch.label.states) == 3

    def _demand_mirror(self) -> None:
        """The status must agree with the label, because a fault that has just ended may still cost a leg."""
        scene, deadline_s = self._scene, time.monotonic() + rules.MIRRORED_S
        self._insist("set-mirror", "--copy-mb-s", str(FAST_MB_S))
        self._admin.forget_news()
        self._status = {}

        def is_mirrored() -> bool:
            self._follow_status()
            shown = self._status.get("state") == "serving" and not self._status["change"]
            shown = shown and set(self._status["mirror"].values()) == {COMPLETE, "witness"}
            return shown and self._is_whole() and (self._command is None or self._command.done())

        if not scene.wait(deadline_s - time.monotonic(), is_mirrored):
            states = ", ".join(f"{disk.name} {state}" for disk in scene.disks if (state := self._watch.state(disk)))
            problems = "; ".join(self._status.get("problems", ())) or "none"
            raise Violation(Rule.MIRRORED, f"after {rules.MIRRORED_S:g} s: {states}; problems: {problems}")

    def _conclude(self) -> None:
        """Repeats an interrupted command, rewrites the blocks that were given up, and checks everything once more."""
        plan, scene = self._plan, self._scene
        status = self._command.result().status if self._command else 0
        if plan.activity is Activity.REPLACEMENT and self._watch.state(self._disks[Role.LEAVING]):
            self._insist("replace-lun", *self._replacement())
        elif plan.activity is Activity.GROWTH and status:
            self._insist("grow", needless="has not grown")
        for damage in self._given_up:
            scene.load.order("write", damage.blocks)
            scene.finish_orders()
            damage.ended_s = time.monotonic()
        if plan.activity is Activity.COMPARISON and status not in (0, DIFFERENT):
            status = self._insist("compare").status
        if plan.activity is Activity.COMPARISON and status == DIFFERENT:
            raise Violation(Rule.EQUAL, "`hactl volume compare` has found differences")
        scene.load.order("read", blocks.BLOCKS)
        scene.finish_orders()
        if not self._is_whole():
            self._demand_mirror()
        self._watch.poll(thorough=True)
