"""What `hactl volume backup` sends to hactld, and what it refuses before that."""

import subprocess
from dataclasses import replace
from types import SimpleNamespace

import pytest

from hactl.backup import configure as backup
from hactl.backup.requests import SetBackup
from hactl.backup.settings import BackupSettings
from hactl.protocol.codec import decode
from hactl.protocol.status import ClusterStatus
from tests.hactl.cli.examples import STATE, run

RELEASED_FILE = """\
RESTIC_REPOSITORY=sftp:backup@192.0.2.30:/backup/v1
RESTIC_PASSWORD_FILE=password
FORGET="--keep-daily 14 --keep-monthly 12"
TARGET_HOSTS="198.51.100.14"
"""


@pytest.fixture
def sent(tmp_path, monkeypatch):
    requests, state = [], decode(ClusterStatus, STATE)
    state = replace(state, volumes=(replace(state.volumes[0], snapshot_schedule=""),))

    def call(request):
        if not isinstance(request, SetBackup):
            return state
        requests.append(request)
        return SimpleNamespace(changed=True)

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(backup, "stored_settings", lambda name: {})
    monkeypatch.setattr(backup, "call", call)
    for name, text in (("password", "two s3cret words\n"), ("empty", "\n"), ("public", "ssh-ed25519 AAAA s3cret")):
        (tmp_path / name).write_text(text)
    for name, text in (("daily", "KEEP_DAILY=7"), ("keep", "KEEP=14"), ("lost", "RESTIC_PASSWORD_FILE=absent")):
        (tmp_path / name).write_text(text)
    (tmp_path / "link").symlink_to("/srv/v1/export")
    return requests


@pytest.mark.parametrize(("encoding", "newline"), [("utf-8", "\n"), ("utf-8-sig", "\r\n"), ("utf-16", "\r\n")])
def test_the_file_of_release_0_4_0_moves_into_the_cluster_with_its_password(sent, tmp_path, encoding, newline):
    (tmp_path / "v1").write_text(RELEASED_FILE, encoding=encoding, newline=newline)
    options = "--env-file", "v1", "--at", "2:05", "--every", "6h", "--no-probe"
    result = run("volume", "backup", "set-restic", "v1", *options)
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
        ("set-restic v1 stfp:b:/a --password-file password", "begin with one of sftp:"),
        ("set-restic v1 sftp:b/a --password-file password", "write the repository as"),
        ("set-restic v1 /srv/v1/export/backup --password-file password", "inside volume v1"),
        ("set-restic v1 local:/srv/v2/../v1 --password-file password", "inside volume v1"),
        ("set-restic v1 /proc/self/cwd/link/backup --password-file password", "inside volume v1"),
        ("set-restic v1 /a --password-file password --env-file daily", "KEEP_DAILY would have no effect"),
        ("set-restic v1 /a --password-file password --env-file keep", "KEEP counts only classic"),
        ("set-restic v1 /a --env-file lost", "RESTIC_PASSWORD_FILE names a file that cannot be read"),
        ("set-offsite v1 b --ssh-key absent", "does not exist"),
        ("set-offsite v1 b --every 36h", "whole number of days"),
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


@pytest.mark.parametrize("passphrase", ["", "s3cret"])
@pytest.mark.parametrize("form", ["-t ed25519", "-t ecdsa -m PEM", "-t ecdsa -m PKCS8"])
def test_only_an_ssh_key_without_a_passphrase_is_accepted(sent, form, passphrase):
    subprocess.run(["ssh-keygen", "-q", *form.split(), "-a", "1", "-N", passphrase, "-f", "key"], check=True)
    result = run("volume", "backup", "set-offsite", "v1", "b", "--ssh-key", "key", "--no-probe")
    assert ("has a passphrase" in result.output, len(sent)) == ((True, 0) if passphrase else (False, 1))
