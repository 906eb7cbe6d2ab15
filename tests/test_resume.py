"""A file of long tests is skipped only if all of it has passed on the same build."""

import os
import subprocess
import sys
from pathlib import Path

BODIES = {"good": "assert True", "bad": "assert False", "skipped": "pytest.skip()"}
TESTS = """import pytest
def test_first():
    print("\\nran {name}")
def test_second():
    {body}
"""


def test_only_files_that_passed_whole_on_this_build_are_skipped(tmp_path):
    subprocess.run(["git", "init", "-q", tmp_path], check=True)
    for folder in ("records", "hactl"):
        (tmp_path / folder).mkdir()
    for name, body in BODIES.items():
        (tmp_path / f"test_{name}.py").write_text(TESTS.format(name=name, body=body))
    env = {"PATH": os.environ["PATH"], "PYTHONPATH": Path(__file__).parents[1], "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}

    def run(*options):
        argv = [sys.executable, "-m", "pytest", "-s", "-p", "tests.resume", *options]
        return subprocess.run(argv, cwd=tmp_path, env=env, capture_output=True, text=True)

    def ran(*options):
        lines = run(*options).stdout.splitlines()
        return [name for name in BODIES if f"ran {name}" in lines]

    run("-k", "second")
    assert ran("-k", "first") == ran() == list(BODIES)
    assert (run("test_good.py").returncode, run("test_skipped.py").returncode) == (0, 1)
    (tmp_path / "hactl/__init__.py").write_text("__version__ = '1'")
    assert ran() == ["bad", "skipped"]
    for changed in ("hactl/node.py", "test_good.py"):
        with (tmp_path / changed).open("a") as file:
            file.write("\n")
        assert ran() == list(BODIES)
    with (tmp_path / "test_bad.py").open("a") as file:
        file.write("pytestmark = pytest.mark.independent\n")
    assert (ran("test_bad.py"), ran("test_bad.py")) == (["bad"], [])
    assert run("test_bad.py").returncode == 1
