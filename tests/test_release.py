"""The release command, run on a small repository of its own."""

import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.release.record import Explanation, Fix, Result, Run
from tests.release.standing import Case, Standing, wall_hours

TOP = Path(__file__).parents[1]
HEAD = "import os, pathlib, time, pytest\npytestmark = [pytest.mark" + ".long]\n"
LAB_TESTS = f"""{HEAD}
def test_first():
    print("7.2.7", file=open(os.environ["HWLAB_KERNEL_LIST"], "a"))
def test_second():
    pathlib.Path("build/console.txt").write_text("oops")
    print("the reason")
    outside = pathlib.Path(os.environ["OUTSIDE"])
    if (outside / "skip").exists():
        pytest.skip()
    if (outside / "hang").exists():
        (outside / "hanging").touch()
        time.sleep(100)
    assert not (outside / "bug").exists() and not pathlib.Path("bug").exists()
"""


class Project:
    def __init__(self, folder):
        self.root, self.outside = folder / "project", folder
        subprocess.run(["git", "init", "-q", self.root], check=True)
        borrowed = ["tests/__init__.py", *(path.relative_to(TOP) for path in TOP.glob("tests/release/*.py"))]
        files = {str(name): (TOP / name).read_text() for name in borrowed}
        files["tests/release/steps.py"] = f"{HEAD}@pytest.mark.every_commit\ndef test_ci(): pass"
        files |= {"hactl/__init__.py": '__version__ = "1.2.3.dev0"', "records/.keep": "", ".gitignore": "build\n*.pyc"}
        files["hwlab/machines/local.py"] = "KERNEL_LIST_VARIABLE = 'HWLAB_KERNEL_LIST'"
        self.commit(files | {"hwlab/__init__.py": "", "tests/lab/test_it.py": LAB_TESTS, "pytest.ini": ""})

    def commit(self, files):
        for name, text in files.items():
            (self.root / name).parent.mkdir(parents=True, exist_ok=True)
            (self.root / name).write_text(text)
        script = "git add -A && git -c user.name=a -c user.email=a@example.org commit -qm change"
        subprocess.run(script, shell=True, cwd=self.root, check=True)

    def start(self, *words):
        env = os.environ | {"OUTSIDE": str(self.outside), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
        argv = [sys.executable, "-m", "tests.release", *words]
        return subprocess.Popen(argv, cwd=self.root, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)

    def __call__(self, *words):
        process = self.start(*words)
        self.output = process.communicate(timeout=120)[0].decode()
        print(self.output)
        return process.returncode

    def results(self):
        entries = map(json.loads, (self.root / "records/release.jsonl").read_text().splitlines())
        return [entry for entry in entries if "test" in entry]


@pytest.fixture
def project(tmp_path):
    return Project(tmp_path)


def test_only_the_commit_is_tested_and_a_change_needs_its_list_of_tests(project):
    (project.root / "bug").touch()
    assert project("run") == 0 and "may be released as 1.2.3" in project.output
    assert [result["kernels"] for result in project.results() if "test_it" in result["test"]] == [["7.2.7"]] * 2
    project.commit({})
    assert project("status") == 1 and "these files have changed:\n  bug" in project.output
    assert project("fix", "--why", "Nothing reads it.") == 0
    assert project("run") == 0
    assert [result["test"] for result in project.results()[3:]] == ["tests/release/steps.py::test_ci"]


@pytest.mark.parametrize("cause", ["bug", "skip"])
def test_a_failure_keeps_its_logs_and_needs_a_pass_and_an_explanation(project, cause):
    (project.outside / cause).touch()
    assert project("run") == 1 and "failed: tests/lab/test_it.py::test_second" in project.output
    [kept] = project.root.glob("build/release/failures/*")
    assert (kept / "console.txt").read_text() == "oops" and "the reason" in (kept / "pytest.log").read_text()
    [error] = (result.get("error", "") for result in project.results() if not result["passed"])
    assert cause == "skip" or error.startswith("tests/lab/test_it.py:15 AssertionError: assert (not True)")
    (project.outside / cause).unlink()
    assert project("run") == 1 and "needs an explanation: tests/lab/test_it.py::test_second" in project.output
    assert project("explain", "--why", "The machine had a fault.", "test_second") == 0
    assert project("status") == 0


def test_an_interrupted_run_keeps_its_results_and_a_second_one_is_refused_meanwhile(project):
    (project.outside / "hang").touch()
    running, until_s = project.start("run", "test_it"), time.monotonic() + 60
    try:
        while not (project.outside / "hanging").exists():
            assert time.monotonic() < until_s and running.poll() is None
            time.sleep(0.05)
        assert project("run") == 1 and "already running" in project.output
    finally:
        running.send_signal(signal.SIGTERM)
        running.communicate(timeout=60)
    assert [(result["test"], result["passed"]) for result in project.results()] == [
        ("tests/lab/test_it.py::test_first", True)
    ]


def result(test, commit, passed=True):
    return Result(test=test, passed=passed, commit=commit, date="", seconds=1, kernels=[])


def lacking(cases, *entries):
    return [case.name for case in Standing(cases, entries, "123").lacking()]


def test_a_fix_voids_the_results_of_earlier_commits_even_if_they_arrive_later():
    cases, fix = [Case("a::x"), Case("a::y"), Case("b::x")], Fix(voids=["a"], commit="2", why="")
    assert lacking(cases, fix, result("a::x", "1"), result("a::y", "2"), result("b::x", "1")) == ["a::x"]


def test_a_pass_does_not_count_after_a_failure_or_on_another_branch():
    cases = [Case("a::x"), Case("a::y")]
    assert lacking(cases, result("a::x", "1"), result("a::x", "1", False), result("a::y", "9")) == ["a::x", "a::y"]


def test_a_fix_or_an_explanation_answers_only_the_failures_before_it():
    failures = [result("a::x", "2", False), result("a::y", "2", False)]
    answers = [Fix(voids=["a::x"], commit="3", why=""), Explanation(explains=["a::y"], why="")]
    assert Standing([], [*failures, *answers], "123").unexplained() == []
    again = [result("a::x", "3", False), result("a::y", "3", False)]
    assert Standing([], [*failures, *answers, *again], "123").unexplained() == ["a::x", "a::y"]


def test_tests_that_depend_on_each_other_are_repeated_together_and_lone_jobs_come_last():
    marks = {"a::x": [], "a::y": [], "b::x": ["independent"], "b::y": ["independent"], "b::z": ["independent", "alone"]}
    cases = [Case(name, found) for name, found in marks.items()] + [Case("b::w", ["independent", "separate"])]
    jobs = Standing(cases, [result("a::x", "1"), result("b::x", "1")], "1").jobs({"a::x": 1, "a::y": 1, "b::y": 5})
    assert [job.tests for job in jobs] == [["b::w"], ["b::y"], ["a::x", "a::y"], ["b::z"]]


def test_runs_that_overlap_count_once():
    assert wall_hours(Run(began=a * 3600, ended=b * 3600, commit="") for a, b in [(0, 3), (1, 2), (2, 4), (9, 10)]) == 5
