"""What hactld does about a client that stalls after a failover, or does not return."""

from types import SimpleNamespace

import pytest

from fs.nfs import clients
from fs.nfs.tracking.recorded import Recorded
from hactl.cluster.history.forecast import reclaimed
from hactl.volume.steps.reclaim import ReclaimWatch


class Server:
    def __init__(self):
        self.in_grace, self.clients, self.recorded = True, [], Recorded(before={b"c1": b""}, done={})

    def grace_status(self):
        return clients.status(self.in_grace, self.recorded, self.clients, {})

    def end_grace(self):
        self.in_grace = False


def client(name, minor=2):
    return clients.parse_client("3", f'name: "{name}"\nstatus: confirmed\nminor version: {minor}', "")


def started(*present):
    watch, service = ReclaimWatch(), SimpleNamespace(nfs=Server(), spec=SimpleNamespace(grace_s=10, nfs3=False))
    service.ended = []
    service.after_grace = lambda: service.ended.append(service.nfs.in_grace)
    service.nfs.clients = list(map(client, present))
    assert not watch.out_of_grace(service, 0)
    return watch, service


def ends_s(watch, service):
    return next(now_s for now_s in range(60) if watch.out_of_grace(service, now_s))


def returned(minor=2):
    watch, service = started("other")
    service.nfs.clients = [client("c1", minor)]
    return watch, service


@pytest.mark.parametrize(
    ("minor", "history"),
    [(2, "0 of 1 clients, 0 opens and locks; NOT BACK: c1"), (0, "1 of 1 clients, 0 opens and locks")],
)
def test_it_is_awaited_and_named_unless_its_version_cannot_report_the_end(minor, history):
    watch, service = returned(minor)
    assert next(now_s for now_s in range(9, 60) if watch.out_of_grace(service, now_s)) == 29
    assert reclaimed(watch.clients) == history


def test_it_is_awaited_just_as_long_while_the_record_cannot_be_read():
    watch, service = returned()
    assert not watch.out_of_grace(service, 9)
    service.nfs.recorded = None
    assert next(now_s for now_s in range(10, 60) if watch.out_of_grace(service, now_s)) == 30


@pytest.mark.parametrize(("now_s", "back", "awaited"), [(9, 1, ()), (10, 0, ("c1",))])
def test_the_status_names_it_once_it_prolongs_the_grace_period(now_s, back, awaited):
    watch, service = returned()
    assert not watch.out_of_grace(service, now_s)
    assert (watch.clients.back, watch.clients.awaited) == (back, awaited)


@pytest.mark.parametrize(("end_s", "back", "awaited"), [(50, 1, ()), (59, 0, ("c1",))])
def test_it_has_not_finished_if_the_kernel_ends_the_grace_period_at_its_limit(end_s, back, awaited):
    watch, service = returned()
    assert not watch.out_of_grace(service, 45)
    service.nfs.in_grace = False
    assert watch.out_of_grace(service, end_s)
    assert (watch.clients.back, watch.clients.awaited, watch.clients.grace_left_s) == (back, awaited, 0)


def test_the_absence_of_all_clients_is_reported_while_the_grace_period_still_waits():
    watch, service = started()
    assert not watch.out_of_grace(service, 9) and not watch.clients.none_returned
    assert not watch.out_of_grace(service, 10) and watch.clients.none_returned == ("c1",)
    assert watch.awaited == {b"c1"}
    service.nfs.clients, service.nfs.in_grace = [client("c1")], False
    assert watch.out_of_grace(service, 11) and not watch.clients.none_returned and not watch.awaited


@pytest.mark.parametrize(("present", "lasts_s"), [((), 600), (("other",), 60), (("c1",), 0)])
def test_the_absence_is_reported_after_the_grace_period_until_a_client_returns_or_it_is_old(present, lasts_s):
    watch, service = started()
    assert ends_s(watch, service) == 30 and watch.clients.none_returned == ("c1",)
    service.nfs.clients = list(map(client, present))
    for after_s in range(700):
        watch.count(service.nfs.grace_status(), 30 + after_s)
        assert bool(watch.clients.none_returned) == (after_s < lasts_s)
    assert (watch.clients.back, watch.clients.awaited) == (len(present), ())


def test_one_missing_client_of_two_is_no_such_absence():
    watch, service = started("c2")
    service.nfs.recorded = Recorded(before={b"c1": b"", b"c2": b""}, done={b"c2": b""})
    assert ends_s(watch, service) == 10 and not watch.clients.none_returned


@pytest.mark.parametrize(("hosts", "end_s"), [((), 30), (("192.0.2.1",), 10)])
def test_an_nfsv3_client_shows_that_the_server_is_reachable(hosts, end_s):
    watch, service = started()
    service.spec = SimpleNamespace(grace_s=10, nfs3=True, interfaces=())
    service.address = SimpleNamespace(clients_of=lambda _: hosts)
    assert ends_s(watch, service) == end_s


def test_the_service_learns_of_the_end_at_once_so_that_a_full_pool_can_refuse_writes():
    watch, service = started()
    assert service.ended == []
    ends_s(watch, service)
    assert service.ended == [False]
