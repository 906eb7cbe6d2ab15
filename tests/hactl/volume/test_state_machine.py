"""The volume's machine: every phase meets every event, and the rules of its docstring hold on every path."""

from __future__ import annotations

import random
from dataclasses import replace
from types import SimpleNamespace

import pytest

from hactl.cluster.messages import OrderNumber
from hactl.protocol.phases import VolumePhase as Phase
from hactl.volume.state_machine.events import (
    Assigned,
    CheckMoved,
    GateExpired,
    LeaseChanged,
    NetworkChanged,
    NoticeReceived,
    PatienceChanged,
    RepairWanted,
    RunStep,
    StepDone,
    StepFailed,
    TimePassed,
    VolumeEvent,
)
from hactl.volume.state_machine.events import VolumeStep as Step
from hactl.volume.state_machine.machine import DOUBT_MS, GIVE_UP_MS, LISTEN_MS, OPEN_TRIES, Volume, adopting, check
from hactl.volume.state_machine.phases import Checked, InGrace
from hactl.volume.storage.io_timeouts import disk_slack_ms
from nodewatch.config.timing import Timing
from tests.hactl.volume.test_state_diagram import reachable
from tests.seeds import with_seeds
from tests.sim.conftest import take_shortcuts  # noqa: F401


def order(number: int, term: int = 1) -> OrderNumber:
    return OrderNumber(term=term, number=number)


def mine(number: int = 1, wait_until_ms: int = 0) -> Assigned:
    return Assigned(order=order(number), mine=True, wait_until_ms=wait_until_ms)


def others(number: int = 2, *, stop: bool = False) -> Assigned:
    return Assigned(order=order(number), mine=False, stop=stop)


def feed(volume: Volume, *events: VolumeEvent) -> tuple[Volume, list[RunStep]]:
    runs: list[RunStep] = []
    for event in events:
        volume, more = volume.step(event)
        runs.extend(more)
        assert check(volume) == []
    return volume, runs


CLOSE = RunStep(step=Step.CLOSE)
BUSY = {Step.SEAL: StepDone(step=Step.SEAL, settled=False), Step.UNMOUNT: StepFailed(step=Step.UNMOUNT, text="busy")}


def run_all(volume: Volume, *, fail: dict[Step, StepFailed] | None = None) -> tuple[Volume, list[Step]]:
    """Answer every step as it is asked, until the machine rests; returns the steps that it asked for."""
    asked = []
    for _ in range(100):
        if volume.running is None and asked[-1:] == [Step.OPEN] and volume.phase is Phase.RECLAIMING:
            volume, _ = volume.step(TimePassed(now_ms=volume.due_ms))
        if volume.running is None:
            return volume, asked
        step = volume.running
        asked.append(step)
        answer = (fail or {}).get(step) or StepDone(step=step)
        volume, _ = volume.step(answer)
        assert check(volume) == []
    raise AssertionError(f"never came to rest: {asked[-10:]}")


def serving() -> Volume:
    volume, _ = feed(Volume(name="v1"), LeaseChanged(held=True), mine(), TimePassed(now_ms=1000))
    volume, _ = run_all(volume)
    assert volume.phase is Phase.SERVING
    return volume


def test_a_repair_keeps_a_running_server_and_opens_only_after_a_new_verification() -> None:
    volume, _ = feed(serving(), RepairWanted(served_ms=1000))
    volume, asked = run_all(volume)
    assert asked[:3] == [Step.RESET, Step.VERIFY, Step.OPEN] and volume.phase is Phase.SERVING


def test_a_stopped_server_is_started_behind_the_closed_gate() -> None:
    volume, _ = feed(serving(), RepairWanted(served_ms=1000), StepDone(step=Step.RESET, settled=False))
    assert run_all(volume)[1][:4] == [Step.TRACK, Step.EXPORT, Step.VERIFY, Step.OPEN]


def test_clients_get_a_new_grace_period_after_the_client_network_was_down_for_long() -> None:
    volume, _ = feed(serving(), NetworkChanged(connected=False, served_ms=1000))
    volume, asked = run_all(volume)
    volume, runs = feed(volume, TimePassed(now_ms=60_000))
    assert (asked, runs, volume.phase) == ([Step.RESET], [], Phase.WAITING)
    volume, _ = feed(volume, NetworkChanged(connected=True, served_ms=60_000))
    assert run_all(volume)[1][:5] == [Step.VERIFY, Step.RESTART, Step.TRACK, Step.EXPORT, Step.VERIFY]


def test_the_time_before_a_fault_was_found_counts_towards_a_new_grace_period():
    for served_ms, restarts in ((7600, False), (7500, True)):
        volume, _ = feed(checked_at(9000), RepairWanted(served_ms=served_ms))
        assert (Step.RESTART in run_all(volume)[1]) is restarts


def test_a_lost_mount_is_repaired_by_leaving_the_volume_and_taking_it_again():
    volume, asked = run_all(feed(serving(), RepairWanted(served_ms=1000, remount=True))[0])
    assert asked[:7] == [Step.SHUT, Step.UNEXPORT, Step.UNTRACK, Step.UNMOUNT, Step.FORGET, Step.ACQUIRE, Step.MOUNT]
    assert volume.phase is Phase.SERVING and volume.failed != volume.order


def test_a_repair_does_not_shorten_the_wait_for_the_old_lease() -> None:
    volume, _ = adopting(Volume(name="v1", lease=True), order(1), wait_until_ms=5000, now_ms=0)
    volume, _ = feed(volume, RepairWanted(served_ms=0))
    volume, asked = run_all(volume)
    assert Step.RESET in asked and Step.OPEN not in asked


