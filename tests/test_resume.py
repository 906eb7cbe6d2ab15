"""A long test is skipped only if it has passed for the same release, and its file is unchanged."""

import subprocess

import pytest

BODIES = {"good": "assert True", "bad": "assert False", "skipped": "pytest.skip()"}
TESTS = """import pytest
def test_first():
    print("\\nran {name}")
def test_second():
    {body}
"""


@pytest.fixture
def run(tmp_path, pytester, monkeypatch):
    subprocess.run(["git", "init", "-q", tmp_path], check=True)
    for folder in ("records", "hactl"):
        (tmp_path / folder).mkdir()
    (tmp_path / "hactl/__init__.py").write_text("__version__ = '1.dev0'")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    return lambda *options: pytester.runpytest_inprocess("-s", "-p", "tests.resume", *options)


@pytest.mark.parametrize(("outcome", "exit_code"), [("skipped", 0), ("bad", 1)])
def test_a_test_that_is_not_applicable_may_skip_but_not_fail(tmp_path, run, outcome, exit_code):
    (tmp_path / "conftest.py").write_text("import tests.resume\ntests.resume.NOT_APPLICABLE.add('test_second')")
    (tmp_path / "test_it.py").write_text(TESTS.format(name="it", body=BODIES[outcome]))
    assert (run().ret, run().ret) == (exit_code, exit_code)


def test_a_failed_repetition_cancels_an_earlier_pass(tmp_path, run):
    (tmp_path / "test_it.py").write_text(TESTS.format(name="it", body="import os; assert not os.path.exists('bug')"))
    assert run().ret == 0
    (tmp_path / "bug").touch()
    assert (run("--again").ret, run().ret) == (1, 1)
    (tmp_path / "bug").unlink()
    assert "1 passed, 1 skipped" in run().outlines[-1]
    assert "2 skipped" in run().outlines[-1]


def test_only_tests_that_passed_for_this_release_are_skipped(tmp_path, run):
    for name, body in BODIES.items():
        (tmp_path / f"test_{name}.py").write_text(TESTS.format(name=name, body=body))

    def ran(*options):
        lines = run(*options).outlines
        return [name for name in BODIES if f"ran {name}" in lines]

    run("-k", "second")
    assert ran("-k", "first") == ran() == list(BODIES)
    assert (run("test_good.py").ret, run("test_skipped.py").ret) == (0, 1)
    (tmp_path / "hactl/__init__.py").write_text("__version__ = '1'")
    (tmp_path / "hactl/node.py").write_text("FIXED = True")
    assert "1 failed, 5 skipped" in run().outlines[-1]
    for changed, due in (("hactl/__init__.py", list(BODIES)), ("test_good.py", ["good"])):
        with (tmp_path / changed).open("a") as file:
            file.write("\n__version__ = '2.dev0'\n")
        assert ran() == due
    with (tmp_path / "test_bad.py").open("a") as file:
        file.write("pytestmark = pytest.mark.independent\n")
    assert (ran("test_bad.py"), ran("test_bad.py")) == (["bad"], [])
    assert run("test_bad.py").ret == 1
