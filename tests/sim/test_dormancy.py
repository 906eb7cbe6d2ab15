"""The simulation of dormant clients keeps every lock, and notices if any rule of `dormancy.py` is broken."""

from collections import Counter

import pytest

from fs.nfs.tracking import absentees, dormancy
from fs.nfs.tracking.dormancy import Dormancy
from fs.nfs.tracking.entries import ClientInfo, Holding
from fs.nfs.tracking.keeper import Keeper
from fs.nfs.tracking.registry import Registry

from .dormancy import World, run_seed


def test_no_lock_is_lost_while_clients_fall_dormant_and_wake_up():
    total = sum(map(run_seed, range(5)), Counter())
    assert min(total["fell dormant"], total["woke up"], total["locks"]) > 50


def idle_holder():
    world = World(1, faults=False)
    while not (holder := next((host for host in world.hosts[:2] if host.locked and not host.running), None)):
        world.round()
    world.activity = 0
    return world, holder


def recorded(world, host):
    return host.name in world.disk[0].may_reclaim


@pytest.mark.parametrize("restart", [False, True])
def test_a_holder_that_is_off_for_minutes_leaves_the_record_until_it_renews_its_lease(restart):
    world, holder = idle_holder()
    world.switch_off_for(holder, 100)
    assert recorded(world, holder) and holder.name in world.keeper.idle_clients.pinned
    world.switch_off_for(holder, 100)
    assert not recorded(world, holder) and holder.name not in world.keeper.idle_clients.pinned
    holder.off = False
    while holder.courtesy:
        world.step(0.001)
    if restart:
        world.restart_recorder()
    for _ in range(8):
        world.round()
    assert recorded(world, holder)


def test_a_holder_stays_on_the_record_while_no_client_is_heard():
    world, holder = idle_holder()
    for host in world.hosts:
        host.off = True
    world.switch_off_for(holder, 600)
    assert holder.courtesy and recorded(world, holder)


def give_holders_up_early(patch):
    patch.setattr(absentees, "GONE_S", 30)


def answer_before_the_write(patch):
    real = Keeper._open

    def hasty(self, requests):
        for request in requests:
            self._nfsd.open_barrier(request)
        real(self, requests)

    patch.setattr(Keeper, "_open", hasty)


def take_a_failed_write_for_done(patch):
    real = Registry._write
    patch.setattr(Registry, "_write", lambda self, recorded: real(self, recorded) or True)


def leave_barriers_open(patch):
    patch.setattr(World, "close_barrier", lambda self, domain: True)


def overlook_locks(patch):
    real = World.holding
    patch.setattr(World, "holding", lambda *args: Holding.NOTHING if real(*args) is Holding.NOTHING else Holding.OPENS)


def ask_for_no_proof(patch):
    patch.setattr(Dormancy, "_settled", lambda *_: True)


def take_every_client_for_linux(patch):
    patch.setattr(ClientInfo, "linux", True)


def trust_the_first_address(patch):
    patch.setattr(dormancy._Barrier, "suspects", property(lambda _: frozenset(), lambda *_: None), raising=False)


@pytest.mark.parametrize(
    "plant",
    [
        answer_before_the_write,
        take_a_failed_write_for_done,
        leave_barriers_open,
        overlook_locks,
        ask_for_no_proof,
        take_every_client_for_linux,
        trust_the_first_address,
        give_holders_up_early,
    ],
)
def test_a_planted_bug_loses_a_lock(plant, monkeypatch):
    plant(monkeypatch)
    with pytest.raises(AssertionError, match="would lose the state"):
        for seed in range(100):
            run_seed(seed)
