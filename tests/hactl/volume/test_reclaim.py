"""What hactld does about a client that returns after a failover and then stalls."""

from types import SimpleNamespace

import pytest

from fs.nfs import clients
from fs.nfs.tracking.recorded import Recorded
from hactl.cluster.history.forecast import reclaimed
from hactl.volume.health.reclaim import ReclaimWatch


class Server:
    def __init__(self):
        self.in_grace, self.clients, self.recorded = True, [], Recorded(before={b"c1": b""}, done={})

    def grace_status(self):
        return clients.status(self.in_grace, self.recorded, self.clients, {})

    def end_grace(self):
        self.in_grace = False


def returned(minor=2):
    watch, service = ReclaimWatch(), SimpleNamespace(nfs=Server(), spec=SimpleNamespace(grace_s=10))
    assert not watch.out_of_grace(service, 0)
    service.nfs.clients = [clients.parse_client("3", f'name: "c1"\nstatus: confirmed\nminor version: {minor}', "")]
    return watch, service


@pytest.mark.parametrize(
    ("minor", "end_s", "history"),
    [(2, 29, "0 of 1 clients, 0 opens and locks; NOT BACK: c1"), (0, 12, "1 of 1 clients, 0 opens and locks")],
)
def test_it_is_awaited_and_named_unless_its_version_cannot_report_the_end(minor, end_s, history):
    watch, service = returned(minor)
    assert next(now_s for now_s in range(9, 60) if watch.out_of_grace(service, now_s)) == end_s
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
