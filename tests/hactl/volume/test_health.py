"""What follows from the checks of a volume's service, and the back-off after repeated failures."""

import pytest

from fs.health.faults import ServiceCheck, ServiceFault
from hactl.volume.state_machine import backoff, verdict
from hactl.volume.state_machine.backoff import Backoff
from hactl.volume.state_machine.verdict import Health

START_MS = 1_000_000


def checked(health, *faults, for_ms=0, busy=False):
    """Checks as often as the monitor would. Returns the last state and all verdicts."""
    until_ms, verdicts = health.now_ms + for_ms, []
    while not verdicts or health.now_ms < until_ms:
        now_ms = health.now_ms + health.next_check_ms
        check = ServiceCheck(faults={fault: f"{fault} failed" for fault in faults}, io_done=now_ms if busy else 7)
        health = health.after(check, now_ms)
        verdicts.append(health.verdict)
    return health, verdicts


def healthy():
    return checked(Health(now_ms=START_MS))[0]


def repaired(health, fault):
    while not (health := checked(health, fault)[0]).verdict.repair:
        assert not health.verdict.hand_over
    return checked(health)[0]


def test_a_slow_restart_of_the_recorder_is_one_repair_until_it_stalls():
    health, check = healthy(), ServiceCheck(faults={ServiceFault.TRACKER: "it is not running"})
    while not health.verdict.repair:
        health = health.after(check, health.now_ms + health.next_check_ms)
    began_ms = health.now_ms
    while not health.verdict.hand_over:
        health = health.after(check, health.now_ms + health.next_check_ms, restarting=True)
    assert len(health.repairs) == 1 and health.now_ms - began_ms >= verdict.STALLED_MS


def test_every_fault_has_a_policy():
    assert verdict.POLICIES.keys() == set(ServiceFault)


CERTAIN = {ServiceFault.UNCHECKED, ServiceFault.SPACE, ServiceFault.UNREACHABLE}
"""A check reports these only after a timeout, a refusal by the storage, or several rounds of the link test."""


@pytest.mark.parametrize("fault", sorted(set(ServiceFault) - CERTAIN))
def test_a_fault_that_only_one_check_finds_changes_nothing(fault):
    health, first = checked(healthy(), fault)
    _, later = checked(health, for_ms=5000)
    assert {each.fault for each in first + later} == {None}


@pytest.mark.parametrize("fault", ServiceFault)
def test_every_lasting_fault_is_named_within_three_seconds(fault):
    _, verdicts = checked(healthy(), fault, for_ms=3000)
    assert fault in {each.fault for each in verdicts}


@pytest.mark.parametrize("fault", sorted(set(verdict.REPAIRABLE) - {ServiceFault.MOUNT}))
def test_repairs_back_off_and_only_faults_of_the_node_lead_to_a_handover(fault):
    health = healthy()
    for _ in range(verdict.FREE_REPAIRS):
        health = repaired(health, fault)
    assert health.recurring is None
    health, waiting = checked(health, fault, for_ms=verdict.REPAIR_PAUSE_MS)
    assert not any(each.repair for each in waiting)
    assert waiting[-1].hand_over == (fault not in (ServiceFault.ADDRESS, ServiceFault.ROUTE))
    health, later = checked(health, fault, for_ms=1000)
    assert sum(each.repair for each in later) == 1  # No other node took the volume.
    assert f"{fault} failed" in health.recurring
    assert checked(health, for_ms=verdict.REPAIR_WINDOW_MS)[0].recurring is None


def test_a_lost_mount_asks_for_a_handover_first_and_is_then_repaired_with_a_back_off():
    health, waits_ms = healthy(), []
    for _ in range(4):
        health, verdicts = checked(health, ServiceFault.MOUNT, for_ms=1000)
        assert verdicts[-1].hand_over
        while not health.verdict.repair:
            found_ms, health = health.since_ms[ServiceFault.MOUNT], checked(health, ServiceFault.MOUNT)[0]
        waits_ms.append(health.now_ms - found_ms)
    assert waits_ms == [2000, 4000, 8000, 16_000]


def test_a_lost_network_is_not_mistaken_for_a_broken_link():
    health, verdicts = checked(healthy(), ServiceFault.NETWORK, ServiceFault.LINK, for_ms=1200)
    assert not any(each.repair for each in verdicts)
    assert health.verdict.hand_over and not health.connected


def test_a_backup_node_is_not_ready_before_the_primary_can_ask_for_a_handover():
    """The primary may see a common fault a whole interval before the backup node does."""
    assert checked(healthy(), ServiceFault.NETWORK)[0].blocker == "network failed"
    assert verdict.NETWORK_CONFIRM_MS > verdict.CHECK_EVERY_MS


def test_a_network_that_flaps_must_stay_up_longer_each_time():
    health, waits_ms = healthy(), []
    for _ in range(3):
        health = checked(health, ServiceFault.NETWORK)[0]
        down_ms = health.now_ms
        while health.blocker:
            health = checked(health)[0]
        waits_ms.append(health.now_ms - down_ms)
    assert waits_ms == [2000, 4000, 8000]


