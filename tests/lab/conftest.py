"""Selects and orders the lab tests, and keeps the consoles of a lab fixture whose test has failed."""

import pytest

from hwlab.machines.protocols import Lab
from tests.lab.labs import HERE, keep_consoles

SHARING = (
    *("test_topologies.py", "test_exports.py", "test_clerk.py"),
    *("test_service_health.py", "test_service_drills.py"),
)
"""The files of each line run one after another in the same `shared_lab`."""


def pytest_configure(config):
    config.option.loadscopereorder = False  # xdist would sort the files by their number of tests.


def _is_chosen(item):
    mark = item.get_closest_marker("only")
    return not mark or any(word in item.callspec.id for word in mark.args)


def pytest_collection_modifyitems(config, items):
    if not config.getoption("all_combinations"):
        config.hook.pytest_deselected(items=[item for item in items if not _is_chosen(item)])
        items[:] = filter(_is_chosen, items)
    places = {HERE / name: place for place, name in enumerate(SHARING)}
    items.sort(key=lambda item: places.get(item.path, -1))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    report = yield
    for fixture in (item.funcargs or {}).values() if report.failed else ():
        if isinstance(lab := getattr(fixture, "lab", fixture), Lab):
            report.sections.append(("consoles", str(keep_consoles(lab))))
    return report
