"""Which messages the shipped notifier sends, on the model of `notifications.py`."""

from dataclasses import replace

import pytest

from hactl.notify import driver, policy
from hactl.notify.ledger import Ledger
from hactl.notify.requests import SendTestMessages

from .notifications import EPOCH_S, MAIL, mentions, play, problem, run_seed

FULL, SICK = problem("volume-full", "v1", severity="critical"), problem("leg-sick", "v1")
BACKUP = problem("backup-failed", "v1")
HOUR_S, DAY_S = 3600, 86_400
ALL_CHANNELS = replace(
    MAIL,
    webhook="http://127.0.0.1/hook",
    heartbeat="http://127.0.0.1/beat",
    since_unix_s=dict.fromkeys(("mail", "webhook", "heartbeat"), EPOCH_S),
)


def story(**options):
    return lambda coroutine: lambda: play(coroutine, **options)


def titles(model):
    return [notice["title"].removeprefix("sim: ") for _, notice in model.received]


async def lasting(model, found, seconds):
    model.faults[found] = found
    await model.run(seconds)
    del model.faults[found]


@pytest.fixture
def rare_looks(monkeypatch):
    """Days pass faster."""
    monkeypatch.setattr(driver, "LOOK_S", 10)


@story()
async def test_the_symptoms_of_a_lost_primary_are_one_message_and_their_end_is_another(model):
    n1, n2, _ = model.members
    await model.run(10)
    n1.is_up = False
    n1.stop()
    model.fail_over(n2)
    await model.run(5)
    await lasting(model, SICK, 100)
    n1.is_up = True
    n1.start()
    await lasting(model, problem("node-joining", nodes=("n1",)), 25)
    await model.run(900)
    (at_s, first), (_, second) = model.received
    assert at_s < 45 and first["title"] == "sim: node n1: node-unreachable; volume v1 failed over from n1 to n2"
    assert "Clients of v1 paused for 1.2 s." in first["text"] and "Next: repair it" in first["text"]
    assert [(each["code"], each["state"]) for each in second["problems"]] == [
        ("node-unreachable", "resolved"),
        ("leg-sick", "resolved"),
    ]


@story()
async def test_a_failover_that_healed_itself_is_reported_alone_and_a_brief_problem_is_not(model):
    await lasting(model, SICK, 10)
    await model.run(200)
    assert model.kinds() == []
    model.fail_over(model.members[1])
    await model.run(30)
    assert model.kinds() == ["failover"]


@story()
async def test_restarts_and_elections_neither_repeat_a_message_nor_lose_its_resolution(model):
    model.faults[FULL] = FULL
    for ends in (False, False, True):
        await model.run(60)
        for member in model.members:
            member.stop()
        if ends:
            model.faults.clear()
        model.election += 1
        for member in model.members:
            member.start()
    await model.run(60)
    assert model.kinds() == ["problem", "resolved"]


@story()
async def test_a_problem_that_returns_after_its_resolution_has_a_new_start_time(model):
    await model.run(1)
    for _ in range(2):
        await lasting(model, FULL, 40)
        await model.run(40)
    assert model.kinds() == ["problem", "resolved"] * 2
    first, second = (notice["problems"][0]["since_unix_s"] for _, notice in model.received[::2])
    assert second - first == 80


@story()
async def test_the_brief_symptoms_of_a_recovery_are_not_part_of_the_next_event(model):
    await lasting(model, FULL, 40)
    for _ in range(2):
        await lasting(model, problem("node-joining", nodes=("n1",)), 6)
        await model.run(2)
    await model.run(20)
    await lasting(model, SICK, 60)
    told = [[each["code"] for each in notice["problems"]] for _, notice in model.received]
    assert told == [["volume-full"], ["volume-full"], ["leg-sick"]]


@story()
async def test_a_flapping_symptom_that_ends_last_causes_no_message_after_the_resolution(model):
    model.faults[FULL] = FULL
    await model.run(40)
    for turn in range(8):
        if turn == 6:
            del model.faults[FULL]
        await lasting(model, SICK, 6)
        await model.run(6)
    await model.run(200)
    assert model.kinds() == ["problem", "resolved"]


