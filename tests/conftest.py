"""For all tests: golden files, interpreter settings for speed, and signs of life during `pytest -n N`."""

from __future__ import annotations

import gc
import logging
import os
import sys
import threading
import time
from collections.abc import Callable, Generator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

pytest_plugins = ["pytester", "tests.backup_tools"]

SILENCE_S = 20.0
WAITING = ("tests/nodewatch/test_processes.py", "tests/hwlab/runner/test_run.py")
"""These tests wait for real timers. They start first, so that other tests use the CPUs meanwhile.

One worker runs them in turn, so together they must take less time than the whole run."""

# Hypothesis judges the time of one example by the wall clock, which a busy machine stretches.
settings.register_profile("hactl", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("hactl")

# Container images often turn the bytecode cache off. Every worker, and every program that a test starts, would then
# compile all of its modules again.
sys.dont_write_bytecode = False
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)


def _worker(config):
    """Returns the number of this process among the workers of `pytest -n N`, and N."""
    given = getattr(config, "workerinput", {"workerid": "gw0", "workercount": 1})
    return int(given["workerid"].removeprefix("gw")), given["workercount"]


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector):
    """Each worker starts elsewhere in a directory, so that they share the work of filling the bytecode cache."""
    report = yield
    if isinstance(collector, pytest.Directory):
        number, count = _worker(collector.config)
        start = len(report.result) * number // count
        report.result = report.result[start:] + report.result[:start]
    return report


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Modules and collected tests live until the end, so the garbage collector need not search them."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(20_000)
        gc.enable()


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config, items):
    """Gives all workers the same order again, before other plugins see it."""
    if _worker(config)[1] > 1:
        items.sort(key=lambda item: ([not item.nodeid.startswith(file) for file in WAITING], item.path.parts))
    return (yield)


@pytest.fixture
def golden() -> Callable[[str, str], None]:
    """Compares a text with a file of tests/golden. With GOLDEN=write it replaces the file: review the diff."""

    def compare(name: str, text: str) -> None:
        path = Path(__file__).parent / "golden" / name
        if os.environ.get("GOLDEN") == "write":
            path.write_text(text)
        assert text == path.read_text()

    return compare


@pytest.fixture(autouse=True)
def _log_as_the_daemons_do() -> None:
    for package in ("hactl", "nodewatch"):
        logging.getLogger(package).setLevel(logging.INFO)


class Pulse:
    """A line with what runs, how far it is and how long the rest may take, whenever no test has ended for a while."""

    def __init__(self) -> None:
        self._running: dict[str, float] = {}
        self._ended = 0
        self._began_s = self._shown_s = time.monotonic()
        self._over = threading.Event()

    def pytest_sessionstart(self, session: pytest.Session) -> None:
        threading.Thread(target=self._beat, args=[session], daemon=True).start()

    def pytest_runtest_logstart(self, nodeid: str) -> None:
        self._running[nodeid.rpartition("::")[2]] = time.monotonic()

    def pytest_runtest_logfinish(self, nodeid: str) -> None:
        self._running.pop(nodeid.rpartition("::")[2], None)
        self._ended += 1
        self._shown_s = time.monotonic()

    def pytest_sessionfinish(self) -> None:
        self._over.set()

    def _beat(self, session: pytest.Session) -> None:
        terminal = session.config.pluginmanager.get_plugin("terminalreporter")
        while not self._over.wait(1):
            if time.monotonic() - self._shown_s > SILENCE_S:
                self._shown_s = time.monotonic()
                terminal.ensure_newline()
                terminal.write_line(self._text(session.testscollected))

    def _text(self, count: int) -> str:
        now_s = time.monotonic()
        passed_s = now_s - self._began_s
        if not self._running:
            return f"... {passed_s:.0f} s, looking for tests"
        running = ", ".join(f"{name} for {now_s - since_s:.0f} s" for name, since_s in list(self._running.items()))
        left = f", about {passed_s * (count / self._ended - 1) / 60:.0f} min left" if self._ended else ""
        return f"... {passed_s / 60:.1f} min, {self._ended} of {count} tests{left}; now {running}"


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--all-combinations", action="store_true", help="Ignore the mark `only` of lab tests.")


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("numprocesses", None):
        config.pluginmanager.register(Pulse())
