"""Which of systemd's commands are given, and when. What they do: tests/lab/test_services.py."""

from __future__ import annotations

import signal
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from fs import _units
from fs._units import Units
from fs.errors import FsError, NotConfirmed
from fs.kernel import _tools

TARGET, UNIT = "hactl-volume@db.target", "postgresql@15-main.service"


class Systemctl:
    """Remembers the commands; those in `failing` do not end."""

    def __init__(self) -> None:
        self.given: list[str] = []
        self.failing: tuple[str, ...] = ()
        self.answer = ""

    def __call__(self, volume: str, tool: str, *command: str, next_action: str, within_s: float) -> str:
        self.given.append(" ".join(command))
        if self.given[-1] in self.failing:
            raise NotConfirmed(volume, f"{tool} did not end", next_action)
        return self.answer


@pytest.fixture
def systemctl(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Systemctl:
    monkeypatch.setattr(_units, "LINKS", tmp_path)
    monkeypatch.setattr(_units, "PROC", tmp_path)
    monkeypatch.setattr(_tools, "run", made := Systemctl())
    return made


@pytest.fixture
def units(systemctl: Systemctl, tmp_path: Path) -> Units:
    links = tmp_path / f"{TARGET}.wants"
    links.mkdir()
    (links / UNIT).symlink_to("/usr/lib/systemd/system/postgresql@.service")
    return Units("db")


Spawn = Callable[[str], subprocess.Popen[bytes]]


@pytest.fixture
def spawn(tmp_path: Path) -> Iterator[Spawn]:
    """Starts a process that appears to be in the given control group."""
    started: list[subprocess.Popen[bytes]] = []

    def start(cgroup: str) -> subprocess.Popen[bytes]:
        started.append(process := subprocess.Popen(["sleep", "600"]))
        (tmp_path / str(process.pid)).mkdir()
        (tmp_path / str(process.pid) / "cgroup").write_text(f"0::{cgroup}\n")
        return process

    yield start
    for process in started:
        process.kill()
        process.wait()


def test_a_volume_without_services_runs_no_program(systemctl: Systemctl) -> None:
    units = Units("db")
    assert [units.start(), units.stop(1), units.stop(0), units.failed()] == [""] * 4
    assert systemctl.given == []


def test_services_are_stopped_in_order(units: Units, systemctl: Systemctl) -> None:
    assert units.stop(5) == f"stopped {UNIT}"
    assert systemctl.given == [f"stop {TARGET} {UNIT}"]


@pytest.mark.parametrize("within_s", [0, 5])
def test_what_may_not_go_on_or_does_not_end_is_killed_and_not_restarted(
    units: Units, systemctl: Systemctl, within_s: float
) -> None:
    systemctl.failing = (f"stop {TARGET} {UNIT}",)
    assert units.stop(within_s).startswith(f"killed {UNIT}: ")
    assert systemctl.given[-3:] == [f"stop --no-block {TARGET} {UNIT}", f"kill --signal=KILL {UNIT}", f"stop {UNIT}"]


def test_processes_are_killed_whatever_systemctl_answers(
    units: Units, systemctl: Systemctl, spawn: Spawn, tmp_path: Path
) -> None:
    (tmp_path / f"{TARGET}.wants/smb.service").symlink_to("/usr/lib/systemd/system/smbd.service")
    systemctl.failing = (f"stop --no-block {TARGET} {UNIT} smb.service", f"kill --signal=KILL {UNIT} smb.service")
    ours = [spawn(f"/system.slice/system-postgresql.slice/{UNIT}/worker"), spawn("/system.slice/smbd.service")]
    others = [spawn("/system.slice/ssh.service"), spawn(f"/machine.slice/guest.scope/system.slice/{UNIT}")]
    units.kill()
    for process in others:
        process.terminate()
    assert [process.wait(30) for process in ours] == [-signal.SIGKILL] * 2
    assert [process.wait(30) for process in others] == [-signal.SIGTERM] * 2


def test_a_unit_that_does_not_exist_does_not_fail_the_stop(units: Units, systemctl: Systemctl) -> None:
    systemctl.failing = (f"stop --no-block {TARGET} {UNIT}", f"kill --signal=KILL {UNIT}", f"stop {UNIT}")
    assert units.stop(0) == f"killed {UNIT}: at once"


def test_what_cannot_even_be_killed_is_an_error(units: Units, systemctl: Systemctl, spawn: Spawn) -> None:
    spawn(f"/system.slice/{UNIT}")
    systemctl.failing = (f"stop {TARGET} {UNIT}", f"stop {UNIT}")
    with pytest.raises(FsError, match="did not end"):
        units.stop(5)


def test_a_service_that_systemd_gave_up_is_named(units: Units, systemctl: Systemctl) -> None:
    assert units.failed() == ""
    systemctl.answer = f"{UNIT} loaded failed failed PostgreSQL Cluster 15-main\n"
    assert UNIT in units.failed()


def test_a_systemd_that_does_not_answer_is_not_taken_for_health(units: Units, systemctl: Systemctl) -> None:
    units.failed()
    systemctl.failing = tuple(systemctl.given)
    assert "did not end" in units.failed()
