"""The benchmark of local disks gives each counter to the right layer, and each figure to the right build."""

import threading
import time

from hactl.config.timing_profiles import GUEST_COMMAND
from hwlab.bench import headline
from hwlab.bench.local import builds, counters, fsync


def test_each_layer_counts_its_own_devices_and_threads() -> None:
    before = {"primary writes hactl_1-guard-a": 100, "primary switches nfsd 7": 50, "primary switches nfsd 8": 900}
    after = {
        "primary writes hactl_1-guard-a": 120,
        "primary writes hactl_1-guard-b": 20,
        "primary writes hactl_1-leg-a": 20,
        "primary commands sdb@127.0.0.1": 16,
        "primary commands sdc@backup": 14,
        "primary commands sdd@10.77.2.13": 2,
        "primary flushes ubda": 8,
        "backup flushes ubdb": 4,
        "primary switches nfsd 7": 56,
        "primary switches kworker/0:1H 9": 8,
        "primary switches kworker/u4:2 10": 10,
    }
    assert {row: count for row, count in fsync.per_write(before, after, 2).items() if count} == {
        "Both guards: writes and flushes": 20,
        "iSCSI commands to the primary's own disk": 8,
        "iSCSI commands to the backup node": 7,
        "The backup node's disk: cache flushes": 2,
        "Thread switches on the primary": 12,
        "- nfsd and the journal": 3,
        "- the block layer's workers": 4,
        "- the other workers: guards, initiator and LIO's completions": 5,
    }


def test_a_thread_that_sleeps_is_counted() -> None:
    own = f" {threading.get_native_id()}"
    [(name, before)] = (each for each in counters.switches().items() if each[0].endswith(own))
    for _ in range(20):
        time.sleep(0.001)
    assert counters.switches()[name] >= before + 20


def test_the_builds_take_turns_in_both_orders() -> None:
    this, previous = builds.BUILDS
    assert list(builds.in_turns(3)) == [this, previous, previous, this, this, previous]


def test_the_timing_virtual_is_that_of_the_product() -> None:
    assert GUEST_COMMAND.split()[3:] == list(headline.VIRTUAL_TIMING)
