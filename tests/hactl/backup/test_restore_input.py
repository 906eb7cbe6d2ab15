"""A description comes from outside, and the options of a restore from an administrator."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest
from click.testing import CliRunner

from fencing.label import VolumeSettings
from fs.rules.syntax import table_of
from hactl.backup.description import FileSurvey, SavedSettings, VolumeDescription
from hactl.backup.restore import checks
from hactl.backup.restore.paths import volume_path
from hactl.cli.main import main
from hactl.errors import HaError
from hactl.volume.settings import with_settings

EXPORTS = "/ -dir=/,fsid=0 192.0.2.0/24(rw)\n/home -dir=/people,quota=1G *.example.com(rw)"
SAVED = SavedSettings(fstype="ext4", address="192.0.2.50/24", exports=EXPORTS, snapshot_schedule="daily=3", threads=9)
NEW = VolumeSettings(cluster_name="new", volume="v1", fstype="ext4", thin=True, snapshot_schedule="hourly=24")
INODE = {"mode": 0o100644, "uid": 0, "gid": 0, "mtime_ns": 0, "extended": {}}


def described(**changes):
    plain = json.loads(VolumeDescription(settings=SAVED, files=FileSurvey()).encode())
    for name, value in changes.items():
        next(part for part in (plain["settings"], plain["files"], plain) if name in part)[name] = value
    return json.dumps(plain).encode()


def quota(**limit):
    return [{"kind": "user", "space_grace_s": 1, "inode_grace_s": 1, "limits": [limit]}]


@pytest.mark.parametrize(
    "data",
    [
        *(b"", b"[]", b"\xff", b"[" * 100_000, b'{"format": 1}'),
        described(format=2),
        described(fstype="btrfs"),
        described(address="192.0.2.50/24; reboot"),
        described(exports="/../etc *(rw)"),
        described(exports="/home *(rw,no_such_option)"),
        described(exports="/.snapshots *(ro)"),
        described(mount_options=["nobarrier"]),
        described(nfs_versions=["2"]),
        described(threads=0),
        described(threads="8"),
        described(weight=1001),
        described(lease_s=0),
        described(grace_s=1),
        described(protect_days=-1),
        described(snapshot_schedule="sometimes=1"),
        described(quotas=quota(owner=2**32)),
        described(quotas=quota(owner=1, hard_kib=2**64)),
        described(attributes={"export": {"flags": 0x80000}}),
        described(sparse=["../etc/shadow"]),
        described(too_long=["/etc"]),
        described(link_targets={"export/link": "a\0b"}),
        described(link_targets={"export/link": "\ud800"}),
        described(hollow=[{"paths": ["export/../../file"], "inode": INODE}]),
        described(hollow=[{"paths": [], "inode": INODE}]),
        described(hollow=[{"paths": ["file"], "inode": INODE | {"extended": {"user.a": "xyz"}}}]),
    ],
    ids=lambda data: "",
)
def test_an_invalid_description_is_refused_with_a_way_out(data):
    assert checks.decoded(described()).settings == SAVED
    with pytest.raises(checks.InvalidDescription, match="--without-description"):
        checks.decoded(data)


def test_the_volume_has_no_exports_until_the_last_steps():
    steps = checks.setting_steps(SAVED, replace(NEW, clients=("192.0.2.0/24",)), accept_risk=False)
    closed = with_settings(replace(NEW, clients=("192.0.2.0/24",)), steps.closing)
    assert (closed.clients, closed.exports) == ((), ())
    done = with_settings(with_settings(closed, steps.exports), steps.snapshots)
    assert table_of(done.clients, done.exports).exports == checks.exports_of(SAVED).exports
    assert (done.mount_options, done.threads, done.snapshot_schedule) == (("prjquota",), 9, "daily=3")


def test_another_file_system_gets_the_same_quotas_and_its_risk_needs_consent():
    on_xfs = replace(SAVED, fstype="xfs", mount_options=("uquota", "pquota", "inode32"))
    steps = checks.setting_steps(on_xfs, NEW, accept_risk=False)
    assert (steps.closing.mount_options, steps.dropped_options) == (("usrquota", "prjquota"), ("inode32",))
    with pytest.raises(HaError, match="--accept-risk"):
        checks.setting_steps(SAVED, replace(NEW, fstype="xfs"), accept_risk=False)


@pytest.mark.parametrize(
    ("typed", "path"),
    [("/", "export"), ("//home/./alice/", "export/people/alice"), ("/a b", "export/a b"), ("/srv/v1/db", "db")],
)
def test_a_path_is_named_as_the_exports_or_the_primary_show_it(typed, path):
    assert volume_path(typed, "v1", checks.exports_of(SAVED)) == path


@pytest.mark.parametrize("typed", ["", "home", "/home/../..", "/srv/v1", "/srv/v1/.hactl-restoring"])
def test_any_other_path_is_refused(typed):
    with pytest.raises(HaError) as refusal:
        volume_path(typed, "v1", checks.exports_of(SAVED))
    assert refusal.value.code == 2


@pytest.mark.parametrize(
    "words",
    [
        "restore v1 --to /home",
        "restore v1 --cancel --path /home",
        "restore v1 --repository /backup --host backup",
        "restore v1 restic --host backup",
        "list v1 --repository /backup",
        "list ../v1 --host backup",
        "list v1 --from V*",
    ],
)
def test_options_that_do_not_fit_together_are_refused_before_anything_is_asked(words):
    result = CliRunner().invoke(main, ["volume", "backup", *words.split()])
    assert result.exit_code == 2 and result.output.startswith("hactl: ")
