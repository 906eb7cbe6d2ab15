"""A pytest plugin that lets the long lab tests of one release run in several parts. See docs/testing/release.md.

The unit is a whole file, because its tests share a lab and may depend on their order. A test with the mark
`independent` is a unit of its own. Of a unit that has run to its end, only the tests that did not pass are repeated.
"""

import hashlib
import json
import runpy
import subprocess
from collections import defaultdict
from datetime import date
from pathlib import Path

import pytest

RECORD = "records/long-tests.jsonl"
PRODUCT = ("deploy", "fencing", "fs", "hactl", "nodewatch", ":!hactl/__init__.py")
"""The excluded file has only the version, which changes after the tests have passed."""
NOT_APPLICABLE = {"test_a_replacement_goes_on_when_the_old_lun_of_a_mirror_fails[lvm]"}
"""These combinations skip themselves on every machine."""


def digest(root, *paths):
    listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", "--", *paths]
    names = subprocess.check_output(listing, cwd=root, text=True).split("\0")
    total = hashlib.sha256()
    for name in sorted(name for name in names if Path(root, name).is_file()):
        total.update(f"{name}\0".encode() + Path(root, name).read_bytes())
    return total.hexdigest()[:12]


def unit_of(node_id, keywords):
    return node_id if "independent" in keywords else node_id.partition("::")[0]


class Resume:
    def __init__(self, root, again):
        self._root, self._record, self._again = root, root / RECORD, again
        self._build = digest(root, *PRODUCT)
        self._runs = {}
        """For each selected unit, what identifies its run."""
        self._left = defaultdict(list)
        self._not_passed = defaultdict(set)
        self._seconds = defaultdict(float)

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items):
        release = runpy.run_path(str(self._root / "hactl/__init__.py"))["__version__"].partition(".dev")[0]
        for item in items:
            self._left[unit_of(item.nodeid, item.keywords)].append(item.nodeid)
        for unit, tests in self._left.items():
            code = digest(self._root, unit.partition("::")[0])
            source = hashlib.sha256(repr((code, sorted(tests))).encode()).hexdigest()[:12]
            self._runs[unit] = {"file": unit, "release": release, "source": source, "tests": len(tests)}
            if not self._again and (due := self._to_repeat(self._runs[unit])) is not None:
                tests[:] = [test for test in tests if test.partition("::")[2] in due]
                self._runs[unit]["repeated"] = sorted(due)
        for item in items:
            if item.nodeid not in self._left[unit_of(item.nodeid, item.keywords)]:
                item.add_marker(pytest.mark.skip(reason=f"passed for release {release}"))

    def _to_repeat(self, run):
        """Returns the names of the tests that did not pass in the newest run, or None if there was no run."""
        entries = map(json.loads, self._record.read_text().splitlines()) if self._record.exists() else ()
        results = [entry["not_passed"] for entry in entries if run.items() <= entry.items()]
        return {name.removesuffix(" failed") for name in set(results[-1]) - NOT_APPLICABLE} if results else None

    def pytest_runtest_logreport(self, report):
        unit = unit_of(report.nodeid, report.keywords)
        if report.nodeid not in self._left[unit]:
            return
        self._seconds[unit] += report.duration
        if not report.passed:
            name = report.nodeid.partition("::")[2]
            self._not_passed[unit].add(f"{name} failed" if report.failed and name in NOT_APPLICABLE else name)
        if report.when == "teardown":
            self._left[unit].remove(report.nodeid)
        if not self._left[unit]:
            result = {"not_passed": sorted(self._not_passed[unit]), "seconds": round(self._seconds[unit])}
            entry = {"date": str(date.today()), **self._runs[unit], "build": self._build, **result}
            with self._record.open("a") as record:
                print(json.dumps(entry), file=record)

    def pytest_sessionfinish(self, session):
        """pytest itself counts a skipped test as a success."""
        incomplete = any(self._not_passed[unit] - NOT_APPLICABLE for unit in self._runs)
        if session.exitstatus == pytest.ExitCode.OK and incomplete:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED


def pytest_addoption(parser):
    parser.addoption("--again", action="store_true", help="Also run the selected tests that have passed.")


def pytest_configure(config):
    if config.getoption("numprocesses", None):
        raise pytest.UsageError("tests.resume does not work with -n")
    config.pluginmanager.register(Resume(config.rootpath, config.getoption("again")))
