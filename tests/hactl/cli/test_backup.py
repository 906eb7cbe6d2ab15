"""What `hactl volume backup` sends to hactld, and what it refuses before that."""

from types import SimpleNamespace

import pytest

from hactl.backup import configure as backup
from hactl.backup.settings import BackupSettings
from tests.hactl.cli.examples import run

RELEASED_FILE = """\
RESTIC_REPOSITORY=sftp:backup@192.0.2.30:/backup/v1
RESTIC_PASSWORD_FILE=password
FORGET="--keep-daily 14 --keep-monthly 12"
TARGET_HOSTS="198.51.100.14"
"""


@pytest.fixture
def sent(tmp_path, monkeypatch):
    requests = []
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(backup, "volume_status", lambda name: SimpleNamespace(snapshot_schedule=""))
    monkeypatch.setattr(backup, "call", lambda request: requests.append(request) or SimpleNamespace(changed=True))
    for name, text in (("password", "two s3cret words\n"), ("empty", "\n"), ("public", "ssh-ed25519 AAAA s3cret")):
        (tmp_path / name).write_text(text)
    return requests


@pytest.mark.parametrize(("encoding", "newline"), [("utf-8", "\n"), ("utf-8-sig", "\r\n"), ("utf-16", "\r\n")])
def test_the_file_of_release_0_4_0_moves_into_the_cluster_with_its_password(sent, tmp_path, encoding, newline):
    (tmp_path / "v1").write_text(RELEASED_FILE, encoding=encoding, newline=newline)
    result = run("volume", "backup", "set-restic", "v1", "--env-file", "v1", "--at", "2:05", "--every", "6h")
    variables = {
        "RESTIC_REPOSITORY": "sftp:backup@192.0.2.30:/backup/v1",
        "RESTIC_PASSWORD": "two s3cret words",
        "FORGET": "--keep-daily 14 --keep-monthly 12",
    }
    assert BackupSettings.decode(sent[0].private) == BackupSettings(variables=variables, at_s=7500, every_s=21_600)
    assert "s3cret" not in result.output + repr(sent) and sent[0].history_text() == "set-backup v1 kind=restic"


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("set-restic v1 /a", "no password"),
        ("set-restic v1 /a --password-file empty", "no password"),
        ("set-restic v1 --password-file password", "no repository"),
        ("set-restic v1 relative --password-file password", "absolute path"),
        ("set-restic v1 rest:https://me:s3cret@b/ --password-file password", "other users can see"),
        ("set-restic v1 /a --password-file password --forget 14", "restic forget"),
        ("set-restic v1 /a --env-file password", "line 1 is not NAME=value"),
        ("set-offsite v1 b --ssh-key public", "not a private SSH key"),
        ("set-offsite v1 b --known-hosts public", "no line of known_hosts"),
        ("set-offsite v1 b --at 24:00", "not a time"),
        ("set-offsite v1 b --every 7h", "divide a day"),
        ("set-offsite v1 b --every 0", "divide a day"),
        ("set-offsite v1 b:/copies", "is not a host"),
        ("set-offsite v1 b --directory /", "absolute path"),
        ("set-offsite v1 b --directory ~/a", "absolute path"),
        ("set-offsite v1 b --directory /a --target-volume v2", "only one"),
        ("set-offsite v1 b --target-volume ../etc", "not the name of a volume"),
    ],
)
def test_wrong_settings_are_refused_before_anything_is_sent(sent, line, error):
    result = run("volume", "backup", *line.split())
    assert (result.exit_code, error in result.output, "s3cret" in result.output, sent) == (2, True, False, [])
