"""The status shows a running comparison with its remaining time."""

import pytest

from hactl.cli import render
from hactl.protocol.status import ComparisonStatus


@pytest.mark.parametrize(
    ("comparison", "text"),
    [
        (ComparisonStatus(), None),
        (ComparisonStatus(percent=0), "a comparison of its legs is running: 0% is compared"),
        (ComparisonStatus(percent=7, left_s=5400), "7% is compared, about 90 min left"),
        (ComparisonStatus(percent=7, left_s=36000, equalizing=True), "first comparison of its legs is running: 7"),
    ],
)
def test_a_running_comparison_is_described(comparison, text):
    found = render.comparing(comparison)
    assert text in found if text else found is None
