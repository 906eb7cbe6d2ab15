"""A hactld for the commands to ask."""

from __future__ import annotations

import json
import socket
import threading
from pathlib import Path
from typing import Any

import pytest

from hactl.protocol import client


@pytest.fixture
def daemon(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    """A socket that answers each verb with what the test puts in, as hactld would."""
    answers: dict[str, Any] = {"other-releases": {"ok": True, "result": {}}}
    unknown = {"ok": False, "kind": "HaError", "error": "this hactld has no such verb"}
    path = str(tmp_path / "s")
    server = socket.socket(socket.AF_UNIX)
    server.bind(path)
    server.listen()

    def serve() -> None:
        while True:
            try:
                link, _ = server.accept()
            except OSError:
                return
            with link, link.makefile("rwb") as lines:
                verb = json.loads(lines.readline())["verb"]
                lines.write(json.dumps(answers.get(verb, unknown)).encode() + b"\n")

    threading.Thread(target=serve, daemon=True).start()
    monkeypatch.setattr(client, "SOCKET", path)
    return answers
