"""A mirror that the previous release created on local disks goes through a rolling upgrade."""

import pytest

from tests.lab.labs import assert_valid, fresh_lab
from tests.lab.test_local_disks import assert_legs_equal

pytestmark = [pytest.mark.lab, pytest.mark.long]


def test_the_upgrade_is_valid_and_leaves_equal_legs():
    with fresh_lab("localupgrade", "local") as lab:
        assert_valid(lab, "local-rolling-upgrade")
        assert_legs_equal(lab)
