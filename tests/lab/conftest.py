"""Keeps the consoles of a lab whose test has failed, because they are removed with the lab."""

import re
import shutil
from pathlib import Path

import pytest

from hwlab.machines.protocols import Lab
from hwlab.paths import state_dir


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    report = yield
    labs = [value for value in (item.funcargs or {}).values() if isinstance(value, Lab)] if report.failed else []
    for lab in labs:
        folder = Path("build/failures", re.sub(r"\W+", "_", item.name), lab.name)
        folder.mkdir(parents=True, exist_ok=True)
        for console in state_dir(lab.name).rglob("console.log"):
            shutil.copy(console, folder / f"{console.parent.name}.txt")
        report.sections.append(("consoles of the lab's hosts", str(folder)))
    return report
