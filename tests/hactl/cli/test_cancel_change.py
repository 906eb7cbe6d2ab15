"""`hactl volume cancel-change` believes only a server that says what it cancelled."""

from __future__ import annotations

from typing import Any

import pytest
from click.testing import CliRunner

from hactl.cli.volume import luns
from hactl.errors import CommandFailed


def test_the_answer_of_an_older_server_is_no_success(monkeypatch: pytest.MonkeyPatch) -> None:
    one: dict[str, Any] = {"name": "v1", "state": "serving", "ready": ["n2"], "change": {"what": "naa.0 joins"}}
    monkeypatch.setattr(luns, "look", lambda name: ({}, one))
    monkeypatch.setattr(luns, "able_server", lambda state, one: "n1")
    monkeypatch.setattr(luns, "luns_here", lambda state, one: None)
    monkeypatch.setattr(luns, "ask", lambda *args, **words: {})
    failed = CliRunner().invoke(luns.volume_cancel_change, ["v1"]).exception
    assert isinstance(failed, CommandFailed) and failed.code == 1 and "older release" in str(failed)
