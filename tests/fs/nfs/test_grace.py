"""The times of a volume, and when a grace period is over."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from fs.model import GraceStatus
from fs.nfs import clients, grace
from fs.nfs.grace import QUIET_S, Reclaiming
from fs.peers import NfsClient

GRACE_S = 10


def status(returned: int = 0, reclaimed: int = 0, states: int = 0) -> GraceStatus:
    return GraceStatus(active=True, known=5, returned=returned, reclaimed=reclaimed, states=states)


def ends_after_s(changes: dict[int, GraceStatus]) -> int:
    """Looked at once a second; `changes`: what is seen from then on."""
    watched, seen = Reclaiming.begin(100.0), status()
    for second in range(1000):
        seen = changes.get(second, seen)
        watched = watched.look(seen, 100.0 + second)
        if watched.left_s(100.0 + second, GRACE_S) <= 0:
            return second
    raise AssertionError("it never ends")


def test_dead_and_idle_clients_do_not_make_grace_longer() -> None:
    assert ends_after_s({0: status(4, 4, 20)}) == GRACE_S
    assert ends_after_s({0: status(4, 3, 20), 7: status(5, 4, 21)}) == GRACE_S


def test_a_server_that_no_client_reaches_waits_longer() -> None:
    assert ends_after_s({}) == GRACE_S + grace.UNREACHED_S


@pytest.mark.parametrize("second", [0, 9, 29])
@pytest.mark.parametrize("first", [status(1, 1), replace(status(), connected=1)])
def test_the_others_get_the_whole_time_after_the_first_client_has_arrived(first: GraceStatus, second: int) -> None:
    assert ends_after_s({second: first}) == second + GRACE_S


def test_grace_goes_on_while_clients_take_back_what_they_had() -> None:
    slow = {second: status(5, 0, states=second // 2) for second in range(1, 60)}
    assert ends_after_s(slow) == 58 + QUIET_S
    many = {second: status(returned=second) for second in range(1, 40)}
    assert ends_after_s(many) == 39 + QUIET_S


def test_a_client_that_stalls_in_the_middle_of_its_recovery_is_awaited() -> None:
    stalled = replace(status(4, 3, 20), unfinished=("c4",))
    assert ends_after_s({9: stalled}) == 29
    assert ends_after_s({9: stalled, 19: status(4, 4, 25)}) == 19 + QUIET_S


def test_times_that_hold_are_left_alone() -> None:
    for times in ((10, 10), (60, 60), (10, 90), (3600, 3600)):
        assert grace.violations(*times) == []
        assert grace.corrected(*times) == times


@pytest.mark.parametrize(
    ("times", "arithmetic", "corrected"),
    [
        (
            (60, 10),
            "grace_s = 10 < lease_s = 60: an idle client notices a failover up to 2/3 * lease_s = 40 s",
            (60, 60),
        ),
        ((5, 5), "lease_s = 5 is outside 10 to 3600", (10, 10)),
        ((10, 4000), "grace_s = 4000 is outside 10 to 3600", (10, 3600)),
    ],
)
def test_times_that_lose_locks_or_that_no_server_takes_are_reported_and_corrected(
    times: tuple[int, int], arithmetic: str, corrected: tuple[int, int]
) -> None:
    assert any(arithmetic in violation for violation in grace.violations(*times))
    assert grace.corrected(*times) == corrected
    assert grace.violations(*corrected) == []


def test_the_kernel_gets_no_time_that_it_refuses() -> None:
    assert grace.longest_s(10) == 60
    assert grace.longest_s(3600) == 3600


@pytest.mark.parametrize("counted", [0, 1, 2])
def test_a_client_of_nfs40_is_awaited_however_many_locks_the_old_primary_counted(counted):
    fields = {"entry": "1", "address": "192.0.2.21", "status": "confirmed", "silent_s": 0, "opens": 1}
    client = clients.Client(name=b"c1", version="4.0", locks=1, **fields)
    recorded = SimpleNamespace(may_reclaim={b"c1": b""}, done={})
    found = clients.status(True, recorded, [client], {b"c1": NfsClient("192.0.2.21", 1, counted)})
    returned = Reclaiming.begin(0).look(found, 1)
    assert returned.left_s(1, GRACE_S) == grace.UNFINISHED_S
    closed_a_file = returned.look(replace(found, states=1), 15)
    assert closed_a_file.left_s(1 + grace.UNFINISHED_S, GRACE_S) == 0


def test_a_lower_count_is_progress_if_a_newer_client_is_unfinished_beside_one_of_nfs40():
    fields = {"status": "confirmed", "silent_s": 0, "opens": 2, "locks": 0}
    old = clients.Client(name=b"c1", entry="1", address="192.0.2.21", version="4.0", **fields)
    new = clients.Client(name=b"c2", entry="2", address="192.0.2.22", version="4.2", **fields)
    found = clients.status(True, SimpleNamespace(may_reclaim={b"c1": b"", b"c2": b""}, done={}), [old, new], {})
    later = Reclaiming.begin(0).look(found, 1).look(replace(found, states=found.states - 1), 15)
    assert later.left_s(15, GRACE_S) == grace.UNFINISHED_S
