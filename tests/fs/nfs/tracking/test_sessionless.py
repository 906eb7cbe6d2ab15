"""Clients of NFSv4.0 stay on the record exactly while they may have locks."""

from dataclasses import replace

import pytest

from fs.nfs.tracking.entries import Holding
from fs.nfs.tracking.recorded import Question
from tests.fs.nfs.tracking.test_keeper import OTHER, A, B, Server
from tests.sim.dormancy import question

LEASE_S = 10


class OldServer(Server):
    """B uses NFSv4.2, and the others NFSv4.0."""

    def info(self, entry):
        found = super().info(entry)
        return found if found.name == B else replace(found, version="4.0")

    def renewing(self, seconds, *names):
        for _ in range(seconds):
            self.stamps.update(dict.fromkeys(names, self.time_s))
            self.wait(1)


def test_a_client_that_only_reclaims_may_reclaim_again_but_one_that_stayed_away_may_not():
    server = OldServer({A: Holding.LOCKS, OTHER: Holding.LOCKS, B: Holding.LOCKS})
    server.keeper.answer([question(Question.GRACE_START)])
    server.status[OTHER] = "unconfirmed"
    server.keeper.answer([question(Question.GRACE_DONE)])
    assert (set(server.disk.may_reclaim), server.disk.before) == ({A}, None)


def test_a_client_that_reclaims_while_the_end_of_grace_is_written_is_recorded_too():
    server = OldServer({A: Holding.LOCKS})
    server.keeper.answer([question(Question.GRACE_START)])
    server.status[A] = "unconfirmed"
    server.keeper.answer([question(Question.GRACE_DONE)])
    server.status[A] = "confirmed"
    server.wait(1)
    assert set(server.disk.may_reclaim) == {A}


def test_a_client_leaves_the_record_before_nfsd_can_expire_it_and_returns_when_it_is_heard():
    server = OldServer({A: Holding.LOCKS, B: Holding.LOCKS})
    server.wait(LEASE_S - 0.5, busy=[B])
    assert A in server.disk.may_reclaim
    server.wait(1, busy=[B])
    assert A not in server.disk.may_reclaim
    server.renewing(1, A, B)
    assert A in server.disk.may_reclaim and not server.keeper.idle_clients.broken


def test_nobody_lapses_while_no_client_is_heard():
    server = OldServer({A: Holding.LOCKS, B: Holding.LOCKS})
    server.wait(3 * LEASE_S)
    assert set(server.disk.may_reclaim) == {A, B}


def test_a_client_that_vanishes_stays_for_the_rest_of_its_lease():
    server = OldServer({A: Holding.LOCKS, B: Holding.LOCKS})
    server.wait(1, busy=[B])
    del server.holdings[A]
    server.wait(2, busy=[B])
    assert A in server.disk.may_reclaim
    server.wait(LEASE_S, busy=[B])
    assert A not in server.disk.may_reclaim


@pytest.mark.parametrize(
    ("name", "holding", "dormant"),
    [(A, Holding.NOTHING, True), (A, Holding.OPENS, False), (OTHER, Holding.NOTHING, False)],
)
def test_only_a_linux_client_with_nothing_open_becomes_dormant(name, holding, dormant):
    server = OldServer({name: holding})
    for _ in range(5):
        server.stamps[name] = server.time_s
        server.wait(LEASE_S * 2 / 3)
    assert (name not in server.disk.may_reclaim) == dormant