def test_a_word_told_again_never_lengthens_the_wait() -> None:
    volume, _ = feed(Volume(name="v1"), mine(wait_until_ms=5000), mine(wait_until_ms=9000))
    assert volume.wait_until_ms == 5000


def test_without_a_lease_the_address_stays_shut() -> None:
    volume, _ = feed(Volume(name="v1"), mine())
    volume, asked = run_all(volume)
    assert volume.phase is Phase.WAITING
    assert Step.OPEN not in asked


def test_a_lease_lost_while_the_handle_is_verified_keeps_the_address_shut() -> None:
    volume, _ = feed(Volume(name="v1"), LeaseChanged(held=True), mine())
    while volume.running is not Step.VERIFY:
        assert volume.running is not None
        volume, _ = feed(volume, StepDone(step=volume.running))
    volume, runs = feed(volume, LeaseChanged(held=False), StepDone(step=Step.VERIFY))
    assert (volume.phase, runs) == (Phase.WAITING, [])


def test_a_lost_lease_suspends_and_resumes_only_through_the_disk() -> None:
    volume, runs = feed(serving(), LeaseChanged(held=False))
    if volume.running is not None:
        volume, runs = feed(volume, StepDone(step=volume.running))
    assert volume.phase is Phase.SUSPENDED
    volume, runs = feed(volume, LeaseChanged(held=True), TimePassed(now_ms=volume.now_ms + 600))
    assert runs[-1] == RunStep(step=Step.VERIFY)
    volume, runs = feed(volume, StepDone(step=Step.VERIFY))
    assert runs == [RunStep(step=Step.OPEN)]


def test_an_adopted_take_waits_on_whatever_a_new_leader_assigns() -> None:
    """Found by the simulation: leader and taker were one host, which after a restart reported that it served."""
    volume, _ = adopting(Volume(name="v1"), order(1), wait_until_ms=5000, now_ms=0)
    volume, _ = feed(
        volume, LeaseChanged(held=True), TimePassed(now_ms=4000), mine(2, wait_until_ms=4000), mine(2, 4100)
    )
    volume, asked = run_all(volume)
    assert Step.OPEN not in asked and volume.phase is Phase.WAITING
    volume, _ = feed(volume, TimePassed(now_ms=4999), mine(2, wait_until_ms=4999))
    assert volume.phase is Phase.WAITING
    volume, runs = feed(volume, TimePassed(now_ms=5000))
    assert volume.phase is not Phase.WAITING and runs


def test_a_new_leader_that_finds_a_take_under_way_does_not_shorten_its_wait() -> None:
    """Its cause is "kept by the new leader", and it knows no wait."""
    kept = Assigned(order=order(1, term=2), mine=True, wait_until_ms=4700)
    taking = Volume(name="v1", fence_early_ms=829)
    volume, _ = feed(taking, LeaseChanged(held=True), mine(wait_until_ms=5000), TimePassed(now_ms=4700), kept)
    volume, asked = run_all(volume)
    assert (volume.phase, asked[-1]) == (Phase.WAITING, Step.EXPORT)
    volume, runs = feed(volume, kept, TimePassed(now_ms=4999), replace(kept, wait_until_ms=4999))
    assert (volume.phase, runs) == (Phase.WAITING, [])
    volume, runs = feed(volume, TimePassed(now_ms=5000))
    assert runs == [RunStep(step=Step.VERIFY)]


def test_a_lease_that_was_lost_and_held_again_during_one_check_is_not_forgotten() -> None:
    """Found by the simulation: the node was revoked and let in meanwhile, so its gate stayed shut until it was handed
    over again, and the volume was reported as served for ever."""
    for state, step in ((serving(), Step.VERIFY), (serving().enter(InGrace()), Step.WATCH_GRACE)):
        volume, runs = feed(state, TimePassed(now_ms=5000))
        assert runs == [RunStep(step=step)]
        volume, _ = feed(volume, LeaseChanged(held=False), LeaseChanged(held=True))
        assert volume.phase is Phase.SUSPENDED
        volume, _ = feed(volume, StepDone(step=step), TimePassed(now_ms=volume.now_ms + 1))
        volume, asked = run_all(volume)
        assert asked[:2] == [Step.VERIFY, Step.OPEN]
        assert volume.phase is Phase.SERVING


EXPIRED = StepDone(step=Step.OPEN, settled=False)
NEW_GRACE = [Step.RESTART, Step.TRACK, Step.EXPORT, Step.VERIFY, Step.OPEN]


def until(volume, step):
    while volume.running is not step:
        volume, _ = feed(volume, StepDone(step=volume.running))
    return volume


def test_only_node_watch_decides_whether_a_closed_gate_needs_a_new_grace_period():
    volume, _ = feed(serving(), LeaseChanged(held=False), TimePassed(now_ms=60_000), StepDone(step=Step.VERIFY))
    volume, _ = feed(volume, LeaseChanged(held=True))
    assert Step.RESTART not in run_all(volume)[1]
    volume, asked = run_all(feed(until(volume, Step.OPEN), EXPIRED)[0])
    assert asked[:5] == NEW_GRACE and volume.phase is Phase.SERVING


@pytest.mark.parametrize("start", ["serving", "reclaiming", "paused", "adopting"])
def test_an_expired_gate_restarts_nfsd(start):
    volume = {
        "serving": serving(),
        "reclaiming": serving().enter(InGrace()),
        "paused": feed(paused(), TimePassed(now_ms=10_000))[0],
        "adopting": adopting(Volume(name="v1", lease=True), order(1), wait_until_ms=0, now_ms=0)[0],
    }[start]
    volume, _ = feed(volume, GateExpired())
    assert not volume.takes_requests
    volume, asked = run_all(feed(until(volume, Step.OPEN), EXPIRED)[0])
    assert asked[:5] == NEW_GRACE and volume.phase is Phase.SERVING


