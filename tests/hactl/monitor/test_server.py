"""The port for scrapes, on real sockets: anybody may connect."""

from __future__ import annotations

import contextlib
import socket
import threading
import urllib.error
import urllib.request
from collections.abc import Callable

import pytest
from prometheus_client import CollectorRegistry, Gauge

from hactl.monitor import _server


def serving(value: Callable[[], float] = lambda: 1) -> int:
    """The port of a server that lasts as long as the tests."""
    registry = CollectorRegistry()
    Gauge("page", "", registry=registry).set_function(value)
    server = _server.MetricsServer("127.0.0.1", 0, registry)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server.server_port


def fetch(port: int) -> bytes:
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=20) as answer:
        return bytes(answer.read())


def connect(port: int) -> socket.socket:
    return socket.create_connection(("127.0.0.1", port), timeout=20)


def test_idle_connections_keep_no_scrape_out_and_the_oldest_are_closed() -> None:
    port = serving()
    idle = [connect(port) for _ in range(3 * _server.CONNECTIONS_MAX)]
    assert b"page 1.0" in fetch(port)
    assert idle[0].recv(1) == b""
    for each in idle:
        each.close()
    assert b"page 1.0" in fetch(port)


def test_a_connection_ends_in_time_whatever_it_sends(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_server, "CONNECTION_S", 0.1)
    with connect(serving()) as slow:
        slow.sendall(b"GET /metrics HTTP/1.1\r\nX-Slow: ")
        assert slow.recv(1) == b""


def test_a_long_request_gets_no_answer():
    with connect(serving()) as link, contextlib.suppress(ConnectionResetError):
        link.sendall(b"GET /metrics HTTP/1.1\r\nX-Long: " + b"x" * 2 * _server.REQUEST_BYTES_MAX + b"\r\n\r\n")
        assert link.recv(1) == b""


def test_what_is_not_available_is_a_scrape_that_fails() -> None:
    def page() -> float:
        raise _server.Unavailable("hactld is away")

    with pytest.raises(urllib.error.HTTPError) as failed:
        fetch(serving(page))
    assert (failed.value.code, failed.value.read()) == (503, b"hactld is away\n")
