"""When a volume's clients are counted, and what an eviction changes."""

from __future__ import annotations

from itertools import pairwise
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from fs.model import GraceStatus
from fs.nfs import _clients
from fs.nfs._clients import ClientRoster
from fs.nfs.clients import Client, parse_client
from fs.nfs.tracking.keeper import IdleClients
from fs.nfs.tracking.recorded import Recorded


def roster_with_silent_client(silent_s: int, *, in_grace: bool) -> tuple[ClientRoster, list[Client]]:
    """Returns a roster with the client c, and the list of the clients that nfsd was told to expire."""
    expired: list[Client] = []
    info = f'name: "c"\nstatus: confirmed\nseconds from last renew: {silent_s}\n'
    server = Mock(
        clients=lambda: () if expired else (parse_client("3", info, ""),),
        in_grace=lambda: in_grace,
        expire=expired.append,
    )
    tracker = Mock(read=lambda: Recorded(done={b"d": b""}, before={b"c": b"", b"d": b""}), idle_clients=IdleClients)
    return ClientRoster(server, tracker, grace_s=10), expired


def test_a_client_that_was_heard_since_it_was_called_dead_is_not_evicted() -> None:
    """The kernel counts whole seconds, so the client may have been silent for only 2.1 s."""
    roster, expired = roster_with_silent_client(3, in_grace=False)
    assert not roster.evict(b"c", 2.5) and not expired
    assert roster.evict(b"c", 1.9) and len(expired) == 1


def test_in_grace_nobody_waits_for_an_evicted_client_unless_it_comes_back() -> None:
    roster, expired = roster_with_silent_client(9, in_grace=True)

    def status() -> GraceStatus:
        return roster.status(True, roster.count(True))

    assert not status().all_done
    assert roster.evict(b"c", 0)
    assert status().all_done
    expired.clear()  # The client was alive.
    assert (status().known, status().all_done) == (2, False)


def count_times(monkeypatch: pytest.MonkeyPatch, took_s: float, *, in_grace: bool) -> list[float]:
    """Asks five times a second for 30 s, and returns when the kernel was read. Each reading takes `took_s`."""
    now_s, counted = [1000.0], list[float]()

    def read_clients() -> tuple[Client, ...]:
        counted.append(round(now_s[0] - 1000, 1))
        now_s[0] += took_s
        return ()

    monkeypatch.setattr(_clients, "time", SimpleNamespace(monotonic=lambda: now_s[0]))
    roster = ClientRoster(Mock(clients=read_clients), Mock(), grace_s=10)
    roster.begin_grace()
    while now_s[0] < 1030:
        roster.count(in_grace)
        now_s[0] += 0.2
    return counted


def test_a_slow_count_is_frequent_only_when_the_end_of_grace_depends_on_it(monkeypatch: pytest.MonkeyPatch) -> None:
    """Grace lasts 10 s, and goes on if there was progress in the last 3 s."""
    found = count_times(monkeypatch, 0.5, in_grace=True)
    early, late, last = ([at_s for at_s in found if begin <= at_s < end] for begin, end in ((0, 4), (4, 9), (9, 30)))
    assert len(early) == 1 and 3 <= len(late) <= 5
    assert max(after - before for before, after in pairwise(last)) < 0.8
    assert len(count_times(monkeypatch, 0.5, in_grace=False)) < 5
    assert len(count_times(monkeypatch, 0.001, in_grace=False)) > 100


def test_an_identity_that_alternates_between_addresses_is_reported_until_nfsd_restarts(monkeypatch):
    monkeypatch.setattr(_clients, "_REST_FACTOR", 0)
    server = Mock(in_grace=lambda: False)
    roster = ClientRoster(server, Mock(idle_clients=IdleClients), grace_s=10)
    for entry, host in enumerate((21, 22, 21, 22)):
        info = f'name: "c"\naddress: "10.0.0.{host}:700"\nstatus: confirmed\n'
        server.clients.return_value = (parse_client(str(entry), info, ""),)
        [row] = roster.rows()
    assert row.clones == ("10.0.0.21", "10.0.0.22")
    assert roster.status(False, ()).cloned == ("c (10.0.0.21, 10.0.0.22)",)
    roster.begin_grace()
    assert roster.status(False, ()).cloned == ()