def test_a_node_whose_gate_expires_after_every_restart_gives_the_volume_up():
    volume, _ = feed(Volume(name="v1"), LeaseChanged(held=True), mine())
    volume, asked = run_all(volume, fail={Step.OPEN: EXPIRED})
    assert (volume.phase, volume.failed, asked.count(Step.OPEN)) == (Phase.STANDBY, order(1), OPEN_TRIES)


def test_failed_writes_are_looked_for_once_after_a_doubt_and_before_the_gate_opens():
    volume, _ = feed(serving(), TimePassed(now_ms=9000), TimePassed(now_ms=12_000))
    volume, runs = feed(volume, StepDone(step=Step.VERIFY), StepDone(step=Step.VERIFY))
    assert runs == [RunStep(step=Step.VERIFY, check_writes=True), RunStep(step=Step.OPEN)]
    assert feed(run_all(volume)[0], TimePassed(now_ms=20_000))[1] == [RunStep(step=Step.VERIFY)]


@pytest.mark.parametrize("unforced", [True, False])
def test_a_volume_counts_as_drained_only_if_no_step_was_forced(unforced):
    volume = until(feed(serving(), others())[0], Step.SEAL)
    _, runs = feed(volume, StepDone(step=Step.SEAL, settled=False), StepDone(step=Step.UNMOUNT, settled=unforced))
    assert runs[-1] == RunStep(step=Step.FORGET, drained=unforced)


def test_a_lost_handle_takes_everything_down_address_first() -> None:
    volume, runs = feed(serving(), TimePassed(now_ms=9000))
    assert runs == [RunStep(step=Step.VERIFY)]
    volume, _ = feed(volume, StepFailed(step=Step.VERIFY, text="preempted", lost=True))
    assert volume.lost
    volume, asked = run_all(volume)
    assert asked[:5] == [
        Step.SHUT,
        Step.UNEXPORT,
        Step.UNTRACK,
        Step.UNMOUNT,
        Step.FORGET,
    ]


def checked_at(now_ms: int) -> Volume:
    """Serving, and checked at that moment."""
    volume, _ = feed(serving(), TimePassed(now_ms=now_ms), StepDone(step=Step.VERIFY), TimePassed(now_ms=now_ms))
    return volume


def test_a_notice_verifies_the_handle_at_once_but_only_where_there_is_one() -> None:
    volume, runs = feed(serving(), TimePassed(now_ms=9000), StepDone(step=Step.VERIFY), TimePassed(now_ms=9001))
    assert runs == [RunStep(step=Step.VERIFY)] and volume.running is None
    volume, runs = feed(volume, NoticeReceived(now_ms=9001))
    assert runs == [RunStep(step=Step.VERIFY)]
    again, runs = feed(volume, NoticeReceived(now_ms=9001))
    assert runs == [], "one check at a time; the next follows this one at once"
    again, runs = feed(again, StepDone(step=Step.VERIFY), TimePassed(now_ms=9001))
    assert runs == [RunStep(step=Step.VERIFY)]
    for elsewhere in reachable():
        if not isinstance(elsewhere.state, Checked) and elsewhere.running is not None:
            assert elsewhere.step(NoticeReceived(now_ms=elsewhere.now_ms))[0].task == elsewhere.task
    due, runs = feed(checked_at(9001), NoticeReceived(now_ms=30_000))
    assert runs == [RunStep(step=Step.VERIFY)]
    assert due.task.prompted and due.task.asked_ms == 30_000, "also where a check was due"


def test_a_loss_says_whether_a_notice_led_to_it_or_the_clock() -> None:
    lost = StepFailed(step=Step.VERIFY, text="preempted", lost=True)
    by_clock, _ = feed(serving(), TimePassed(now_ms=9000), lost)
    assert by_clock.failure == "verify: preempted"
    checked, _ = feed(serving(), TimePassed(now_ms=9000), StepDone(step=Step.VERIFY), TimePassed(now_ms=9001))
    by_notice, runs = feed(checked, NoticeReceived(now_ms=9001), lost)
    assert runs[0] == RunStep(step=Step.VERIFY) and by_notice.failure == "verify: after a notice: preempted"
    # The check ran already when the notice came: the clock had found it.
    overtaken, _ = feed(serving(), TimePassed(now_ms=9000), NoticeReceived(now_ms=9001), lost)
    assert overtaken.failure == "verify: preempted"
    # A notice that found nothing wrong is used up.
    later, _ = feed(checked, NoticeReceived(now_ms=9001), StepDone(step=Step.VERIFY), TimePassed(now_ms=11_000), lost)
    assert later.failure == "verify: preempted"


def test_a_lost_file_system_is_unmounted_by_force() -> None:
    volume, _ = feed(serving(), TimePassed(now_ms=9000), StepFailed(step=Step.VERIFY, text="preempted", lost=True))
    runs: list[RunStep] = []
    while volume.running not in (Step.UNMOUNT, None):
        volume, more = feed(volume, StepDone(step=volume.running))  # type: ignore[arg-type]
        runs.extend(more)
    assert runs[-1] == RunStep(step=Step.UNMOUNT, forced=True)


def test_a_primary_that_still_answers_is_not_fenced_before_its_lease_is_over() -> None:
    volume, _ = feed(Volume(name="v1"), LeaseChanged(held=True), TimePassed(now_ms=1000), mine(wait_until_ms=2000))
    assert volume.running is Step.LISTEN
    for _ in range(5):
        volume, runs = feed(volume, StepDone(step=Step.LISTEN, settled=False))
        assert (volume.phase, runs, volume.holding) == (Phase.LISTENING, [], False)
        volume, runs = feed(volume, TimePassed(now_ms=volume.due_ms))
        assert runs == [RunStep(step=Step.LISTEN)]
    volume, _ = feed(volume, StepFailed(step=Step.LISTEN, text="no link"))
    volume, runs = feed(volume, TimePassed(now_ms=2000))
    assert runs == [RunStep(step=Step.ACQUIRE)]


