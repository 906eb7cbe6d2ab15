"""A failed backup in a whole simulated cluster, with the shipped schedule, status and notifications."""

import pytest

from hactl.backup import progress, steps
from hactl.backup.outcomes import OutcomeStore
from hactl.backup.progress import BackupMarkers
from hactl.backup.requests import GetBackupSettings, SetBackup
from hactl.backup.settings import BackupSettings
from hactl.protocol.placement import MoveVolume

from .test_notifications import cluster, problems

__all__ = ["cluster"]
SETTINGS = BackupSettings(variables={"RESTIC_REPOSITORY": "/backup", "RESTIC_PASSWORD": "s3cret"})


@pytest.mark.sim
def test_a_failure_is_not_resolved_by_a_move_or_by_a_primary_that_cannot_read_it(cluster, tmp_path, monkeypatch):
    markers, other = BackupMarkers(tmp_path, "restic"), cluster.others[0]

    def store_of(volume, uuid, kind, epoch):
        return OutcomeStore(markers, tmp_path / f"spare{epoch}", epoch)

    def states():
        return {
            each["state"] for notice in cluster.mail for each in notice["problems"] if each["code"] == "backup-failed"
        }

    monkeypatch.setattr(progress, "RUN", tmp_path)
    monkeypatch.setattr(OutcomeStore, "of", store_of)
    monkeypatch.setattr(steps, "due_step", lambda *_: None)  # The simulation has no systemd.
    cluster.call(other, SetBackup(volume="v1", kind="restic", private=SETTINGS.encode()))
    stored = BackupSettings.decode(cluster.call(other, GetBackupSettings(volume="v1"))["restic"])
    store_of("", "", "", 0).change(stored, lambda before: steps.failed(before, steps.Step.COPY, "no route", 0))
    cluster.run(35_000)
    assert states() == {"new"}

    (file := tmp_path / ".hactl-restic-steps").rename(tmp_path / "aside")
    file.mkdir()
    cluster.call(other, MoveVolume(volume="v1", node=other.name))
    cluster.run(50_000)
    assert "backup-unknown" in problems(cluster.primary) and "backup-failed" not in problems(cluster.primary)
    assert "resolved" not in states()

    file.rmdir()
    (tmp_path / "aside").rename(file)
    cluster.until(lambda: "backup-failed" in problems(cluster.primary))
