"""The pytest plugin of the release command. It lists the tests, or records the result of each as soon as it ends."""

from __future__ import annotations

import json
import os
import re
from datetime import date
from pathlib import Path

import pytest

from hwlab.machines.local import KERNEL_LIST_VARIABLE
from tests.release import record

ERROR_CHARACTERS = 600


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--list-to", type=Path)
    parser.addoption("--record-to", type=Path)
    parser.addoption("--release")
    parser.addoption("--commit")


def pytest_collection_finish(session: pytest.Session) -> None:
    if path := session.config.getoption("list_to"):
        cases = [(item.nodeid, [mark.name for mark in item.iter_markers()]) for item in session.items]
        path.write_text(json.dumps(cases))


def pytest_configure(config: pytest.Config) -> None:
    if path := config.getoption("record_to"):
        release, commit = config.getoption("release"), config.getoption("commit")
        config.pluginmanager.register(Recorder(path, release, commit, config.rootpath / "build/kernels"))


def summary(text: str, clone: Path) -> str:
    """Shortens a traceback to its places in the project and its message, without paths of this machine."""
    text = text.replace(f"{clone}/", "").replace(str(Path.home()), "~")
    places = re.findall(r"^(\w[\w/]*\.py:\d+):", text, re.MULTILINE)
    return " ".join([*places[:4], *re.findall(r"^E +(.*)", text, re.MULTILINE)])[:ERROR_CHARACTERS]


class Recorder:
    def __init__(self, path: Path, release: str, commit: str, kernel_list: Path) -> None:
        self._path, self._release, self._commit, self._kernel_list = path, release, commit, kernel_list
        self._reports: list[pytest.TestReport] = []
        self._kernels: list[str] = []
        kernel_list.parent.mkdir(exist_ok=True)
        kernel_list.write_text("")
        os.environ[KERNEL_LIST_VARIABLE] = str(kernel_list)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._reports.append(report)
        if report.when != "teardown":
            return
        # A test that started no lab has used that of the previous test.
        self._kernels = sorted(set(self._kernel_list.read_text().split())) or self._kernels
        self._kernel_list.write_text("")
        result = record.Result(
            test=report.nodeid,
            passed=all(phase.passed for phase in self._reports),
            commit=self._commit,
            date=str(date.today()),
            seconds=round(sum(phase.duration for phase in self._reports)),
            kernels=self._kernels,
            error=summary("\n".join(phase.longreprtext for phase in self._reports), Path.cwd()),
        )
        record.append(self._path, self._release, result)
        if report.failed or not result.passed:  # pytest prints this only at its end, which an interruption prevents.
            for phase in self._reports:
                print(f"\n{phase.longreprtext}", flush=True)
            print(report.capstdout, report.capstderr, flush=True)
        self._reports.clear()
