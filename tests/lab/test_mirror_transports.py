"""A mirror whose LUNs are dm-multipath devices or NVMe namespaces."""

import pytest

from tests.lab.labs import assert_valid, served_lab
from tests.lab.test_mirror import assert_legs_equal

pytestmark = [pytest.mark.lab, pytest.mark.long]

DRILLS = {"mirrorpaths": ("array-and-node",), "nvmemirror": ("cut-storage",)}
"""Drills without stamps, which need a file system directly on the observed LUN."""


@pytest.mark.parametrize("topology", DRILLS)
def test_failovers_are_valid_and_leave_equal_legs(topology):
    with served_lab(topology, topology) as lab:
        for drill in DRILLS[topology]:
            assert_valid(lab, drill)
        assert_legs_equal(lab)
