"""Clients that nfsd gives up behind a blocked floating IP may reclaim, unless another client was served meanwhile."""

import time

import pytest

from fs.kernel.record import NO_ROOM
from fs.nfs.tracking._kernel import KernelNfsd
from fs.nfs.tracking._tracker import Tracker
from fs.nfs.tracking.entries import Holding
from fs.nfs.tracking.recorded import Question
from tests.fs.nfs.tracking.test_keeper import A, B, Server
from tests.sim.dormancy import question

LOSSES = {
    "expiry": [(Question.REMOVE, A)],
    "end-of-grace": [(Question.GRACE_START,), (Question.CREATE, B), (Question.GRACE_DONE,)],
}


def ask(server, *questions):
    return [reply for each in questions for reply in server.keeper.answer([question(*each)])]


@pytest.fixture(params=LOSSES.values(), ids=LOSSES)
def server(request):
    """nfsd has given up A during an outage."""
    server = Server({A: Holding.LOCKS, B: Holding.LOCKS})
    server.reachable = server.allowed = False
    ask(server, *request.param)
    del server.holdings[A]
    server.wait(30)
    return server


def test_the_client_may_reclaim_on_another_node_and_from_the_next_nfsd_here(server):
    assert set(server.disk.may_reclaim) == {A, B}
    assert sum(A in reply for reply in ask(server, (Question.GRACE_START,))) == 1
    server.reachable = True
    assert server.request(B)
    assert set(server.disk.may_reclaim) == {A, B}
    ask(server, (Question.CREATE, B), (Question.GRACE_DONE,))
    assert set(server.disk.may_reclaim) == {B}


def test_the_client_is_dropped_before_another_request_gets_through(server):
    """The floating IP stays open for a while without hactld."""
    seen, open_barrier = [], server.open_barrier
    server.open_barrier = lambda request: (seen.append(set(server.disk.may_reclaim)), open_barrier(request))
    assert server.request(B) and seen == [{B}]


def test_the_client_is_dropped_when_clients_get_through_again_even_after_a_failed_write(server):
    server.reachable = server.fails = True
    server.wait(1)
    server.fails = False
    assert server.keeper.wait_s() <= 1
    server.wait(1)
    assert set(server.disk.may_reclaim) == {B}


@pytest.mark.parametrize(("reachable", "closes"), [(True, True), (False, False)])
def test_nobody_is_spared_while_requests_can_get_through(reachable, closes):
    server = Server({A: Holding.LOCKS, B: Holding.LOCKS})
    server.reachable, server.close_barrier = reachable, lambda domain: closes
    ask(server, (Question.REMOVE, A))
    assert set(server.disk.may_reclaim) == {B}


def test_a_grace_period_that_all_clients_complete_closes_no_barrier():
    server = Server({A: Holding.LOCKS})
    server.reachable = False
    ask(server, (Question.GRACE_START,), (Question.CREATE, A), (Question.GRACE_DONE,))
    assert server.open


def test_the_recorder_trusts_the_note_of_hactld_for_one_second(channel_file, tmp_path, monkeypatch):
    now_s = [500]
    monkeypatch.setattr(time, "clock_gettime", lambda clock: now_s[0])
    monkeypatch.setattr(time, "clock_gettime_ns", lambda clock: now_s[0] * 10**9)
    nfsd = KernelNfsd(str(tmp_path), "", print)
    assert not nfsd.reachable()
    Tracker("v1", tmp_path, tmp_path, NO_ROOM).note_admitting()
    assert nfsd.reachable()
    now_s[0] += 1
    assert not nfsd.reachable()
