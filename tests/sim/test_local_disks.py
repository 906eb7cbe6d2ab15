"""The simulation of local disks catches the faults that would serve a stale leg."""

import pytest

from .local_disks import run_seed
from .test_mirror import PLANTED

pytestmark = pytest.mark.sim


@pytest.mark.parametrize("name", ["release too early", "bitmap lost"])
def test_a_planted_fault_is_caught(name, monkeypatch):
    *replacement, broken = PLANTED[name]
    monkeypatch.setattr(*replacement)
    with pytest.raises(AssertionError, match=broken) as caught:
        for seed in range(100):
            run_seed(seed)
    print(caught.value)