def test_a_quick_primary_is_not_fenced_before_its_lease_ends() -> None:
    """On corosync its lease still runs when the volume is assigned, and it serves until the end of that lease."""
    assigned = replace(mine(wait_until_ms=1400), shuts_early=False)
    volume, _ = feed(Volume(name="v1", fence_early_ms=442), LeaseChanged(held=True), TimePassed(now_ms=1000), assigned)
    volume, runs = feed(volume, StepDone(step=Step.LISTEN))
    assert (volume.phase, runs) == (Phase.LISTENING, [])
    assert feed(volume, TimePassed(now_ms=1400))[1] == [RunStep(step=Step.ACQUIRE)]


def test_silence_alone_does_not_fence_a_primary_whose_address_may_still_be_there() -> None:
    """In a split the question does not arrive: the old primary answers its clients, and nobody else."""
    early_ms = 5000 - 829
    waiting = Volume(name="v1", fence_early_ms=829)
    volume, _ = feed(waiting, LeaseChanged(held=True), TimePassed(now_ms=1000), mine(wait_until_ms=5000))
    volume, runs = feed(volume, StepDone(step=Step.LISTEN))
    assert (volume.phase, runs, volume.holding) == (Phase.LISTENING, [], False)
    assert volume.due_ms == early_ms - LISTEN_MS
    volume, runs = feed(volume, TimePassed(now_ms=volume.due_ms))
    assert runs == [RunStep(step=Step.LISTEN)]
    volume, runs = feed(volume, TimePassed(now_ms=early_ms), StepDone(step=Step.LISTEN))
    assert runs == [RunStep(step=Step.ACQUIRE)]


def test_a_taker_that_listens_holds_nothing_and_leaves_at_once() -> None:
    volume, _ = feed(Volume(name="v1"), mine(wait_until_ms=2000))
    volume, runs = feed(volume, others(), StepDone(step=Step.LISTEN, settled=False))
    assert (volume.phase, runs) == (Phase.STANDBY, [])


@pytest.mark.parametrize("silent", [True, False])
def test_a_disk_that_does_not_answer_shuts_the_address_until_it_does(silent: bool) -> None:
    volume, _ = feed(serving(), TimePassed(now_ms=9000))
    assert volume.running is Step.VERIFY
    if silent:
        volume, runs = feed(volume, TimePassed(now_ms=9000 + DOUBT_MS))
        assert volume.running is Step.VERIFY
    else:
        volume, runs = feed(volume, StepFailed(step=Step.VERIFY, text="timeout"))
        assert "timeout" in volume.failure
    assert (volume.phase, runs) == (Phase.SUSPENDED, [CLOSE])
    if silent:
        volume, _ = feed(volume, StepDone(step=Step.VERIFY))
    else:
        volume, _ = feed(volume, TimePassed(now_ms=volume.due_ms), StepDone(step=Step.VERIFY))
    assert (volume.doubt_ms, volume.failure) == (None, "")
    volume, asked = run_all(volume)
    assert Step.OPEN in asked
    assert volume.phase is Phase.SERVING


@pytest.mark.parametrize(
    ("stack", "hang_ms", "limit_ms"), [("mirror", 6000, 7000), ("mirror", 500, 3000), ("", 6000, 3000)]
)
def test_a_host_that_may_stall_gets_more_time_to_check_a_mirror(stack, hang_ms, limit_ms):
    slack_ms = disk_slack_ms(SimpleNamespace(stack=stack), Timing(daemon_hang_ms=hang_ms))
    volume, _ = feed(
        replace(serving(), disk_slack_ms=slack_ms), TimePassed(now_ms=9000), TimePassed(now_ms=8999 + limit_ms)
    )
    assert volume.phase is Phase.SERVING
    volume, runs = feed(volume, TimePassed(now_ms=9000 + limit_ms))
    assert runs == [CLOSE] and volume.failed != volume.order
    assert feed(volume, TimePassed(now_ms=10_000 + limit_ms))[0].failed == volume.order


def test_a_doubt_that_lasts_is_reported_as_a_failure() -> None:
    volume, _ = feed(serving(), TimePassed(now_ms=9000), StepFailed(step=Step.VERIFY, text="timeout"))
    assert volume.failed != volume.order
    volume, _ = feed(volume, TimePassed(now_ms=volume.due_ms))
    volume, _ = feed(volume, TimePassed(now_ms=9000 + GIVE_UP_MS))
    assert (volume.phase, volume.failed) == (Phase.SUSPENDED, volume.order)


def test_a_volume_that_was_left_in_doubt_and_is_taken_again_can_be_doubted_again() -> None:
    """The old doubt stood: the address stayed open on a silent disk, and the new assignment failed at once."""
    volume, _ = feed(serving(), TimePassed(now_ms=9000), StepFailed(step=Step.VERIFY, text="timeout"), others())
    volume, _ = run_all(volume)
    assert volume.phase is Phase.STANDBY
    volume, _ = feed(volume, TimePassed(now_ms=60_000), mine(3))
    while volume.phase is not Phase.RECLAIMING:
        assert volume.running is not None
        volume, _ = feed(volume, StepDone(step=volume.running))
    volume, runs = feed(volume, TimePassed(now_ms=61_000))
    assert runs == [RunStep(step=Step.WATCH_GRACE)]
    volume, runs = feed(volume, TimePassed(now_ms=61_000 + DOUBT_MS))
    assert runs == [CLOSE] and volume.failed != volume.order


