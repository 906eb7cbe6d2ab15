"""The rounds that a seed draws."""

from hwlab.runner.judge.blocks import COLD
from hwlab.runner.judge.plan import RESTORES, SECTORS, Activity, Aim, Kind, Role, draw

ROUNDS = [draw(seed, number, snapshots=True) for seed in range(200) for number in range(1, 41)]


def test_a_round_depends_only_on_its_seed_and_its_number():
    assert draw(7, 23, snapshots=True) == ROUNDS[7 * 40 + 22]
    assert len({str(each) for each in ROUNDS[:40]}) > 35


def test_a_favoured_fault_is_frequent_and_excludes_no_other():
    kinds = [draw(1, number, snapshots=False, favoured=["hang"]).faults[0].kind for number in range(2000)]
    assert max(Kind, key=kinds.count) is Kind.HANG and set(kinds) == set(Kind)


def test_every_kind_of_fault_meets_every_activity():
    met = {(each.activity, fault.kind) for each in ROUNDS for fault in each.faults}
    assert met == {(activity, kind) for activity in Activity for kind in Kind}


def test_bad_sectors_are_aimed_at_the_pool_only_if_there_is_one():
    def aims(rounds):
        return {fault.aim for each in rounds for fault in each.faults if fault.kind in SECTORS}

    assert aims(ROUNDS) == set(Aim)
    assert aims(draw(1, number, snapshots=False) for number in range(500)) == set(Aim) - {Aim.POOL}


def test_delays_range_from_20_ms_to_2_s():
    delays_ms = {fault.delay_ms for each in ROUNDS for fault in each.faults if fault.kind is Kind.DELAY}
    assert (min(delays_ms), max(delays_ms)) == (20, 2000)


def test_only_a_replacement_has_a_leaving_leg():
    faults = [(each, fault) for each in ROUNDS for fault in (each.background, *each.faults) if fault]
    assert {each.activity for each, fault in faults if fault.role is Role.LEAVING} == {Activity.REPLACEMENT}


def test_one_disk_is_restored_at_a_time_and_from_a_backup_that_the_manual_covers():
    restoring = [each for each in ROUNDS if any(fault.kind in RESTORES for fault in each.faults)]
    assert {sum(fault.kind in RESTORES for fault in each.faults) for each in restoring} == {1}
    assert min(each.backup_age_s for each in restoring) > 10


def test_a_round_writes_few_cold_blocks():
    assert all(span[0] in COLD and span[-1] in COLD and len(span) < 30 for each in ROUNDS for span in each.writes)