def test_a_check_that_fails_neither_restores_the_network_nor_counts_as_ready():
    health = checked(healthy(), ServiceFault.NETWORK, for_ms=2000)[0]
    assert not checked(health, ServiceFault.UNCHECKED)[0].connected
    assert checked(healthy(), ServiceFault.UNCHECKED)[0].blocker == "unchecked failed"


def test_an_overloaded_server_is_reported_and_keeps_its_volume():
    _, verdicts = checked(healthy(), ServiceFault.NO_REPLY, for_ms=600_000, busy=True)
    assert not any(each.repair or each.hand_over for each in verdicts)
    assert "overloaded" in verdicts[-1].text


def test_a_server_that_neither_replies_nor_does_io_hands_over():
    health, before = checked(healthy(), ServiceFault.NO_REPLY, for_ms=verdict.STALLED_MS - 1000)
    assert not any(each.hand_over for each in before)
    assert checked(health, ServiceFault.NO_REPLY, for_ms=2000)[0].verdict.hand_over


def test_a_frozen_file_system_explains_a_silent_server_even_just_after_the_thaw():
    health, frozen = checked(healthy(), ServiceFault.FROZEN, ServiceFault.NO_REPLY, for_ms=600_000)
    _, thawed = checked(health, ServiceFault.NO_REPLY)
    assert frozen[-1].fault is ServiceFault.FROZEN
    assert not any(each.repair or each.hand_over for each in frozen + thawed)


def hung(health, for_ms, *faults, idle_every=1, waited_ms=5000, paused=False, **more):
    """One thread hangs while the disks complete the reads of others. Returns the last state and all verdicts."""
    verdicts = []
    for number in range(for_ms // 500):
        check = ServiceCheck(
            faults=dict.fromkeys((ServiceFault.NO_REPLY, *faults), "it hangs"),
            io_done=health.now_ms,
            hung_ms=waited_ms + 500 * number,
            unexplained=bool(idle_every) and number % idle_every == 0,
            **more,
        )
        health = health.after(check, health.now_ms + 500, paused=paused)
        verdicts.append(health.verdict)
    return health, verdicts


@pytest.mark.parametrize("idle_every", [1, 4])
def test_one_hung_thread_is_reported_and_hands_over_after_20_s_while_others_read(idle_every):
    _, verdicts = hung(healthy(), 30_000, idle_every=idle_every)
    assert verdicts[verdict.REPORT_MS // 500].text == "it hangs"
    assert [each.hand_over for each in verdicts] == [False] * 30 + [True] * 30


def test_a_thread_that_waits_for_a_saturated_disk_moves_nothing():
    _, verdicts = hung(healthy(), 600_000, idle_every=0)
    assert "overloaded" in verdicts[-1].text and not any(each.hand_over for each in verdicts)


@pytest.mark.parametrize(
    "excuse", [ServiceFault.FROZEN, ServiceFault.SPACE, ServiceFault.DISK_WAIT, {"held": True}, {"paused": True}]
)
def test_the_time_for_which_a_thread_was_held_never_counts(excuse):
    faults, more = ((), excuse) if isinstance(excuse, dict) else ((excuse,), {})
    health, held = hung(healthy(), 600_000, *faults, **more)
    _, released = hung(health, 14_000, waited_ms=605_000)
    assert not any(each.hand_over for each in held + released)


def test_waits_of_different_requests_do_not_add_up():
    health = healthy()
    for _ in range(10):
        health, verdicts = hung(health, 10_000)
        assert not any(each.hand_over for each in verdicts)


def test_a_server_whose_threads_are_all_held_keeps_its_volume():
    health, check = healthy(), ServiceCheck(faults={ServiceFault.NO_REPLY: "suspended"}, held=True)
    for _ in range(200):
        health = health.after(check, health.now_ms + 500)
    assert (health.verdict.text, health.verdict.hand_over) == ("suspended", False)


def test_the_time_of_the_last_healthy_check_survives_repairs_that_fail():
    """It decides whether clients need a new grace period."""
    start = healthy()
    assert checked(start, ServiceFault.ADDRESS, for_ms=10_000)[0].served_ms == start.now_ms


def test_repeated_failures_wait_longer_each_time_and_keep_their_cause_visible():
    state, now_ms, pauses_s = Backoff(), START_MS, []
    for _ in range(8):
        state = state.failed("bad inode", now_ms)
        pauses_s.append(state.pause_ms // 1000)
        assert bool(state.blocker(now_ms)) == bool(state.pause_ms)
        now_ms += state.pause_ms
        assert state.blocker(now_ms) is None
    assert pauses_s == [0, 5, 10, 20, 40, 80, 120, 120]
    assert "bad inode" in state.recurring(now_ms)
    assert state.recurring(now_ms + backoff.SHOWN_MS) is None
    assert state.failed("another", now_ms + backoff.FORGET_MS).pause_ms == 0