def test_a_planned_move_away_releases_nothing_and_forgets_the_handle() -> None:
    volume, _ = feed(serving(), others())
    if volume.running is Step.VERIFY:
        volume, _ = feed(volume, StepDone(step=Step.VERIFY))
    volume, asked = run_all(volume)
    assert asked == [Step.SHUT, Step.UNEXPORT, Step.UNTRACK, Step.SEAL, Step.UNMOUNT, Step.FORGET]
    assert volume.phase is Phase.STANDBY


@pytest.mark.parametrize("sealed", [True, False])
def test_a_planned_move_waits_for_the_unmount_only_if_the_file_system_was_not_sealed(sealed):
    volume, _ = feed(serving(), others())
    while volume.running is not Step.SEAL:
        volume, _ = feed(volume, StepDone(step=volume.running))
    assert volume.holding
    volume, runs = feed(volume, StepDone(step=Step.SEAL, settled=sealed))
    assert runs == [RunStep(step=Step.UNMOUNT, forced=sealed, sealed=sealed)]
    assert volume.holding is not sealed


def test_a_stop_does_not_seal_because_it_still_writes_the_label():
    assert Step.SEAL not in run_all(feed(serving(), others(stop=True))[0])[1]


def test_a_stop_marks_the_label_before_the_handle_is_forgotten() -> None:
    volume, _ = feed(serving(), others(stop=True))
    volume, asked = run_all(volume)
    assert asked[-2:] == [Step.RELEASE, Step.FORGET]


def test_a_node_that_cannot_write_the_stop_to_the_label_releases_the_volume_anyway() -> None:
    """Its disk may be gone for good, and the node would stay stuck."""
    volume, _ = feed(serving(), others(stop=True))
    while volume.running is not Step.RELEASE:
        assert volume.running is not None
        volume, _ = feed(volume, StepDone(step=volume.running))
    volume, _ = feed(volume, StepFailed(step=Step.RELEASE, text="no path"), StepDone(step=Step.FORGET))
    assert volume.phase is Phase.STANDBY


def test_a_failed_acquisition_is_reported_and_not_repeated_on_the_same_word() -> None:
    volume, _ = feed(Volume(name="v1"), mine())
    volume, runs = feed(volume, StepFailed(step=Step.ACQUIRE, text="foreign key"))
    assert (volume.phase, volume.failed, runs) == (Phase.STANDBY, order(1), [])
    volume, runs = feed(volume, mine(1), TimePassed(now_ms=10_000))
    assert runs == []
    volume, runs = feed(volume, mine(2))
    assert runs == [RunStep(step=Step.ACQUIRE)]


@pytest.mark.parametrize("step", [Step.MOUNT, Step.TRACK, Step.EXPORT, Step.VERIFY])
def test_a_take_that_fails_later_is_taken_down_again(step: Step) -> None:
    volume, _ = feed(Volume(name="v1"), LeaseChanged(held=True), mine())
    volume, asked = run_all(volume, fail={step: StepFailed(step=step, text="broken")})
    assert (volume.phase, volume.failed) == (Phase.STANDBY, order(1))
    assert asked[-5:] == [
        Step.SHUT,
        Step.UNEXPORT,
        Step.UNTRACK,
        Step.UNMOUNT,
        Step.FORGET,
    ]


def open_fails(volume: Volume) -> Volume:
    volume, _ = run_all(volume, fail={Step.OPEN: StepFailed(step=Step.OPEN, text="gate closed")})
    return volume


def test_an_address_that_will_not_open_is_tried_again_and_then_given_up() -> None:
    volume, _ = feed(Volume(name="v1"), LeaseChanged(held=True), mine())
    for _ in range(OPEN_TRIES - 1):
        volume = open_fails(volume)
        assert volume.phase is Phase.SUSPENDED
        volume, runs = feed(volume, TimePassed(now_ms=volume.due_ms))
        assert runs == [RunStep(step=Step.VERIFY)]
    volume = open_fails(volume)
    assert (volume.phase, volume.failed) == (Phase.STANDBY, order(1))
    volume, _ = feed(volume, mine(2))
    assert open_fails(volume).phase is Phase.SUSPENDED, "the next take has all of its tries"


def test_an_address_that_stays_shut_without_a_lease_is_never_given_up() -> None:
    volume, _ = feed(Volume(name="v1"), LeaseChanged(held=True), mine())
    for _ in range(OPEN_TRIES + 2):
        while volume.running is not Step.OPEN:
            assert volume.running is not None
            volume, _ = feed(volume, StepDone(step=volume.running))
        volume, _ = feed(volume, LeaseChanged(held=False), StepFailed(step=Step.OPEN, text="gate closed"))
        assert volume.phase is Phase.SUSPENDED
        volume, _ = feed(volume, LeaseChanged(held=True), TimePassed(now_ms=volume.due_ms))


@pytest.mark.parametrize(
    "hangs",
    [Step.ACQUIRE, Step.MOUNT, Step.TRACK, Step.EXPORT, Step.VERIFY, Step.OPEN],
)
def test_a_taker_that_hangs_opens_the_address_under_no_older_order(hangs: Step) -> None:
    volume, _ = feed(Volume(name="v1"), LeaseChanged(held=True), mine())
    while volume.running is not hangs:
        assert volume.running is not None
        volume, _ = feed(volume, StepDone(step=volume.running))
    assert volume.may_serve
    volume, runs = feed(volume, others())
    assert (runs, volume.holding, volume.may_serve) == ([], True, hangs is Step.OPEN)
    volume, _ = feed(volume, mine(1), StepDone(step=hangs))
    volume, asked = run_all(volume)
    assert volume.phase is Phase.STANDBY and Step.OPEN not in asked


