"""A mirror whose LUNs are dm-multipath devices or NVMe namespaces."""

import pytest

from tests.lab.labs import assert_valid, served_lab
from tests.lab.test_mirror import assert_legs_equal

pytestmark = [pytest.mark.lab, pytest.mark.long]

DRILLS = {"mirrorpaths": ("kill-primary", "array-and-node"), "nvmemirror": ("nvme-kill-primary",)}


@pytest.mark.parametrize("topology", DRILLS)
def test_failovers_are_valid_and_leave_equal_legs(topology):
    with served_lab(topology, topology) as lab:
        for drill in DRILLS[topology]:
            assert_valid(lab, drill)
        assert_legs_equal(lab)
