"""Queries are answered by a waiting process, which is replaced when it has ended or its code is outdated."""

import os
import signal
import subprocess
import sys
from dataclasses import replace

import pytest

from hwlab.cluster import commands
from hwlab.errors import CommandTimeout
from hwlab.machines.ssh import SSH_FAILED, SshCommand
from tests.hwlab.fake_host import fake_host

MAIN = """
import os, sys
from hactl import VERSION
def main(words, prog_name):
    print(os.getpid(), VERSION)
    print(*words, file=sys.stderr)
    raise SystemExit(5)
"""


@pytest.fixture
def install(tmp_path, monkeypatch):
    monkeypatch.setattr(commands, "MODULES_DIR", str(tmp_path))

    def install(version):
        (tmp_path / "hactl/cli").mkdir(parents=True, exist_ok=True)
        (tmp_path / "hactl/cli/main.py").write_text(MAIN)
        (tmp_path / "new").write_text(f"VERSION = {version!r}")
        (tmp_path / "new").replace(tmp_path / "hactl/__init__.py")

    return install


@pytest.fixture
def host(install):
    started, host = [], fake_host([], answers={"hactl status": (0, b"from a new process")})

    def start(argv, stdin):
        started.append(subprocess.Popen([sys.executable, "-BS", *argv[1:]], stdin=stdin, stdout=subprocess.PIPE))
        return started[-1]

    host.command.start = start
    yield host
    for process in started:
        process.kill()
        process.wait()


def answering(host):
    done = commands.query(host, ["status", "--json"], 60)
    assert (done.status, done.stderr) == (5, b"status --json\n")
    pid, version = done.text.split()
    return int(pid), version


def test_one_process_answers_until_another_release_is_installed(host, install):
    install("old")
    assert answering(host) == answering(host)
    install("new")
    assert answering(host)[1] == "new"


def test_a_process_that_has_ended_is_replaced(host, install):
    install("old")
    pid, _ = answering(host)
    os.kill(pid, signal.SIGKILL)
    assert answering(host)[0] != pid


def test_a_process_that_missed_its_deadline_is_not_asked_again(host, install):
    install("old")
    pid, _ = answering(host)
    os.kill(pid, signal.SIGSTOP)
    with pytest.raises(CommandTimeout):
        commands.query(host, ["status"], 0.05)
    assert answering(host)[0] != pid


def test_without_the_debian_package_the_command_itself_runs(host):
    assert commands.query(host, ["status"], 60).text == "from a new process"


def test_a_host_that_is_off_is_not_contacted(tmp_path):
    command = SshCommand("n1", "unused", tmp_path / "control", prefix=["/no/such/program"], is_off=lambda: True)
    assert commands.query(replace(fake_host([]), command=command), ["status"], 60).status == SSH_FAILED
    assert command.run(["true"], check=False).status == SSH_FAILED
