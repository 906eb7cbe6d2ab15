"""The warnings about quotas and inodes."""

from dataclasses import replace

import pytest

from fs.model import SpaceUse, Usage
from hactl.notify.evidence import is_superseded
from hactl.usage.problems import NAMED_MAX, near_limits, shortage

GIB = 1 << 30


@pytest.mark.parametrize(
    ("use", "texts"),
    [
        (SpaceUse(used_bytes=8 * GIB, limit_bytes=10 * GIB), []),
        (SpaceUse(used_bytes=8 * GIB, files=10**6), []),
        (SpaceUse(used_bytes=9 * GIB, limit_bytes=10 * GIB), ["has used over 90 % of the quota of 10.0 GiB"]),
        (SpaceUse(used_bytes=11 * GIB, limit_bytes=10 * GIB), ["has reached the quota of 10.0 GiB"]),
        (
            SpaceUse(used_bytes=GIB, limit_bytes=10 * GIB, files=50, limit_files=50),
            ["has reached the quota of 50 files"],
        ),
        (SpaceUse(used_bytes=11 * GIB, limit_bytes=10 * GIB, complete=False), []),
    ],
)
def test_a_user_near_a_limit_is_named(use, texts):
    found = [problem.text for problem in near_limits("user", {"alice (1500)": use})]
    assert found == [f"the user alice (1500) {text}" for text in texts]


def test_each_user_is_reported_and_resolved_alone_but_their_number_is_bounded():
    full = SpaceUse(files=9, limit_files=9)
    one, *others = found = [*near_limits("user", dict.fromkeys(map(str, range(1000, 2000)), full))]
    assert len({problem.key for problem in found}) == len(found) == NAMED_MAX + 1
    assert not is_superseded(one, others) and not one.fails_check
    assert [problem.key for problem in near_limits("user", {"alice (1000)": full})] == [one.key]


def test_few_inodes_are_a_warning_in_proportion_to_the_volume():
    usage = Usage(size_bytes=GIB, free_bytes=GIB // 2, files=10**7, files_free=450_000, errors=0, mirror=(0, 0))
    assert shortage(usage, None).text == "less than 5 % of its inodes are free"
    assert shortage(replace(usage, files_free=500_000), None) is None
