"""The simulation of mirrors catches each planted fault; and what it once found."""

import itertools
import math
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
from hactl.volume.storage.mirror.fill import Fill
from hactl.volume.storage.mirror.keeper import FAILED, MirrorKeeper
from hactl.volume.storage.mirror.returns import LegReturns

from .mirror import PLOTS, World, run_seed
from .mirror_model.administrator import NoMirrorLeft
from .mirror_model.cluster import simulated
from .mirror_model.device import Kernel
from .mirror_model.reader import BadBlocks
from .mirror_model.shield import Shield
from .mirror_model.threads import STEP_S

ANNOUNCE, RECORD = LegReturns._announce, Fill._record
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


def forget_missing_leg(kernel, *arguments, skips_unused):
    lose_marks(GROW, kernel, *arguments, skips_unused)
    for array in kernel.world.arrays.values():
        array.bitmap = kernel.md.bitmap, 0


def skip_verification(copy, sources, copied):
    while copy._windows and copy._windows[0].end <= copied:
        copy._windows.popleft()


def commit_seeing_only_prompt_members(handle, label, awaited=()):
    for wwid in list(handle.taken):
        if wwid not in vars(handle.ports.ask).get("prompt", ()):
            del handle.taken[wwid]
    label = COMMIT(handle, label, awaited)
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