def test_what_is_waited_for_or_done_is_progress_and_what_is_tried_again_is_not() -> None:
    waiting = Volume(name="v1", fence_early_ms=829)
    volume, _ = feed(waiting, LeaseChanged(held=True), TimePassed(now_ms=1000), mine(wait_until_ms=5000))
    volume, _ = run_all(volume)
    for now_ms in (1500, 2000):
        before = volume
        volume, _ = feed(volume, TimePassed(now_ms=now_ms))
        assert volume.progress > before.progress
    leaving, _ = feed(serving(), others())
    stuck, asked = run_all(leaving, fail=BUSY)
    assert stuck.progress == leaving.progress + len(asked) - 1
    again, _ = feed(stuck, TimePassed(now_ms=stuck.due_ms))
    again, asked = run_all(again, fail=BUSY)
    assert len(asked) > 1 and again.progress == stuck.progress


def test_what_cannot_be_taken_down_is_tried_again_and_holds_the_volume() -> None:
    volume, _ = feed(serving(), others())
    volume, _ = run_all(volume, fail=BUSY)
    assert volume.phase is Phase.STUCK
    assert volume.holding
    volume, runs = feed(volume, TimePassed(now_ms=volume.due_ms))
    assert runs == [RunStep(step=Step.SHUT, forced=True)]


def test_only_a_node_that_may_still_serve_answers_its_clients_before_it_leaves() -> None:
    _, runs = feed(serving(), others())
    assert runs == [RunStep(step=Step.SHUT)]
    for failed in (
        StepFailed(step=Step.VERIFY, text="preempted", lost=True),
        StepFailed(step=Step.VERIFY, text="journal aborted", damaged=True),
    ):
        _, runs = feed(serving(), TimePassed(now_ms=9000), failed)
        assert runs[-1] == RunStep(step=Step.SHUT, forced=True)
    suspended, _ = feed(serving(), LeaseChanged(held=False))
    _, runs = feed(suspended, others())
    assert runs == [RunStep(step=Step.SHUT, forced=True), CLOSE]


def test_a_fenced_node_that_cannot_unmount_does_not_block_the_next_taker() -> None:
    volume, _ = feed(serving(), TimePassed(now_ms=9000), StepFailed(step=Step.VERIFY, text="preempted", lost=True))
    volume, _ = run_all(volume, fail={Step.UNMOUNT: StepFailed(step=Step.UNMOUNT, text="busy")})
    assert volume.phase is Phase.STUCK
    assert not volume.holding


def test_an_older_leaders_word_is_not_followed() -> None:
    volume = serving()
    after, runs = feed(volume, Assigned(order=OrderNumber(term=0, number=9), mine=False))
    assert (after, runs) == (volume, [])


def test_a_new_leaders_word_for_the_holder_interrupts_nothing() -> None:
    volume, runs = feed(serving(), Assigned(order=OrderNumber(term=2, number=1), mine=True))
    assert (volume.phase, volume.order) == (Phase.SERVING, OrderNumber(term=2, number=1))
    assert RunStep(step=Step.SHUT) not in runs


def test_a_restarted_daemon_verifies_the_recorded_handle_before_anything_else() -> None:
    volume, runs = adopting(Volume(name="v1"), order(3), wait_until_ms=0, now_ms=0)
    assert runs == (RunStep(step=Step.VERIFY),)
    volume, _ = feed(volume, LeaseChanged(held=True))
    volume, asked = run_all(volume)
    assert Step.ACQUIRE not in asked
    assert volume.phase is Phase.SERVING


def test_a_daemon_killed_in_the_midst_of_a_takeover_goes_on_waiting_for_the_old_lease() -> None:
    """Simulation, seed 362 of 2026-11-21: the new daemon opened the address at once, and two nodes had it."""
    volume, _ = adopting(Volume(name="v1"), order(3), wait_until_ms=3000, now_ms=0)
    volume, _ = feed(volume, TimePassed(now_ms=1000), LeaseChanged(held=True))
    volume, asked = run_all(volume)
    assert (volume.phase, Step.OPEN in asked) == (Phase.WAITING, False)
    again = Assigned(order=order(3), mine=True, wait_until_ms=3300)
    volume, _ = feed(volume, again, TimePassed(now_ms=2999))
    assert volume.phase is Phase.WAITING
    volume, runs = feed(volume, TimePassed(now_ms=3000))
    assert runs == [RunStep(step=Step.VERIFY)]


def test_a_restarted_daemon_whose_disk_is_silent_shuts_the_address_and_says_so() -> None:
    """The old one's address is still open, and nothing would ever end the wait for the first check."""
    volume, _ = adopting(Volume(name="v1"), order(3), wait_until_ms=0, now_ms=9000)
    volume, runs = feed(volume, LeaseChanged(held=True), TimePassed(now_ms=9000 + DOUBT_MS - 1))
    assert runs == []
    volume, runs = feed(volume, TimePassed(now_ms=9000 + DOUBT_MS))
    assert (volume.phase, volume.holding, runs) == (Phase.ADOPTING, True, [CLOSE])
    given_up, _ = feed(volume, TimePassed(now_ms=9000 + GIVE_UP_MS))
    assert given_up.failed == volume.order != volume.failed
    volume, runs = feed(volume, StepDone(step=Step.VERIFY))
    assert runs == [RunStep(step=Step.MOUNT)]
    volume, _ = run_all(volume)
    assert (volume.phase, volume.failed < volume.order) == (Phase.SERVING, True)


def test_a_restarted_daemon_whose_handle_is_lost_takes_everything_down() -> None:
    volume, _ = adopting(Volume(name="v1"), order(3), wait_until_ms=0, now_ms=0)
    volume, _ = feed(volume, StepFailed(step=Step.VERIFY, text="preempted", lost=True))
    volume, asked = run_all(volume)
    assert asked[0] is Step.SHUT
    assert volume.phase is Phase.STANDBY


