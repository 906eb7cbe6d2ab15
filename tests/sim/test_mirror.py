"""The simulation of mirrors catches each planted fault; and what it once found."""

import itertools
from contextlib import nullcontext, suppress
from functools import partial

import pytest

from fencing.errors import NotDelivered
from fencing.mirror import members
from fencing.mirror.quorum import MirrorHandle
from fs.mount.mirror import _copier
from fs.mount.mirror._bitmaps import BitmapArea
from fs.mount.mirror._copier import Copier
from fs.mount.mirror.model import CLEAR_S, may_start_copy
from hactl.volume.storage.mirror import differences
from hactl.volume.storage.mirror.copies import VerifiedCopy
from hactl.volume.storage.mirror.keeper import FAILED, MirrorKeeper
from hactl.volume.storage.mirror.returns import LegReturns

from .mirror import PLOTS, World, run_seed
from .mirror_model.administrator import NoMirrorLeft
from .mirror_model.cluster import simulated
from .mirror_model.device import Kernel
from .mirror_model.reader import BadBlocks
from .mirror_model.shield import Shield
from .mirror_model.threads import STEP_S

ANNOUNCE = LegReturns._announce
GUARD, ASSEMBLE, GROW, COMMIT = MirrorKeeper.guard, Kernel.assemble, Kernel.grow, MirrorHandle.commit
ATTACH, CLEAR_AWAY, KEEP_MARKS, RETURNING = (
    Copier.attach,
    LegReturns._clear_away,
    Copier.keep_marks,
    differences.returning,
)


def release_too_early(keeper):
    legs = keeper.device.legs(keeper.handle.proposed.wwids)
    failed = [wwid for wwid, condition in legs.items() if condition is FAILED]
    keeper.device.cut(failed)
    for wwid in failed:
        keeper.device.unblock(wwid)
    GUARD(keeper)


def lose_marks(work, kernel, *arguments):
    work(kernel, *arguments)
    with kernel.md.busy:
        kernel.md.needed.clear()
        kernel.md.bits.clear()
        kernel.md._write_bitmap()


def forget_missing_leg(kernel, *arguments):
    lose_marks(GROW, kernel, *arguments)
    for array in kernel.world.arrays.values():
        array.bitmap = kernel.md.bitmap, 0


def skip_verification(copy, sources, copied):
    while copy._windows and copy._windows[0].end <= copied:
        copy._windows.popleft()


def commit_seeing_only_prompt_members(handle, label):
    for wwid in list(handle.taken):
        if wwid not in vars(handle.ports.ask).get("prompt", ()):
            del handle.taken[wwid]
    label = COMMIT(handle, label)
    handle.ports.ask.prompt = handle.current
    handle.proven_s = dict.fromkeys(label.wwids, handle.ports.clock())
    return label


def require_a_prompt_label(returns, wwid, state):
    is_announced = ANNOUNCE(returns, wwid, state)
    returns.update(lambda label: label)
    return is_announced and wwid in returns.handle.current


def trust_an_earlier_attachment(returns, label, legs, copying):
    copier = returns.device.copier
    if not returns._copy:
        copier.synced.update(wwid for wwid in copying if "in_sync" in copier._array.get(f"dev-{wwid}/state"))
    CLEAR_AWAY(returns, label, legs, copying - copier.synced)


def ignore_torn_writes(in_sync, *, resyncing):
    return may_start_copy(in_sync, resyncing=resyncing and sum(in_sync.values()) == 1)


def return_without_comparison(label, wwid, unix_s):
    return members.noted(RETURNING(label, wwid, unix_s), compare_from=0)


def suspect_the_other_leg(label, near):
    return min(members.legs(label), key=lambda wwid: wwid in label.annex.returned_unix_s), "it stayed"


LACKS = "lacks an acknowledged write|has read old data|the legs differ"
PLANTED = {
    "growth forgets a missing leg": (Kernel, "grow", forget_missing_leg, LACKS),
    "release too early": (MirrorKeeper, "guard", release_too_early, LACKS),
    "epoch not compared": (members, "age", lambda label: label.seq, LACKS),
    "bitmap lost": (Kernel, "assemble", lambda *arguments: lose_marks(ASSEMBLE, *arguments), LACKS),
    "restored leg trusted": (members, "forgetting", partial(members.changed, seen=0), LACKS),
    "late writes ignored": (World, "writes_ended", lambda world, wwid: True, LACKS),
    "no deadline": (MirrorKeeper, "_note_late", lambda keeper, label, *rest, **more: label, "is not served"),
    "hung I/O not aborted": (Kernel, "abort", Kernel.nothing, "is not served"),
    "history ignored": (members, "lacks", lambda label, other: False, f"{LACKS}|without an order"),
    "files taken for free space": (BadBlocks, "unused", lambda blocks, offsets: set(offsets), "without an order"),
    "no verification": (VerifiedCopy, "_verify", skip_verification, LACKS),
    "unverified windows forgotten": (Copier, "attach", lambda *arguments: ATTACH(*arguments[:3], ()), LACKS),
    "only prompt members seen": (MirrorHandle, "commit", commit_seeing_only_prompt_members, LACKS),
    "marks not pinned": (Copier, "pin_marks", Kernel.nothing, LACKS),
    "no shield": (Shield, "insert", Kernel.nothing, "write has failed"),
    "no read hold": (MirrorKeeper, "_hold_last_leg", Kernel.nothing, "has got an error"),
    "unreadable bitmap is an error": (BitmapArea, "read", BitmapArea._read, "no recovery|is not served"),
    "leg dropped beside a dead one": (MirrorHandle, "drops_a_leg", lambda handle, label: False, "is not served"),
    "slow leg must be prompt": (LegReturns, "_announce", require_a_prompt_label, "no recovery"),
    "copy before the resynchronization": (_copier, "may_start_copy", ignore_torn_writes, LACKS),
    "interrupted attachment trusted": (LegReturns, "_clear_away", trust_an_earlier_attachment, LACKS),
    "no comparison after a return": (differences, "returning", return_without_comparison, "the legs differ"),
    "wrong suspect": (differences, "_suspect", suspect_the_other_leg, "the wrong leg is suspect"),
}
"""Each fault replaces an attribute, and must break the promise that the last item matches."""
LIKELY_SEED = {
    "growth forgets a missing leg": 7,
    "release too early": 0,
    "epoch not compared": 5,
    "bitmap lost": 2,
    "restored leg trusted": 0,
    "late writes ignored": 21,
    "no deadline": 2,
    "hung I/O not aborted": 1,
    "history ignored": 3,
    "files taken for free space": 1,
    "no verification": 52,
    "unverified windows forgotten": 61,
    "only prompt members seen": 7,
    "marks not pinned": 1,
    "no shield": 43,
    "no read hold": 7,
    "unreadable bitmap is an error": 18,
    "leg dropped beside a dead one": 18,
    "slow leg must be prompt": 24,
    "copy before the resynchronization": 44,
    "interrupted attachment trusted": 6,
    "no comparison after a return": 41,
    "wrong suspect": 27,
}
"""The search begins with a seed that has caught the fault, and continues with those that prefer the same plot."""
FOCUS = {
    "epoch not compared": lambda world: world.strike(["split"]),
    "late writes ignored": lambda world: world.outlast(world.hosts["b"], "hung"),
    "history ignored": World.roll_back,
    "marks not pinned": lambda world: (world.let_bits_expire(), world.restore()),
}
"""Few seeds meet these faults. Their search saves time by giving a healthy mirror only the misfortune that matters."""


