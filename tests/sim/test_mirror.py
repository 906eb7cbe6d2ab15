"""The simulation of mirrors catches each planted fault; and what it once found."""

from __future__ import annotations

import pytest

from fencing.errors import NotDelivered
from fencing.mirror import members
from fencing.mirror.quorum import MirrorHandle
from fencing.port import Lun
from hactl.volume.storage.mirror.keeper import FAILED, MirrorKeeper

from .mirror import STEP_S, World, run_seed
from .mirror_kernel import BadBlocks, Kernel

GUARD, ASSEMBLE, GROW = MirrorKeeper.guard, Kernel.assemble, Kernel.grow


def release_too_early(keeper: MirrorKeeper) -> None:
    legs = keeper.device.legs(keeper.handle.proposed.wwids)
    keeper.device.cut([wwid for wwid, each in legs.items() if each is FAILED])
    GUARD(keeper)


def lose_bitmap(kernel: Kernel, *arguments: object) -> None:
    ASSEMBLE(kernel, *arguments)
    kernel.needed.clear()
    kernel.to_copy.clear()


def forget_missing_leg(kernel: Kernel, *arguments: object) -> None:
    GROW(kernel, *arguments)
    kernel.needed.clear()
    kernel.to_copy.clear()
    for array in kernel.world.arrays.values():
        array.bits, array.size = set(), kernel.size


PLANTED = {
    "growth forgets a missing leg": (Kernel, "grow", forget_missing_leg),
    "release too early": (MirrorKeeper, "guard", release_too_early),
    "epoch not compared": (members, "age", lambda label: label.seq),
    "bitmap lost": (Kernel, "assemble", lose_bitmap),
    "restored leg trusted": (members, "forgetting", lambda label, wwids: members.changed(label, wwids, seen=0)),
    "late writes ignored": (World, "writes_ended", lambda world, wwid: True),
    "no deadline": (MirrorKeeper, "_note_late", lambda keeper, label, *rest, **more: label),
    "hung I/O not aborted": (Kernel, "abort", Kernel.nothing),
    "history ignored": (members, "lacks", lambda label, other: False),
    "files taken for free space": (BadBlocks, "unused", lambda blocks, offsets: set(offsets)),
}
BROKEN = "lacks an acknowledged write|the legs differ|is not served|without an order"
LIKELY_SEED = {
    "growth forgets a missing leg": 22,
    "release too early": 6,
    "epoch not compared": 160,
    "bitmap lost": 7,
    "restored leg trusted": 108,
    "late writes ignored": 19,
    "no deadline": 58,
    "hung I/O not aborted": 58,
    "history ignored": 99,
    "files taken for free space": 56,
}
"""The search begins with a seed that has caught the fault before."""


@pytest.mark.sim
@pytest.mark.parametrize("name", PLANTED)
def test_a_planted_fault_is_caught(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(*PLANTED[name])
    with pytest.raises(AssertionError, match=BROKEN) as caught:
        for seed in range(LIKELY_SEED[name], 300):
            run_seed(seed)
    print(caught.value)


def test_a_taker_goes_on_from_what_the_owner_wrote_until_it_was_fenced() -> None:
    """With a lower `seq` than that, every member would look as if it had been restored from a snapshot."""
    world = World(0)
    old, new, _ = world.nodes
    world.writing = False
    old.take()
    world.run(10)
    new.take()
    while not new.floor:
        world.run(STEP_S)
    new.frozen_s = world.now_s + 2
    world.start(old, old.daemon, lambda: [old.keeper.update(lambda label: label) for _ in range(3)])
    world.run(4)
    assert new.owns and new.keeper.handle.label.seq > old.keeper.handle.label.seq


def test_why_a_member_cannot_be_fenced_is_known_until_it_is(monkeypatch: pytest.MonkeyPatch) -> None:
    world, fence = World(0), MirrorHandle._fence
    owner = world.nodes[0]

    def refuse_witness(handle: MirrorHandle, lun: Lun) -> None:
        if lun.wwid == "w":
            raise NotDelivered("refused", device=lun.wwid, operation="register", next_action="wait")
        fence(handle, lun)

    with monkeypatch.context() as patched:
        patched.setattr(MirrorHandle, "_fence", refuse_witness)
        owner.take()
        world.run(10)
    assert "refused" in owner.keeper.handle.unfenced["w"]
    world.run(10)
    assert not owner.keeper.handle.unfenced
