"""The verdict on the mixed load."""

from dataclasses import replace

import pytest

from hwlab.checker.history import MixedTurn, RunVerdict
from hwlab.checker.judge import judge
from tests.hwlab.histories import Histories

CHANGED = MixedTurn(file="f0", submit_ms=5000, operations=("write", "deallocate"))
LAST = MixedTurn(file="f0", submit_ms=20_000, last=True)


@pytest.mark.parametrize(
    ("turns", "verdict"),
    [
        ((CHANGED, LAST), RunVerdict.VALID),
        ((CHANGED, replace(LAST, wrong="3616 bytes differ")), RunVerdict.INVALID),
        ((CHANGED,), RunVerdict.UNKNOWN),
        ((LAST,), RunVerdict.UNKNOWN),
        (None, RunVerdict.UNKNOWN),
    ],
)
def test_files_must_be_changed_before_the_fault_and_equal_their_models_at_the_end(
    history: Histories, turns: tuple[MixedTurn, ...] | None, verdict: RunVerdict
) -> None:
    assert judge(history(mixed=True, mixed_turns=turns)).verdict is verdict
