"""Answers scrapes with prometheus-client, and limits what a stranger can take from the process.

Anybody who reaches the port may connect. So there are few connections, each for a short time; of too many the oldest is
closed, so that idle ones keep no scrape out.
"""

from __future__ import annotations

import contextlib
import io
import socket
import threading
import time
from collections.abc import Iterable
from typing import Any
from wsgiref.simple_server import WSGIRequestHandler
from wsgiref.types import StartResponse, WSGIEnvironment

from prometheus_client import CollectorRegistry, make_wsgi_app
from prometheus_client.exposition import ThreadingWSGIServer

CONNECTIONS_MAX = 16
CONNECTION_S = 10.0
"""The time limit for receiving a request, and for each write of the answer."""
REQUEST_BYTES_MAX = 16384


class Unavailable(Exception):
    """There is nothing to show now: the scrape fails, and Prometheus sets `up` to 0."""


class MetricsServer(ThreadingWSGIServer):
    """Raises OSError if the address is not one of this host, or is in use. One scrape is collected at a time."""

    request_queue_size = CONNECTIONS_MAX

    def __init__(self, address: str, port: int, registry: CollectorRegistry) -> None:
        self.address_family = socket.AF_INET6 if ":" in address else socket.AF_INET
        self._connections: list[socket.socket] = []
        self._collecting = threading.Lock()
        self._metrics = make_wsgi_app(registry)
        super().__init__((address, port), _LimitedRequest)
        self.set_app(self._answer)

    def server_bind(self) -> None:
        """Binds without the reverse DNS lookup of `HTTPServer`, which may take long."""
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self.socket.bind(self.server_address)
        self.server_name, self.server_port = self.socket.getsockname()[:2]
        self.setup_environ()

    def process_request(self, request: Any, client_address: Any) -> None:
        self._connections = [each for each in self._connections if each.fileno() >= 0] + [request]
        if len(self._connections) > CONNECTIONS_MAX:
            with contextlib.suppress(OSError):  # It has just ended.
                self._connections.pop(0).shutdown(socket.SHUT_RDWR)
        super().process_request(request, client_address)

    def _answer(self, environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        try:
            with self._collecting:
                return list(self._metrics(environ, start_response))
        except Unavailable as reason:
            start_response("503 Service Unavailable", [("Content-Type", "text/plain; charset=utf-8")])
            return [f"{reason}\n".encode()]


class _LimitedRequest(WSGIRequestHandler):
    """`http.server` alone would accept 6 MB of headers, and take any time for them."""

    def handle(self) -> None:
        self.connection.settimeout(CONNECTION_S)
        end_s, request = time.monotonic() + CONNECTION_S, b""
        with contextlib.suppress(OSError):
            while b"\r\n\r\n" not in request:
                part = self.connection.recv(4096)
                request += part
                if not part or len(request) > REQUEST_BYTES_MAX or time.monotonic() > end_s:
                    return
            self.rfile.close()
            self.rfile = io.BytesIO(request)
            super().handle()

    def log_message(self, format: str, *args: Any) -> None:
        """Scrapes are not logged."""
