"""The rules of the thread pool, against a model of clients whose requests all wait for the disk."""

from __future__ import annotations

from dataclasses import dataclass, field

import pytest

from fs.nfs.load import pool
from fs.nfs.load.pool import PoolPlan, PoolSample

GIB, MIB = 1 << 30, 1 << 20


@dataclass
class Nfsd:
    ceiling: int = 128
    allowed: int = pool.THREADS_MAX
    plan: PoolPlan = field(default_factory=lambda: PoolPlan.first(8, 8, 0.0))
    now_s: float = 0.0
    progress: int = 0
    busy: int = 0

    def run(self, seconds: float, connections: list[int], *, disk_works: bool = True) -> PoolPlan:
        """`connections`: the requests that are outstanding on each. Begins with a look, as after a late probe."""
        end_s = self.now_s + seconds
        while self.now_s < end_s:
            self.busy = min(self.plan.threads, sum(min(count, self.plan.limit or count) for count in connections))
            self.progress += bool(self.busy and disk_works)
            sample = PoolSample(
                now_s=self.now_s,
                threads=self.plan.threads,
                busy=self.busy,
                blocked=self.busy,
                progress=self.progress,
                ceiling=self.ceiling,
                allowed=self.allowed,
            )
            self.plan = self.plan.after(sample)
            self.now_s = end_s if self.plan.look_in_s is None else self.now_s + self.plan.look_in_s
        return self.plan


def test_an_idle_pool_keeps_its_minimum_and_is_soon_no_longer_watched():
    plan = Nfsd().run(pool.ALERT_S + 1, [])
    assert (plan.threads, plan.limit, plan.look_in_s) == (8, None, None)


def test_the_pool_outgrows_its_load_at_once_and_then_keeps_its_size():
    nfsd = Nfsd(ceiling=256)
    assert nfsd.run(0.1, [64]).threads == 128
    assert {(nfsd.run(10, [64]).threads, nfsd.plan.limit) for _ in range(30)} == {(128, None)}


def test_the_pool_shrinks_slowly_to_its_minimum():
    nfsd = Nfsd()
    nfsd.run(1, [64])
    assert nfsd.run(pool.SHRINK_AFTER_S, []).threads == 128
    assert nfsd.run(pool.SHRINK_AFTER_S + 5, []).threads == 64
    plan = nfsd.run(10 * pool.SHRINK_AFTER_S, [])
    assert (plan.threads, plan.look_in_s) == (8, None)


@pytest.mark.parametrize("connections", [[1000], [64] * 16, [200] * 5, [8] * 16])
def test_at_the_ceiling_a_limit_keeps_threads_free_until_the_load_ends(connections):
    nfsd = Nfsd()
    nfsd.run(2, connections)
    for _ in range(100):
        assert nfsd.run(1, connections).threads == 128
        assert 128 // 3 <= nfsd.busy < 128
    assert nfsd.run(pool.ALERT_S + 3, []).limit is None


def test_a_limit_outlasts_the_gaps_between_bursts():
    nfsd = Nfsd()
    nfsd.run(2, [1000])
    assert all(nfsd.run(3, load).limit for load in ([], [1000]) * 10)


def test_a_minimum_above_the_ceiling_is_kept():
    nfsd = Nfsd(plan=PoolPlan.first(512, 512, 0.0))
    assert nfsd.run(100, [1000]).threads == nfsd.run(1000, []).threads == 512


def test_a_hanging_disk_is_reported_and_causes_neither_shrinking_nor_a_limit():
    nfsd = Nfsd()
    assert not nfsd.run(10, [64]).stuck
    plan = nfsd.run(300, [10], disk_works=False)
    assert (plan.threads, plan.stuck) == (128, True)
    assert nfsd.run(300, [1000], disk_works=False).limit is None
    assert not nfsd.run(1, [10]).stuck


def test_the_ceiling_follows_the_memory():
    assert pool.ceiling(4 * GIB, 2 * GIB, MIB) == 124
    assert pool.ceiling(512 * GIB, 100 * GIB, 4 * MIB) == pool.THREADS_MAX
    assert Nfsd(ceiling=pool.ceiling(4 * GIB, GIB // 4, MIB)).run(10, [64]).threads == 8


def test_pools_with_room_share_one_pace_and_a_crowded_one_keeps_its_own():
    plan = PoolPlan.first(8, 8, 0)
    assert [plan.rest_s(watched) for watched in (0, 1, 5, 64)] == [0.2, 0.2, 1, 2]
    crowded = PoolSample(now_s=1, threads=8, busy=6, blocked=6, progress=1, ceiling=8)
    assert plan.after(crowded).rest_s(64) == 0.2


def test_a_busy_pool_shrinks_at_once_to_what_its_storage_allows_but_not_below_its_minimum():
    nfsd = Nfsd()
    assert nfsd.run(2, [64]).threads == 128
    for nfsd.allowed, threads in ((20, 20), (2, 8)):
        assert nfsd.run(3, [64]).threads == threads
