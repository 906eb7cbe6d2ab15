"""Work that is repeated goes on after an attempt that failed."""

from __future__ import annotations

from hactl.background import Background


def test_a_failure_is_logged_once_and_is_a_problem_until_an_attempt_succeeds(caplog) -> None:
    background = Background()
    for _ in range(3):
        with background.attempt("reading the witness"):
            raise KeyError("epoch")
        assert background.problems() == ["reading the witness fails on this node: KeyError: 'epoch'"]
    assert len(caplog.messages) == 1 and "test_background.py:" in caplog.messages[0]
    with background.attempt("another work"):
        pass
    assert background.problems() != []
    with background.attempt("reading the witness"):
        pass
    assert background.problems() == [] and caplog.messages[1:] == ["reading the witness works again"]