@story()
async def test_a_problem_is_not_resolved_while_its_state_is_unknown(model):
    n3 = model.members[2]
    n3.local[1] = found = problem("task-failing", nodes=("n3",), local=True)
    await model.run(60)
    n3.side = 1
    n3.mail = "refuses"
    await model.run(HOUR_S // 3)
    assert [state for _, state in mentions(model, found.key)] == ["new", "open"]
    assert "no node can check it now:\n  node n3: task-failing" in model.received[-1][1]["text"]
    n3.side, n3.local = 0, {}
    await model.run(60)
    assert model.kinds() == ["problem", "problem", "resolved"]


@story()
async def test_a_failed_backup_is_not_resolved_by_a_move_a_stop_or_the_death_of_its_primary(model):
    n1, n2, _ = model.members
    model.faults[BACKUP], model.volume.check_s = BACKUP, 100
    await model.run(60)
    model.volume.move(n1)
    await model.run(200)
    model.volume.is_stopped = True
    await model.run(200)
    model.volume.is_stopped = False
    await model.run(200)
    n1.is_up = False
    n1.stop()
    model.fail_over(n2)
    await model.run(200)
    lost = "node n1: node-unreachable; volume v1 failed over from n1 to n2"
    assert titles(model) == ["volume v1: backup-failed", lost]
    del model.faults[BACKUP]
    await model.run(40)
    assert titles(model)[2:] == ["still wrong: node n1: node-unreachable; resolved: volume v1: backup-failed"]


@story()
async def test_a_resolution_waits_for_worse_news_that_is_not_due_yet(model):
    await lasting(model, BACKUP, 60)
    await model.run(25)
    model.members[1].is_up = False
    model.members[1].stop()
    await model.run(60)
    assert titles(model) == ["volume v1: backup-failed", "node n2: node-unreachable"]
    assert "Resolved:\n  volume v1: backup-failed" in model.received[1][1]["text"]


@story()
async def test_a_lasting_critical_problem_leads_the_subject_of_a_new_warning(model):
    model.faults[FULL] = FULL
    await model.run(60)
    await lasting(model, BACKUP, 60)
    assert titles(model)[1] == "still wrong: volume v1: volume-full; new: volume v1: backup-failed"


@story()
async def test_the_problem_of_a_removed_node_is_closed_and_not_resolved(model):
    n3 = model.members[2]
    n3.is_up = False
    n3.stop()
    await model.run(60)
    del model.members[2], model.rows[2]
    await model.run(60)
    assert titles(model) == ["node n3: node-unreachable", "closed: node n3: node-unreachable"]


def serve_mail(model, state):
    for member in model.members:
        member.mail = state


@pytest.mark.parametrize("slow_s", [25, 590])
def test_a_slow_server_gets_each_message_once(slow_s):
    async def slow(model):
        model.slow_s = slow_s
        serve_mail(model, "slow")
        await lasting(model, FULL, 700)
        await model.run(800)
        assert model.kinds() == ["problem", "resolved"] and not model.members[0].undelivered()

    play(slow)


@story()
async def test_a_new_problem_does_not_wait_for_the_answer_of_a_slow_server(model):
    model.slow_s, model.faults[BACKUP] = 590, BACKUP
    serve_mail(model, "slow")
    await model.run(120)
    await lasting(model, FULL, 60)
    assert titles(model) == ["volume v1: backup-failed", "volume v1: volume-full"]


def test_a_server_that_never_confirms_gets_three_copies_and_the_status_says_so(rare_looks):
    async def mute(model):
        serve_mail(model, "mute")
        await lasting(model, FULL, 3 * HOUR_S)
        assert model.kinds() == ["problem"] * 3 and model.members[0].undelivered()

    play(mute, nodes=2)


@story()
async def test_a_greylisted_recipient_gets_its_mail_later_and_the_others_get_no_copy(model):
    serve_mail(model, "greylists")
    model.faults[FULL] = FULL
    await model.run(300)
    assert not model.second and not model.members[0].undelivered()
    for member in model.members:
        member.stop()
        member.start()
    model.election += 1
    serve_mail(model, "works")
    await model.run(900)
    assert model.kinds() == [notice["kind"] for _, notice in model.second] == ["problem"]


@story()
async def test_a_later_mail_replaces_a_greylisted_one_and_names_it(model):
    serve_mail(model, "greylists")
    await lasting(model, FULL, 60)
    await model.run(60)
    serve_mail(model, "works")
    await model.run(900)
    [(_, notice)] = model.second
    assert notice["kind"] == "resolved" and "UTC: sim: volume v1: volume-full\n" in notice["text"]


@story()
async def test_a_recipient_that_stays_deferred_becomes_a_problem(model):
    serve_mail(model, "greylists")
    await lasting(model, BACKUP, 1500)
    assert titles(model) == ["volume v1: backup-failed", "a mail message was not delivered: greylists"]


@story(settings=ALL_CHANNELS)
async def test_an_undelivered_mail_is_resolved_by_a_delivery_and_not_by_another_sender(model):
    def posted():
        found = (each for _, notice in model.requests if notice for each in notice["problems"])
        return [each["state"] for each in found if each["code"] == "notification-failed" and each["state"] != "open"]

    serve_mail(model, "hangs")
    model.faults[FULL] = FULL
    await model.run(400)
    model.members[0].stop()
    model.members[0].start()
    model.election += 1
    await model.run(700)
    assert posted() == ["new"]
    serve_mail(model, "works")
    model.members[2].spawn(model.members[2].notifier.test(SendTestMessages()))
    await model.run(90)
    assert posted() == ["new", "resolved"] and model.kinds().count("problem") == 1


@story()
async def test_both_sides_of_a_partition_report_it(model):
    model.members[0].side = 1
    await model.run(60)
    model.members[0].side = 0
    await model.run(120)
    assert [(notice["node"], notice["title"]) for _, notice in model.received] == [
        ("n2", "sim: node n1: node-unreachable"),
        ("n1", "sim: no-quorum"),
        ("n1", "sim: resolved: no-quorum"),
    ]


@pytest.mark.parametrize(("down_s", "up_s", "most"), [(3, 7, 2), (10, 10, 2), (60, 60, 8), (600, 900, 8)])
def test_a_flapping_fault_sends_few_messages(down_s, up_s, most):
    async def flap(model):
        while model.now_s() < HOUR_S:
            await lasting(model, SICK, down_s)
            await model.run(up_s)
        assert 0 < len(model.received) <= most and model.received[0][0] < 60

    play(flap, nodes=1)


@story()
async def test_a_flapping_link_of_the_primary_is_one_event_although_that_node_can_send(model):
    n1, n2, _ = model.members
    model.election = 1
    await model.run(10)
    model.fail_over(n2)
    for _ in range(15):
        for n1.side, seconds in ((1, 5), (0, 15)):
            await model.run(seconds)
    await model.run(60)
    assert model.kinds() == ["problem", "resolved"] and model.received[0][1]["failovers"]


def test_recurring_failovers_are_collected(rare_looks):
    async def recur(model):
        for _ in range(120):
            model.fail_over(model.members[0])
            await model.run(60)
        assert len(model.received) == 5
        await model.run(4 * HOUR_S)
        assert len(model.received) == 6 and sum(len(notice["failovers"]) for _, notice in model.received) == 120

    play(recur, nodes=1)


def test_a_lasting_problem_is_repeated_daily(rare_looks):
    async def last(model):
        await lasting(model, FULL, 2 * DAY_S + HOUR_S)
        assert model.kinds() == ["problem", "reminder", "reminder"]
        assert [round(at_s / DAY_S, 2) for at_s, _ in model.received] == [0, 1, 2]

    play(last, nodes=1)


@pytest.mark.parametrize(("code", "after_s"), [("maintenance", HOUR_S), ("node-unreachable", 900)])
def test_what_an_order_caused_is_reported_only_if_it_lasts(rare_looks, code, after_s):
    async def last(model):
        await lasting(model, problem(code, planned=True), after_s + 30)
        [(at_s, _)] = model.received
        assert at_s >= after_s

    play(last, nodes=1)


@story(blind=(1,))
async def test_another_node_reports_for_a_blind_leader_and_delivers_for_one_that_cannot(model):
    model.members[1].mail = "refuses"
    await lasting(model, FULL, 30)
    assert [notice["node"] for _, notice in model.received] == ["n2"]


@story(settings=ALL_CHANNELS)
async def test_an_undelivered_message_is_a_problem_and_is_retried_after_its_cause_has_ended(model):
    for member in model.members:
        member.mail = "refuses"
    await lasting(model, FULL, 100)
    assert model.members[0].undelivered() and not model.received
    posted = [each["code"] for _, notice in model.requests if notice for each in notice["problems"]]
    assert posted[:2] == ["volume-full", "notification-failed"]
    for member in model.members:
        member.stop()
        member.start()
        member.mail = "works"
    await model.run(900)
    assert model.kinds() == ["problem", "resolved"] and "not at the moment" in model.received[0][1]["text"]
    assert not any(member.undelivered() for member in model.members)


@story(settings=ALL_CHANNELS)
async def test_the_cluster_requests_the_heartbeat_url_once_a_minute_while_it_has_quorum(model):
    await model.run(290)
    for side, member in enumerate(model.members):
        member.side = side
    await model.run(300)
    assert len([at_s for at_s, notice in model.requests if notice is None]) == 5


@pytest.mark.parametrize(
    ("target", "bug", "likely_seed"),
    [
        ("driver.ProblemSurvey.peers", lambda self: {}, 8),
        ("policy._owed", lambda now, ledger: {}, 1),
        ("evidence.Coverage.includes", lambda self, seen: seen.observer not in self.silent, 4),
        ("evidence.Coverage.includes", lambda self, seen: seen.problem.volume not in self.unchecked, 33),
        ("policy.is_superseded", lambda problem, present: False, 9),
        ("policy.REPORT_AT_LATEST_S", 70, 5),
        ("policy.NEGLECT_S", 7000, 36),
        ("driver.merged", lambda directives, since_unix_s: Ledger(since_unix_s=since_unix_s), 0),
    ],
)
@pytest.mark.sim
def test_the_seeds_find_a_planted_bug(monkeypatch, target, bug, likely_seed):
    monkeypatch.setattr(f"{policy.__package__}.{target}", bug)
    with pytest.raises(AssertionError):
        for seed in (likely_seed, *range(400)):
            run_seed(seed)


@story()
async def test_the_subject_names_the_sick_leg_although_its_effect_was_seen_first(model):
    effect = problem("single-copy", "v1", cause=SICK.key)
    model.faults[effect] = effect
    await model.run(6)
    await lasting(model, SICK, 60)
    assert [notice["title"] for _, notice in model.received] == ["sim: volume v1: leg-sick"]