def run_focused(seed, misfortune):
    with simulated(World(seed)) as world, suppress(NoMirrorLeft):
        world.calm_down(clear_bits=False)
        misfortune(world)
        world.run(5)
        world.calm_down(clear_bits=False)
        world.heal()


@pytest.mark.sim
@pytest.mark.parametrize("name", PLANTED)
def test_a_planted_fault_is_caught(name, monkeypatch):
    *replacement, broken = PLANTED[name]
    monkeypatch.setattr(*replacement)
    with pytest.raises(AssertionError, match=broken) as caught:
        for seed in itertools.islice(itertools.count(LIKELY_SEED[name], len(PLOTS)), 300):
            run_focused(seed, FOCUS[name]) if name in FOCUS else run_seed(seed)
    print(seed, caught.value)


@pytest.fixture
def world():
    with simulated(World(0)) as made:
        yield made


@pytest.mark.parametrize("are_kept", [True, False])
def test_kept_marks_cover_a_young_snapshot_of_a_leg_whose_marks_are_not_pinned(world, monkeypatch, are_kept):
    """Pinned marks hide this fault from the seeds, because they cover the same writes in nearly every case."""
    monkeypatch.setattr(Copier, "pin_marks", Kernel.nothing)
    monkeypatch.setattr(Copier, "keep_marks", lambda copier, keep: KEEP_MARKS(copier, keep and are_kept))
    world.heal()
    world.run(3 * CLEAR_S)
    owner, leg = world.owner(), world.arrays["b"]
    owner.order(partial(owner.keeper.update, lambda label: label))
    world.run(0.5)
    snapshot = leg.snapshot(world.now_s)
    world.start(owner, owner.in_kernel, partial(owner.write, 3))
    world.run(0.5)
    world.disconnect("b", 4 * CLEAR_S)
    world.run(4 * CLEAR_S)
    leg.restore(snapshot)
    with nullcontext() if are_kept else pytest.raises(AssertionError, match=LACKS):
        world.heal()
    assert leg.has(world.checker.acknowledged) == are_kept


@pytest.mark.parametrize("labels", [1, 2])
def test_a_snapshot_from_just_before_a_stop_is_exposed_by_two_more_labels(world, labels):
    world.heal()
    world.run(3 * CLEAR_S)
    owner, leg = world.owner(), world.arrays["b"]
    one_label = partial(owner.keeper.update, lambda label: label)

    def stop():
        owner.serving = False
        owner.kernel.stop()
        owner.keeper.outdate_snapshots() if labels == 2 else one_label()
        owner.keeper.close()

    owner.order(partial(owner.keeper.guard, pulse=True))
    world.run(0.5)
    snapshot = leg.snapshot(world.now_s)
    world.start(owner, owner.in_kernel, partial(owner.write, 3))
    world.run(0.5)
    owner.order(stop)
    world.run(1)
    leg.restore(snapshot)
    assert not leg.has(world.checker.acknowledged)
    with nullcontext() if labels == 2 else pytest.raises(AssertionError, match=f"{LACKS}|old data|the legs differ"):
        world.heal()
    assert (leg.chunks == world.arrays["a"].chunks) == (labels == 2)


def test_the_successor_in_a_planned_move_outdates_snapshots_without_waiting_for_a_pulse(world):
    world.heal()
    owner, before = world.owner(), world.arrays["b"].label
    owner.hand_over(successor := world.other_than(owner))
    world.run(1)
    assert successor.owns and members.went_back(world.arrays["a"].label, "b", before)


def test_a_taker_goes_on_from_what_the_owner_wrote_until_it_was_fenced(world):
    """With a lower `seq` than that, every member would look as if it had been restored from a snapshot."""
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


def test_why_a_member_cannot_be_fenced_is_known_until_it_is(world, monkeypatch):
    owner, fence = world.nodes[0], MirrorHandle._fence

    def refuse_witness(handle, lun):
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
