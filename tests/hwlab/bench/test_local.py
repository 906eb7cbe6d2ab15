"""The benchmark of local disks gives each figure to the right build."""

from hactl.config.timing_profiles import GUEST_COMMAND
from hwlab.bench import headline
from hwlab.bench.local import builds, rates
from hwlab.bench.throughput import PLAIN


def test_no_two_servers_share_a_partition():
    for setting in rates.SETTINGS:
        assert len({each for owner in (PLAIN, *builds.BUILDS) for each in setting.partitions(owner)}) == 6


def test_a_ratio_is_the_median_of_pairs():
    assert rates.ratios([1, 30, 400], [2, 10, 400]) == "1.00 (0.50 to 3.00)"


def test_the_builds_take_turns_in_both_orders() -> None:
    this, previous = builds.BUILDS
    assert list(builds.in_turns(3)) == [this, previous, previous, this, this, previous]


def test_the_timing_virtual_is_that_of_the_product() -> None:
    assert GUEST_COMMAND.split()[3:] == list(headline.VIRTUAL_TIMING)
