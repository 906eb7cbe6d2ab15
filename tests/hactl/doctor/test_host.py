from __future__ import annotations

from types import SimpleNamespace

import pytest

from hactl.doctor import _host


def test_only_links_that_are_silent_for_long_or_were_never_heard_are_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    links = [SimpleNamespace(address=str(ms), heard_ms_ago=ms) for ms in (0, 2999, 3000, None)]
    nodes = [SimpleNamespace(name=name, seen_from="n1", links=links) for name in ("n1", "n2")]
    monkeypatch.setattr(_host, "call", lambda *_: nodes)
    assert _host._unheard() == [("n2", "3000"), ("n2", "None")]
