"""The health check's NULL request, against a server on the loopback interface."""

from __future__ import annotations

import socket
import time
from types import SimpleNamespace
from unittest.mock import MagicMock, Mock

import pytest

from fs.health import _probes
from fs.health._inspector import Inspector
from fs.health._probes import NfsProbe
from fs.health.faults import ServiceFault
from fs.nfs.load.requests import NULL_REPLY_BYTES


@pytest.fixture
def listener(monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as listening:
        monkeypatch.setattr(_probes, "NFS_PORT", listening.getsockname()[1])
        yield listening


def test_the_time_that_a_late_reply_lies_in_the_socket_is_not_latency(listener):
    probe, began_s = NfsProbe(4), time.monotonic()
    assert probe.wait_s() is None
    with listener.accept()[0] as connection:
        connection.sendall(bytes(NULL_REPLY_BYTES))
        replied_s = time.monotonic() - began_s
        time.sleep(0.5)  # The next check is that much later.
        assert 0 < probe.wait_s() < replied_s + 0.25
    probe.close()


@pytest.mark.parametrize("stuck", [False, True])
def test_hanging_threads_are_a_fault_although_a_free_one_answers(spec, tmp_path, monkeypatch, stuck):
    monkeypatch.setattr(NfsProbe, "wait_s", lambda self: 0.0004)
    waits = []
    governor, tracker = SimpleNamespace(stuck=stuck, probed=waits.append), SimpleNamespace(works=lambda: True)
    inspector = Inspector(spec, Mock(path=tmp_path), Mock(tracker=tracker, governor=governor), None)
    assert [fault for fault, _ in inspector._server_faults()] == [ServiceFault.NO_REPLY] * stuck
    assert waits == [0.0004]


def test_a_disk_that_completes_none_of_its_requests_is_a_fault(spec, tmp_path, monkeypatch):
    samples = iter([set(), {("8:2", 5)}, {("8:2", 9)}, {("8:2", 9), ("8:18", 1)}, {("8:2", 9), ("8:18", 2)}, set()])
    monkeypatch.setattr("fs.health._inspector.pending_io", lambda disks: next(samples))
    inspector = Inspector(spec, Mock(path=tmp_path), None, None)
    found = [[fault for fault, _ in inspector._disk_faults()] for _ in range(6)]
    assert found == [[], [], [], [ServiceFault.DISK_WAIT], [ServiceFault.DISK_WAIT], []]


def test_only_counters_that_stand_still_without_a_waiting_request_show_that_the_disks_are_unused(spec, monkeypatch):
    still, later, waiting = ([done, *[0] * 7, in_flight, *[0] * 8] for done, in_flight in ((1, 0), (2, 0), (2, 1)))
    samples = iter([still, still, later, later, waiting, waiting, [], []])
    monkeypatch.setattr("fs.health._inspector.io_counters", lambda disks: [next(samples)])
    monkeypatch.setattr("fs.health._inspector._network", Mock(host_faults=lambda *_: (), link_faults=lambda *_: ()))
    inspector = Inspector(spec, MagicMock(), None, MagicMock())
    inspector.exported = False
    assert [inspector.check(served=True).uses_disks for _ in range(8)] == [True, False, True, False, *[True] * 4]