EVENTS: list[VolumeEvent] = [
    mine(1),
    mine(5, wait_until_ms=700),
    others(6),
    others(7, stop=True),
    LeaseChanged(held=True),
    LeaseChanged(held=False),
    GateExpired(),
    TimePassed(now_ms=100),
    TimePassed(now_ms=50_000),
    *[StepDone(step=step) for step in Step],
    StepDone(step=Step.WATCH_GRACE, settled=False),
    *[StepFailed(step=step, text="x") for step in Step],
    *[StepFailed(step=step, text="x", lost=True) for step in Step],
]


@pytest.mark.parametrize("phase", list(Phase))
def test_every_phase_takes_every_event_without_an_error(phase: Phase) -> None:
    for volume in (volume for volume in reachable() if volume.phase is phase):
        for event in EVENTS:
            after, runs = volume.step(event)
            asked = [run.step for run in runs if run != CLOSE]
            assert asked == [after.running] or (not asked and after.running in (None, volume.running))
            assert check(after) == []


def test_an_answer_to_a_step_nobody_asked_for_changes_nothing() -> None:
    volume = serving()
    for event in (StepDone(step=Step.ACQUIRE), StepFailed(step=Step.MOUNT, text="x", lost=True)):
        assert volume.step(event) == (volume, ())


class World:
    """The truth behind random histories: what the steps that really ran have built."""

    def __init__(self) -> None:
        self.handle = self.mounted = self.open = False
        self.verified_since_lease = False
        self.looking = False

    def ran(self, step: Step) -> None:
        if step is Step.MOUNT:
            assert self.handle, "mounted without a handle"
            self.mounted = True
        elif step is Step.OPEN:
            assert self.handle, "opened without a handle"
            assert self.mounted, "opened without the file system"
            self.open = True
        elif step in (Step.SHUT, Step.RESET, Step.RESTART):
            self.open = False
        elif step is Step.UNMOUNT:
            assert not self.open, "unmounted under an open address"
            self.mounted = False
        elif step is Step.FORGET:
            assert not self.mounted, "forgot the handle of a mounted file system"
            self.handle = False
        elif step is Step.ACQUIRE:
            assert not self.mounted, "a new handle over an old mount"
            self.handle = True
        elif step is Step.VERIFY:
            self.verified_since_lease = self.looking


@with_seeds(300)
def test_random_histories_keep_the_order_of_handle_mount_and_address(seed: int) -> None:
    rng = random.Random(seed)
    volume, world, number, now, closing = Volume(name="v1"), World(), 0, 0, False
    for _ in range(200):
        event: VolumeEvent
        if closing and rng.random() < 0.3:
            closing, world.open = False, world.open and volume.may_open
            event = StepDone(step=Step.CLOSE)
        elif volume.running is Step.OPEN and not volume.may_open:
            event = StepFailed(step=Step.OPEN, text="overtaken")
        elif volume.running is not None and rng.random() < 0.6:
            step = volume.running
            if rng.random() < 0.85:
                world.ran(step)
                event = StepDone(step=step, settled=rng.random() < 0.7)
            else:
                event = StepFailed(step=step, text="x", lost=step is Step.VERIFY and rng.random() < 0.5)
        elif rng.random() < 0.15:
            network = NetworkChanged(connected=rng.random() < 0.7, served_ms=now)
            event = rng.choice([RepairWanted(served_ms=now, remount=rng.random() < 0.2), network, GateExpired()])
        elif rng.random() < 0.4:
            number += rng.choice([0, 1])
            event = Assigned(
                order=order(number), mine=rng.random() < 0.7, stop=rng.random() < 0.3, wait_until_ms=now + 300
            )
        elif rng.random() < 0.5:
            held = rng.random() < 0.7
            if not held:
                world.verified_since_lease = False
                world.open = False  # nodewatch shuts the gate by itself
            event = LeaseChanged(held=held)
        else:
            now += rng.randrange(1000)
            event = TimePassed(now_ms=now)
        volume, runs = volume.step(event)
        closing = closing or CLOSE in runs
        if runs and runs[0] != CLOSE:
            world.looking = runs[0].step is Step.VERIFY
            if runs[0].step is Step.OPEN:
                assert volume.connected, "opening while the client network is down"
                assert world.verified_since_lease, "opening without a look at the disk since the lease came back"
        assert check(volume) == []
        assert volume.may_serve or not world.open, "reports that it can't serve, and the address is open"


UNREACHABLE = StepFailed(step=Step.VERIFY, text="no path", unreachable=True)


def paused() -> Volume:
    volume, _ = feed(serving(), PatienceChanged(patience_ms=60_000), TimePassed(now_ms=9000))
    volume, runs = volume.step(UNREACHABLE)
    assert volume.paused and not runs
    return volume


def test_writes_are_checked_after_node_watch_has_closed_the_gate_for_a_silent_disk() -> None:
    _, runs = serving().step(GateExpired(disk_silent=True))
    assert [(run.step, run.check_writes) for run in runs] == [(Step.VERIFY, True)]


def test_a_paused_volume_reports_its_disk_and_resumes_without_touching_the_service() -> None:
    volume, _ = feed(paused(), TimePassed(now_ms=50_000), TimePassed(now_ms=50_500))
    assert volume.failed == volume.order
    volume, runs = volume.step(StepDone(step=Step.VERIFY))
    assert (volume.phase, volume.paused, volume.failed == volume.order, runs) == (Phase.SERVING, False, False, ())


