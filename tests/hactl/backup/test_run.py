"""The parts of a run that need no restic or rsync."""

import os
import select
import subprocess
import sys
import time

import pytest

from fs.mount.snapshots import made_unix_s
from fs.shared._libc import pidfd_open
from hactl.backup import __main__ as backup_run
from hactl.backup import progress, source
from hactl.backup.programs import BackupPrograms, Stalled
from hactl.backup.progress import BackupMarkers, Progress, RunRecord
from hactl.backup.requests import BackupRun
from hactl.backup.restic import ResticRepository
from hactl.backup.settings import BackupSettings
from hactl.config.secrets import WITHHELD
from hactl.errors import HaError, RequestRefused
from hactl.snapshots.requests import SnapshotReply, SnapshotRow

OLD, NEW = "20200101T000000Z", "20200102T000000Z"
JOB = """
import os, pathlib, sys
from hactl.backup import __main__ as job, progress
progress.RUN = pathlib.Path(sys.argv[1])
job.RunRecord.process = lambda record: os.getpid()
programs = job.BackupPrograms.of(job.BackupSettings(variables={}))
job.back_up = lambda *_: programs.run(["sh", "-c", "trap '' TERM; sleep 600 & echo $!; wait"])
sys.exit(job.main("restic", "v1"))
"""


def test_a_program_gets_the_secrets_of_the_settings_but_cannot_log_them_or_control_a_terminal(capfd, monkeypatch):
    monkeypatch.setenv("RESTIC_PASSWORD_FILE", "/of/the/unit")
    programs = BackupPrograms.of(BackupSettings(variables={"RESTIC_PASSWORD": "hunter2"}))
    with pytest.raises(HaError, match=r"^sh failed with status 4: \(this message is not shown.*\) \\x1b\[2J$"):
        programs.run(["sh", "-c", r'printf "$RESTIC_PASSWORD\n$RESTIC_PASSWORD_FILE\033[2J"; exit 4'])
    assert capfd.readouterr().err == f"{WITHHELD}\n\\x1b[2J\n"


def test_a_run_does_not_send_a_stored_password_in_clear_text():
    settings = BackupSettings(variables={"RESTIC_REPOSITORY": "rest:http://me:s3cret@backup.invalid/v1"})
    with pytest.raises(HaError, match=r"use https://.*`hactl volume backup set-restic v1 --env-file FILE`"):
        ResticRepository(programs=BackupPrograms.of(settings), volume="v1", markers=None).open()


def test_a_missing_program_is_named():
    with pytest.raises(HaError, match="no-restic is not installed"):
        BackupPrograms.of(BackupSettings(variables={})).run(["no-restic"])


@pytest.mark.parametrize(
    "script", ["kill -STOP $$", "exec >&- 2>&-; sleep 600", "while :; do echo 5 %; sleep 0.01; done"]
)
def test_a_program_without_progress_is_killed_even_if_it_keeps_talking(script, monkeypatch):
    monkeypatch.setattr("hactl.backup.programs._LOOK_S", 0.01)
    programs = BackupPrograms.of(BackupSettings(), progress=Progress(patience_s=0.05))
    with pytest.raises(Stalled, match="sh: it has made no progress"):
        programs.run(["sh", "-c", script], on_line=lambda line: programs.progress.note(line) or True)


def test_a_silent_program_that_reads_makes_progress(monkeypatch):
    monkeypatch.setattr("hactl.backup.programs._LOOK_S", 0.01)
    advances = []

    def advance(self, text=None):
        advances.append(text)
        if len(advances) == 3:
            raise HaError("enough")

    monkeypatch.setattr(Progress, "advance", advance)
    with pytest.raises(HaError, match="enough"):
        BackupPrograms.of(BackupSettings(), progress=Progress(patience_s=60)).run(["sha1sum", "/dev/zero"])


def test_a_stopped_run_ends_with_all_its_processes(tmp_path, monkeypatch):
    monkeypatch.setattr(progress, "RUN", tmp_path)
    record = RunRecord("v1", "restic")
    assert record.read() == BackupRun()
    with subprocess.Popen([sys.executable, "-c", JOB, tmp_path], stderr=subprocess.PIPE) as job:
        grandchild = pidfd_open(int(job.stderr.readline()))
        assert record.read().running
        job.terminate()
        assert job.wait(30) == 1 and select.select([grandchild], [], [], 30)[0]
    assert not record.read().running and "was stopped" in record.read().error


def test_a_run_outside_of_its_unit_is_refused(tmp_path, monkeypatch):
    (systemctl := tmp_path / "systemctl").write_text('#!/bin/sh\necho "$@" >"$0.asked"; echo 0\n')
    systemctl.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(SystemExit, match="use `hactl volume backup run v1 restic`"):
        backup_run.main("restic", "v1")
    assert (tmp_path / "systemctl.asked").read_text().endswith("MainPID hactl-backup@v1.service\n")


class Primary:
    """Answers the requests for snapshots."""

    def __init__(self) -> None:
        self.names, self.held, self.is_full = [OLD], set(), False

    def __call__(self, request, timeout_s):
        if request.name in self.held or (request.verb == "create" and self.is_full):
            raise RequestRefused("refused")
        if request.verb == "create":
            self.names = [*self.names, NEW][-request.keep :]
        if request.verb == "remove":
            self.names.remove(request.name)
        rows = (SnapshotRow(name=name, size_bytes=1, used_percent=1, mounted=False) for name in self.names)
        return SnapshotReply(name=NEW, snapshots=tuple(rows))


@pytest.fixture
def primary(tmp_path, monkeypatch):
    (tmp_path / "v1").mkdir()
    monkeypatch.setattr(source, "SRV", tmp_path)
    monkeypatch.setattr(source, "call", answers := Primary())
    return answers


def snapshots(classic_keep=None):
    return source.BackupSource(
        node="n1", volume="v1", classic_keep=classic_keep, describe=None, exports=None, lineage=None
    )


def test_a_later_run_removes_the_snapshot_of_an_interrupted_one_once_it_is_released(primary, tmp_path):
    assert snapshots().take(0) == (NEW, None)
    primary.held = {NEW}
    snapshots().remove_own()
    assert primary.names == [OLD, NEW]
    primary.held = set()
    snapshots().remove_own()
    assert (primary.names, os.listdir(tmp_path / "v1")) == ([OLD], [])


@pytest.mark.parametrize(("classic_keep", "left"), [(None, [OLD]), (3, [OLD, NEW]), (1, [NEW])])
def test_only_a_classic_snapshot_stays_after_a_success(primary, classic_keep, left):
    own = snapshots(classic_keep)
    own.keep(own.take(0).name)
    own.remove_own()
    assert primary.names == left


def test_without_a_new_snapshot_the_newest_one_is_copied_once_and_is_not_removed(primary):
    primary.is_full = True
    assert snapshots().take(0) == (OLD, "refused")
    snapshots().remove_own()
    assert primary.names == [OLD]
    with pytest.raises(RequestRefused):
        snapshots().take(made_unix_s(OLD))


def test_the_marker_of_release_0_4_0_is_read_and_keeps_its_form(tmp_path):
    subprocess.run(["touch", "--date=@0", tmp_path / ".hactl-restic"], check=True)
    markers = BackupMarkers(tmp_path, "restic")
    assert markers.last_success_unix_s() == 0
    markers.record_success(now := int(time.time()))
    status = (tmp_path / ".hactl-restic").stat()
    assert (status.st_mtime, status.st_blocks) == (now, 0)
