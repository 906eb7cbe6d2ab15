"""The simulation of mirrors catches each planted fault."""

from __future__ import annotations

import pytest

from fencing.mirror import members
from hactl.volume.luns.keeper import FAILED, MirrorKeeper

from .mirror import Kernel, run_seed

GUARD, ASSEMBLE = MirrorKeeper.guard, Kernel.assemble


def release_too_early(keeper: MirrorKeeper) -> None:
    legs = keeper.device.legs(keeper.handle.proposed.wwids)
    keeper.device.cut([wwid for wwid, each in legs.items() if each is FAILED])
    GUARD(keeper)


def lose_bitmap(kernel: Kernel, *arguments: object) -> None:
    ASSEMBLE(kernel, *arguments)
    kernel.needed.clear()


PLANTED = {
    "release too early": (MirrorKeeper, "guard", release_too_early),
    "epoch not compared": (members, "age", lambda label: label.seq),
    "bitmap lost": (Kernel, "assemble", lose_bitmap),
    "restored leg trusted": (members, "forgetting", lambda label, wwids: members.changed(label, wwids, seen=0)),
}


@pytest.mark.sim
@pytest.mark.parametrize("name", PLANTED)
def test_a_planted_fault_is_caught(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(*PLANTED[name])
    with pytest.raises(AssertionError, match=r"lacks an acknowledged write|the legs differ") as caught:
        for seed in range(300):
            run_seed(seed)
    print(caught.value)
