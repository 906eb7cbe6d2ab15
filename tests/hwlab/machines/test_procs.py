"""Finding and ending the processes of a program, as the power switch of a UML host does."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from hwlab.errors import LabError
from hwlab.machines import procs

SCRIPT = """#!/bin/bash
( exec -a "$0" sleep 60 ) &
echo started
exec -a "$0" sleep 60
"""


@pytest.fixture
def program(tmp_path: Path) -> Path:
    path = tmp_path / "start"
    path.write_text(SCRIPT)
    path.chmod(0o755)
    return path


def _has_replaced_itself(pid: int, program: Path) -> bool:
    return Path(f"/proc/{pid}/cmdline").read_bytes().startswith(str(program).encode())


@pytest.fixture
def leader(program: Path) -> Iterator["subprocess.Popen[bytes]"]:
    """A program that replaced itself and left a child, as a kernel does."""
    process = subprocess.Popen([str(program)], stdout=subprocess.PIPE, start_new_session=True)
    assert process.stdout is not None
    process.stdout.readline()
    while sum(_has_replaced_itself(pid, program) for pid in procs.started_by(program)) < 2:
        pass  # in the midst of an exec a process has no words in /proc
    yield process
    procs.kill_all(lambda: procs.started_by(program), "clean up")
    process.wait()
    process.stdout.close()


def test_all_processes_of_a_program_are_found_its_leader_first(
    leader: "subprocess.Popen[bytes]", program: Path
) -> None:
    found = procs.started_by(program)
    assert found[0] == leader.pid
    assert len(found) == 2
    assert [procs.is_session_leader(pid) for pid in found] == [True, False]


def test_a_session_is_charged_for_all_its_processes_and_no_others(leader: "subprocess.Popen[bytes]") -> None:
    busy = "import time\nwhile time.process_time() < 0.3: pass\nprint(flush=True)\ninput()"
    argv = ["sh", "-c", '"$@"; true', "sh", sys.executable, "-c", busy]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True) as shell:
        assert shell.stdout is not None
        shell.stdout.readline()
        spent_s, idle_s = procs.session_cpu_s(shell.pid), procs.session_cpu_s(leader.pid)
        shell.communicate(b"\n")
    assert idle_s < 0.25 < spent_s


def test_another_program_with_a_similar_name_is_left_alone(leader: "subprocess.Popen[bytes]", program: Path) -> None:
    assert procs.started_by(program.with_name("star")) == []
    assert procs.started_by(program.parent) == []


def test_what_outlived_its_leader_is_ended_too(leader: "subprocess.Popen[bytes]", program: Path) -> None:
    leader.kill()
    leader.wait()
    [orphan] = procs.started_by(program)
    procs.kill_all(lambda: procs.started_by(program), "host")
    assert procs.started_by(program) == []
    assert not procs.is_session_leader(orphan)


def test_who_stops_a_program_finds_it_stopped(leader: "subprocess.Popen[bytes]") -> None:
    procs.stop_untraced([leader.pid], "host x")
    assert procs.is_stopped(leader.pid)
    procs.signal_untraced([leader.pid], signal.SIGCONT)
    os.waitpid(leader.pid, os.WCONTINUED)
    assert not procs.is_stopped(leader.pid)


def test_a_process_that_does_not_stop_is_named(
    leader: "subprocess.Popen[bytes]", monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(procs, "signal_untraced", lambda pids, number: None)
    with pytest.raises(LabError, match=r"host x: process \d+ does not stop"):
        procs.stop_untraced([leader.pid], "host x", timeout_s=0)


def test_a_process_that_does_not_end_is_named() -> None:
    with pytest.raises(LabError, match=r"host x: processes \[999999999\]"):
        procs.kill_all(lambda: [999999999], "host x", timeout_s=0)