def reboot_without_a_leg(world):
    """The kernel stops md at a forced reboot, so the marks are not frozen. The leg returns from a young snapshot."""
    world.let_bits_expire()
    snapshot = world.arrays["b"].snapshot(world.now_s)
    world.change_hot_chunk()
    world.run(1)
    world.change_hot_chunk()
    world.disconnect("b", 5)
    world.run(3)
    if owner := world.owner():
        world.start(owner, owner.in_kernel, owner.kernel.stop)
        world.run(0.5)
        owner.crash()
    world.arrays["b"].restore(snapshot)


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
    "blank leg not marked": (Copier, "mark", Kernel.nothing, LACKS),
    "gaps of a fill not marked": (Fill, "_record", lambda fill, offset, lacking: RECORD(fill, offset, 0), LACKS),
    "fill continued after a restore": (members, "_unfilled", lambda label, wwids: label, LACKS),
    "no verification": (VerifiedCopy, "_verify", skip_verification, LACKS),
    "unverified windows forgotten": (Copier, "attach", lambda *arguments: ATTACH(*arguments[:3], ()), LACKS),
    "only prompt members seen": (MirrorHandle, "commit", commit_seeing_only_prompt_members, LACKS),
    "marks not pinned": (Copier, "pin_marks", Kernel.nothing, LACKS),
    "leg trusted that missed a stop": (MirrorHandle, "takers", lambda handle: set(handle.proposed.wwids), LACKS),
    "marks cleared by a stop": (Copier, "freeze_marks", Kernel.nothing, LACKS),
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
    "growth forgets a missing leg": 91,
    "release too early": 0,
    "epoch not compared": 5,
    "bitmap lost": 9,
    "restored leg trusted": 0,
    "late writes ignored": 35,
    "no deadline": 44,
    "hung I/O not aborted": 78,
    "history ignored": 52,
    "files taken for free space": 8,
    "blank leg not marked": 58,
    "gaps of a fill not marked": 38,
    "fill continued after a restore": 14,
    "no verification": 276,
    "unverified windows forgotten": 915,
    "only prompt members seen": 511,
    "marks not pinned": 1,
    "leg trusted that missed a stop": 35,
    "marks cleared by a stop": 35,
    "no shield": 99,
    "no read hold": 7,
    "unreadable bitmap is an error": 221,
    "leg dropped beside a dead one": 53,
    "slow leg must be prompt": 45,
    "copy before the resynchronization": 219,
    "interrupted attachment trusted": 160,
    "no comparison after a return": 83,
    "wrong suspect": 83,
}
"""The search begins with a seed that has caught the fault, and continues with those that prefer the same plot."""
FOCUS = {
    "epoch not compared": lambda world: world.strike(["split"]),
    "late writes ignored": lambda world: world.outlast(world.hosts["b"], "hung"),
    "history ignored": World.roll_back,
    "marks not pinned": reboot_without_a_leg,
    "leg trusted that missed a stop": lambda world: (world.let_bits_expire(), world.miss_a_stop("b")),
    "marks cleared by a stop": lambda world: (world.let_bits_expire(), world.miss_a_stop("b")),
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


@pytest.mark.sim
@pytest.mark.parametrize("name", ["marks not pinned", "marks cleared by a stop", "leg trusted that missed a stop"])
def test_a_focus_on_a_stop_breaks_no_promise_without_its_fault(name):
    run_focused(LIKELY_SEED[name], FOCUS[name])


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


def stop_after_a_write(world, *away):
    """Returns a snapshot of leg b that lacks the last write, although it has the label of that time."""
    world.unanswered = 0
    world.heal()
    world.run(3 * CLEAR_S)
    owner = world.owner()
    owner.order(partial(owner.keeper.guard, heartbeat=True))
    world.run(0.5)
    snapshot = world.arrays["b"].snapshot(world.now_s)
    world.start(owner, owner.in_kernel, partial(owner.write, 3))
    world.run(0.5)
    world.down |= {(None, wwid): math.inf for wwid in away}
    owner.seal()
    world.run(20)
    world.stop()
    world.down.clear()
    return snapshot


@pytest.mark.parametrize("away", ["", "b", "w", "bw"])
@pytest.mark.parametrize("away_at_the_start", ["", "b"])
def test_a_leg_that_is_restored_to_just_before_a_stop_gets_the_last_writes(world, away, away_at_the_start):
    world.arrays["b"].restore(stop_after_a_write(world, *away))
    assert not world.arrays["b"].has(world.checker.acknowledged)
    world.down[None, away_at_the_start] = world.now_s + 4
    world.keep_served()
    world.run(4)
    world.heal()
    assert world.checker.acknowledged[3] and world.arrays["b"].has(world.checker.acknowledged)


def test_a_leg_that_misses_a_stop_keeps_its_vote_and_needs_no_full_copy(world):
    stop_after_a_write(world, "b")
    label, counted = members.newest({wwid: world.arrays[wwid].label for wwid in "ab"})
    assert not members.missing(label, counted) and members.having(label, members.STALE) == {"b"}
    assert world.arrays["a"].bitmap[1] == 1 << 3


def test_a_stop_repeats_the_label_that_the_last_complete_leg_has_missed(world, monkeypatch):
    def write_all_but_one(handle, label, lun):
        return (label.seq, lun.wwid) != (before.seq + 1, "a") and write(handle, label, lun)

    def stop():
        keeper.outdate_snapshots()
        keeper.close()

    world.unanswered, write = 0, MirrorHandle._write
    world.heal()
    keeper = world.owner().keeper
    world.arrays["b"].sickness, world.arrays["b"].sick_until_s, world.writing = "failing", math.inf, True
    world.run(3)
    before = world.arrays["a"].label
    monkeypatch.setattr(MirrorHandle, "_write", write_all_but_one)
    world.owner().order(stop)
    world.run(2)
    assert members.having(before, members.COMPLETE) == {"a"} and members.went_back(world.arrays["w"].label, "a", before)


def test_a_stop_leaves_a_slow_leg_complete_and_the_bitmap_clean(world):
    world.arrays["b"].latency_s = 0.4
    stop_after_a_write(world)
    assert all(members.is_whole(world.arrays[wwid].label) and not world.arrays[wwid].bitmap[1] for wwid in "ab")


def test_any_two_disks_start_after_a_power_cut_at_any_moment_of_a_stop():
    for steps in itertools.count(step=3):
        with simulated(World(0)) as world:
            world.unanswered = 0
            world.heal()
            sealing = world.owner().seal()
            world.run(steps * STEP_S)
            for pair in itertools.combinations("abw", 2):
                assert not members.missing(*members.newest({wwid: world.arrays[wwid].label for wwid in pair}))
            if sealing.dead:
                break
    assert steps > 20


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
