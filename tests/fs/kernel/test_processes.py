"""A helper that starts slowly gets more time than one that is blocked."""

import itertools
from types import SimpleNamespace

import pytest

from fs.kernel import _processes


@pytest.mark.parametrize(("state", "limit_s"), [("D", 10), ("S", 10), ("R", 60)])
def test_only_a_running_helper_gets_more_time(monkeypatch, state, limit_s):
    monkeypatch.setattr(_processes, "time", SimpleNamespace(monotonic=itertools.count().__next__))
    monkeypatch.setattr(_processes._libc, "try_read_text", lambda path: f"7 (python3) {state} 1 7")
    deadline = _processes.StartDeadline(10)
    assert [deadline.has_passed(7) for _ in range(limit_s + 1)] == [False] * limit_s + [True]
