"""Keeps the consoles of a lab fixture whose test has failed. A fixture does not see that failure itself."""

import pytest

from hwlab.machines.protocols import Lab
from tests.lab.labs import keep_consoles


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    report = yield
    for fixture in (item.funcargs or {}).values() if report.failed else ():
        if isinstance(lab := getattr(fixture, "lab", fixture), Lab):
            report.sections.append(("consoles", str(keep_consoles(lab))))
    return report
