"""Whether helper programs can start, with a real interpreter behind a link as in a virtual environment."""

import asyncio
import shlex
import sys
from pathlib import Path

import pytest

from hactl.volume.health import helper_check
from hactl.volume.health.helper_check import HelperCheck

WORKING = f'PYTHONPATH={shlex.quote(str(Path(__file__).parents[3]))} exec {shlex.quote(sys.executable)} "$@"'
WITHOUT_MODULES = f'exec {shlex.quote(sys.executable)} -I -S "$@"'


class Host:
    def __init__(self, folder):
        self.python, self._starts = folder / "python", folder / "starts"
        self._starts.touch()
        self._check = HelperCheck(lambda: None)

    def install(self, script):
        interpreter = self.python.with_name(f"python{len(list(self.python.parent.iterdir()))}")
        interpreter.write_text(f"#!/bin/sh\necho >>{self._starts}\n{script}\n")
        interpreter.chmod(0o755)
        self.python.unlink(missing_ok=True)
        self.python.symlink_to(interpreter)

    def trouble(self):
        asyncio.run(self._check.check())
        return self._check.trouble

    @property
    def starts(self):
        return len(self._starts.read_text())


@pytest.fixture
def host(tmp_path, monkeypatch):
    made = Host(tmp_path)
    made.install(WORKING)
    monkeypatch.setattr(sys, "executable", str(made.python))
    assert made.trouble() == ""
    return made


def test_an_unchanged_installation_is_tried_only_rarely(host):
    assert {host.trouble() for _ in range(helper_check.CHECKS_PER_TRIAL)} == {""}
    assert host.starts == 1


def test_an_interpreter_without_the_modules_is_reported_until_it_is_repaired(host):
    host.install(WITHOUT_MODULES)
    assert "No module named 'fs'" in host.trouble()
    host.install(WORKING)
    assert [host.trouble(), host.trouble(), host.starts] == ["", "", 2]


def test_a_removed_interpreter_is_reported(host):
    host.python.resolve().unlink()
    assert f"{host.python}: No such file or directory" in host.trouble()


@pytest.mark.parametrize("starved", ["exec sleep 60", "kill -KILL $$"])
def test_a_trial_that_does_not_finish_changes_nothing(host, monkeypatch, starved):
    for before in (WORKING, "exit 1"):
        host.install(before)
        known = host.trouble()
        host.install(starved)
        with monkeypatch.context() as impatient:
            impatient.setattr(helper_check, "TRIAL_S", 0.05)
            assert host.trouble() == known
    assert "ended with status 1" in known