@pytest.mark.parametrize(
    "event",
    [
        TimePassed(now_ms=69_000),
        LeaseChanged(held=False),
        others(),
        GateExpired(),
        StepFailed(step=Step.VERIFY, text="another node may write"),
        StepFailed(step=Step.VERIFY, text="preempted", lost=True),
    ],
)
def test_anything_but_a_silent_disk_ends_a_pause_and_closes_the_address(event) -> None:
    volume, _ = feed(paused(), TimePassed(now_ms=20_000))
    volume, runs = volume.step(event)
    assert not volume.paused and runs[0] in (CLOSE, RunStep(step=Step.SHUT, forced=True))
    assert not volume.step(UNREACHABLE)[0].paused


def test_a_withdrawn_volume_reports_its_closed_gate_while_a_check_hangs():
    volume, runs = feed(paused(), TimePassed(now_ms=20_000), others())
    assert volume.running is Step.VERIFY and runs[-1] == CLOSE and volume.may_serve
    volume, runs = feed(volume, StepFailed(step=Step.CLOSE, text="no view"), TimePassed(now_ms=20_500))
    assert runs == [CLOSE] and volume.may_serve
    volume, _ = feed(volume, StepDone(step=Step.CLOSE))
    assert volume.holding and not volume.may_serve


def test_a_routine_check_does_not_force_a_planned_move():
    _, runs = feed(serving(), TimePassed(now_ms=9000), others(), TimePassed(now_ms=9020), StepDone(step=Step.VERIFY))
    assert runs == [RunStep(step=Step.VERIFY), RunStep(step=Step.SHUT)]


def test_a_planned_move_keeps_its_gate_open_only_while_it_makes_progress():
    volume, _ = feed(checked_at(9000), others())
    volume, runs = feed(volume, *(TimePassed(now_ms=second * 1000, work=second) for second in range(10, 31)))
    assert runs == []
    volume, runs = feed(volume, TimePassed(now_ms=32_400, work=30))
    assert runs == []
    volume, runs = feed(volume, TimePassed(now_ms=32_500, work=30), StepDone(step=Step.CLOSE))
    assert (runs, volume.running, volume.may_serve) == ([CLOSE], Step.SHUT, False)


def test_an_open_that_hung_may_not_open_the_gate_after_it_was_closed():
    volume, _ = feed(Volume(name="v1"), LeaseChanged(held=True), mine())
    while volume.running is not Step.OPEN:
        volume, _ = feed(volume, StepDone(step=volume.running))
    assert volume.may_open
    volume, runs = feed(volume, others(), TimePassed(now_ms=2500))
    assert runs == [CLOSE] and not volume.may_open
    volume, _ = feed(volume, StepDone(step=Step.CLOSE))
    assert not volume.may_serve and not volume.may_open


def test_without_space_the_node_keeps_its_assignment_and_tries_again_after_a_delay():
    no_space = {step: StepFailed(step=step, text="full", no_space=True) for step in (Step.VERIFY, Step.ACQUIRE)}
    volume, runs = feed(serving(), TimePassed(now_ms=9000), no_space[Step.VERIFY])
    assert runs[-1] == RunStep(step=Step.SHUT, forced=True)
    leaving = (Step.SHUT, Step.UNEXPORT, Step.UNTRACK, Step.UNMOUNT, Step.FORGET)
    volume, runs = feed(volume, *(StepDone(step=step) for step in leaving))
    again, more = feed(volume, no_space[Step.ACQUIRE])
    assert [runs[-1]] == more == [RunStep(step=Step.ACQUIRE, delayed=True)]
    assert again.failed != again.order and again.progress > volume.progress


def test_a_lack_of_space_does_not_delay_a_later_failover():
    volume, _ = feed(serving(), TimePassed(now_ms=9000), StepFailed(step=Step.VERIFY, text="full", no_space=True))
    volume, _ = run_all(feed(volume, others(2))[0])
    assert feed(volume, mine(3))[1] == [RunStep(step=Step.ACQUIRE)]


def asked_at(now_ms: int) -> Volume:
    volume, runs = feed(serving(), TimePassed(now_ms=now_ms))
    assert runs == [RunStep(step=Step.VERIFY)]
    return volume


def after(volume: Volume, now_ms: int, own_delay_ms: int = 0) -> Volume:
    return feed(volume.at(now_ms, own_delay_ms=own_delay_ms), TimePassed(now_ms=now_ms))[0]


def test_after_a_delay_of_hactld_itself_a_silent_disk_is_doubted_and_given_up_only_with_new_evidence():
    volume = after(asked_at(9000), 29_000, own_delay_ms=19_500)
    assert after(volume, 30_499).phase is Phase.SERVING
    volume = after(volume, 30_500)
    assert volume.doubt_ms == 9000 and after(volume, 31_499).failed != volume.order
    assert after(volume, 31_500).failed == volume.order


def test_an_early_delay_of_hactld_does_not_keep_the_gate_open_until_io_fails():
    assert after(after(asked_at(9000), 10_500, own_delay_ms=1500), 12_000).phase is Phase.SUSPENDED


def test_a_delay_of_hactld_excuses_no_later_check():
    volume, _ = feed(after(asked_at(9000), 29_000, own_delay_ms=19_500), StepDone(step=Step.VERIFY))
    assert volume.running is Step.VERIFY and after(volume, 32_000).phase is Phase.SUSPENDED


def test_a_moved_check_does_not_postpone_a_notice_or_the_check_of_a_suspended_volume():
    assert feed(asked_at(9000), CheckMoved(delay_ms=6000), StepDone(step=Step.VERIFY))[0].due_ms == 15_000
    for event in (NoticeReceived(now_ms=9000), LeaseChanged(held=False)):
        assert feed(asked_at(9000), event, CheckMoved(delay_ms=6000))[0].due_ms == 9000
