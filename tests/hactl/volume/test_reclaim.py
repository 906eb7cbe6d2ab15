"""What hactld does about a client that returns after a failover and then stalls."""

from types import SimpleNamespace

import pytest

from fs.nfs import clients
from fs.nfs.tracking.recorded import Recorded
from hactl.cluster.history.forecast import reclaimed
from hactl.volume.health.reclaim import ReclaimWatch


class Server:
    def __init__(self):
        self.in_grace, self.clients = True, []

    def grace_status(self):
        return clients.status(self.in_grace, Recorded(before={b"c1": b""}, done={}), self.clients, {})

    def end_grace(self):
        self.in_grace = False


@pytest.mark.parametrize(
    ("minor", "end_s", "history"),
    [(2, 29, "0 of 1 clients, 0 opens and locks; NOT BACK: c1"), (0, 12, "1 of 1 clients, 0 opens and locks")],
)
def test_it_is_awaited_and_named_unless_its_version_cannot_report_the_end(minor, end_s, history):
    watch, service = ReclaimWatch(), SimpleNamespace(nfs=Server(), spec=SimpleNamespace(grace_s=10))
    assert not watch.out_of_grace(service, 0)
    service.nfs.clients = [clients.parse_client("3", f'name: "c1"\nstatus: confirmed\nminor version: {minor}', "")]
    assert next(now_s for now_s in range(9, 60) if watch.out_of_grace(service, now_s)) == end_s
    assert reclaimed(watch.clients) == history
