"""Backups by real restic and rsync are restored into a file system on a loop device. Quotas need the lab."""

from __future__ import annotations

import os
import subprocess
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from itertools import count
from random import Random

import pytest

from fs.model import RESTORING
from fs.rules.table import ExportTable
from hactl.backup import description, metadata
from hactl.backup.description import SavedSettings, description_of
from hactl.backup.programs import BackupPrograms
from hactl.backup.restore import checks, contents, staging
from hactl.backup.restore.choice import chosen
from hactl.backup.restore.contents import RestoreState, replace_contents
from hactl.backup.restore.paths import PathRestore
from hactl.backup.restore.sources import ResticStore, SiteStore
from hactl.backup.restore.staging import StagingArea
from hactl.backup.settings import BackupSettings
from hactl.errors import HaError, RequestRefused
from tests.backup_tools import make_repository, restic_directory
from tests.lab.random_tree import RandomTree, describe, entries
from tests.second_site import KINDS, Site, disk_at

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="loop devices and owners need root")
SETTINGS = SavedSettings(fstype="ext4", address="192.0.2.50/24")
ODD_FILES = r"""set -e
mkdir -p service/.snapshots export/alice/.snapshots 'export/[a]*'; echo data >service/.snapshots/file; cd export
chown 1500:2500 .; chmod 2750 .; setfacl -m user:1600:rwx -m default:group:2600:r-x .; echo odd >'[a]*/\?'
cd alice; echo mine >.snapshots/file; echo first >report; ln -s "$(printf 'caf\351')" latin; mkfifo pipe
head -c 1M /dev/urandom >image; truncate -s 70M image; ln image '../[a]*/image'; setfacl -m user:1600:r image
head -c 8k /dev/urandom >small; truncate -s 3M small; head -c 1M /dev/zero >zeros
chown -hR 1500:2500 .; chmod 4750 small
mkdir locked; echo kept >locked/contract; echo line >log; chattr -R +i locked; chattr +a log; chattr +dAD .
chattr +i ../../service
"""


class Backups:
    """`files` is the volume that is backed up, and `new` the one that is restored. The latter cannot hold the zeros of
    the largest sparse file."""

    def __init__(self, kind, top, request, stack):
        monkeypatch, self.kind = request.getfixturevalue("monkeypatch"), kind
        self.files, self.new = top / "v1.snapshot", top / "new"
        for path in (self.files, self.new):
            path.mkdir()
            stack.enter_context(disk_at(path, 64))
        if kind in KINDS:
            self.site = Site(kind, top, request.getfixturevalue("sshd"), monkeypatch)
            return
        monkeypatch.setenv("PATH", str(restic_directory(kind)), prepend=os.pathsep)
        monkeypatch.setenv("RESTIC_CACHE_DIR", str(top / "cache"))
        make_repository(top / "repository", "secret")
        variables = {"RESTIC_REPOSITORY": str(top / "repository"), "RESTIC_PASSWORD": "secret"}
        self.programs = BackupPrograms.of(BackupSettings(variables=variables))

    def save(self, *options, described=True):
        """restic sees the files where a run has them."""
        data = description_of(SETTINGS, self.files, self.files).encode()
        if self.kind in KINDS:
            self.site.opened().copy(replace(self.site.snapshot(), description=data))
            return
        script = 'mount -t tmpfs none /srv; mkdir /srv/v1.snapshot; mount --bind "$0" /srv/v1.snapshot'
        script += '; cat >/srv/v1.description; restic backup -q --host v1 "$@" || [ $? = 3 ]'
        paths = ["/srv/v1.snapshot", *["/srv/v1.description"] * described]
        self.programs.run(["unshare", "--mount", "sh", "-ec", script, str(self.files), *options, *paths], given=data)

    @contextmanager
    def opened(self, wanted=None):
        store = SiteStore(self.site.programs, "v1") if self.kind in KINDS else ResticStore(self.programs, "v1")
        with chosen([store], wanted) as backup, metadata.opened(str(self.new)) as root:
            yield StagingArea(root=root, fstype="ext4", programs=store.programs), backup

    def restore(self):
        with self.opened() as (area, backup):
            state = RestoreState.read(area.root) or RestoreState(before=SETTINGS)
            replace_contents(area, backup, state, ExportTable(()))
            RestoreState.remove(area.root)

    def restore_path(self, source, target=None, *, may_replace=True):
        with self.opened() as (area, backup):
            restore = PathRestore(area=area, chosen=backup, source=source, target=target or source)
            restore.prepare()
            restore.run(may_replace=may_replace)


@pytest.fixture
def backups(request, tmp_path, tools):
    with ExitStack() as stack:
        yield Backups(getattr(request, "param", "0.18"), tmp_path, request, stack)


def kinds(*names):
    return pytest.mark.parametrize("backups", names, indirect=True)


def shell(directory, script):
    subprocess.run(["sh", "-ec", script], cwd=directory, check=True)


def everything(root):
    def flags(path):
        with metadata.opened(os.fsdecode(path)) as file:
            return metadata.FileAttributes.of(file)

    found = {path[len(bytes(root)) :]: flags(path) for path in entries(root) if metadata.has_attributes(os.lstat(path))}
    return found | describe(root)


def blocks(root):
    return [(root / "export/alice" / name).stat().st_blocks for name in ("image", "small", "zeros")]


@kinds("0.14", "0.18", "volume")
def test_a_whole_volume_comes_back_exactly_and_replaces_locked_files(backups):
    RandomTree(backups.files, Random(1))(25)
    shell(backups.files, "find export -size +1M -type f -delete\n" + ODD_FILES)
    os.sync()
    backups.save()
    shell(backups.new, "mkdir -p export/old; touch export/old/file .hactl-restic; chattr -R +i export")
    backups.restore()
    os.sync()
    assert everything(backups.new) == everything(backups.files)
    assert blocks(backups.new) == blocks(backups.files)
    assert sorted(os.listdir(backups.new)) == [".hactl-restic", "export", "lost+found", "service"]


@kinds("0.14")
def test_a_backup_without_a_description_gets_its_holes_back(backups):
    shell(backups.files, "mkdir export; cd export; chmod 750 .; echo data >image; truncate -s 9M image")
    backups.save(described=False)
    backups.restore()
    assert everything(backups.new) == everything(backups.files)
    assert (backups.new / "export/image").stat().st_blocks == 8


@kinds("directory")
def test_a_copy_of_release_0_5_is_restored_with_its_exports(backups):
    copy, line = backups.site.home / "20260101T033000Z", "/ -dir=/,fsid=0 192.0.2.0/24(rw)"
    shell(backups.site.home, f"mkdir -p {copy.name}/export; ln -s {copy.name} latest; echo old >latest/export/file")
    (copy / ".hactl-exports").write_text(f"# volume v1 at 192.0.2.50/24\n{line}\n")
    with backups.opened() as (_, backup):
        [export] = checks.exports_of(checks.with_exports_file(SETTINGS, backup.exports_file)).exports
    assert (backup.description, export.path, export.access[0].client) == (None, "/", "192.0.2.0/24")
    backups.restore()
    assert describe(backups.new / "export") == describe(copy / "export")
    assert sorted(os.listdir(backups.new)) == ["export", "lost+found"]


@kinds("0.14", "0.18", "directory")
def test_a_path_comes_back_alone_with_the_directories_that_lead_to_it(backups):
    shell(backups.files, ODD_FILES)
    backups.save()
    backups.restore_path("export/[a]*/\\?")
    found, saved = describe(backups.new), describe(backups.files)
    assert found.keys() == {b"lost+found", b"export", b"export/[a]*", b"export/[a]*/\\?"}
    assert all(found[name] == saved[name] for name in found.keys() - {b"lost+found"})
    backups.restore_path("export/alice", "export/copy")
    shell(backups.files, "rm export/*/image")
    assert (backups.new / "export/copy/image").stat().st_blocks < 3000
    shell(backups.new, "rm export/copy/image")
    assert everything(backups.new / "export/copy") == everything(backups.files / "export/alice")
    backups.restore_path("export/alice/small", "export/small")
    assert (backups.new / "export/small").stat().st_blocks == 16
    with pytest.raises(RequestRefused, match="does not have /export/absent/file"):
        backups.restore_path("export/absent/file")
    assert sorted(os.listdir(backups.new)) == ["export", "lost+found"]


def test_a_path_replaces_only_what_was_agreed_and_follows_no_link(backups, tmp_path):
    shell(backups.files, "mkdir -p export/a/sub; cd export/a; chmod 700 .; echo saved | tee file clash sub/file")
    backups.save()
    (outside := tmp_path / "outside").mkdir()
    shell(backups.new, f"mkdir -p export/a/clash; cd export/a; touch newer clash/kept file; ln -s {outside} sub")
    before = describe(backups.new)
    with pytest.raises(RequestRefused, match="created meanwhile"):
        backups.restore_path("export/a", may_replace=False)
    with pytest.raises(RequestRefused, match="symbolic link is on the way"):
        backups.restore_path("export/a/sub/file")
    with pytest.raises(RequestRefused, match="no directory /export/b"):
        backups.restore_path("export/a", "export/b/a")
    assert describe(backups.new) == before
    place = backups.new / "export/a"
    with (place / "file").open("a") as old_client, pytest.raises(HaError, match="/export/a/clash is one of them"):
        try:
            backups.restore_path("export/a")
        finally:
            old_client.write("late")
    assert (place / "file").read_text() == (place / "sub/file").read_text() == "saved\n"
    assert (place / "newer").exists() and (place / "clash/kept").exists() and not os.listdir(outside)
    assert place.stat().st_mode & 0o777 == 0o700


def test_a_restore_that_is_cut_at_any_step_keeps_the_old_or_the_new_files_and_can_be_repeated(backups, monkeypatch):
    shell(backups.files, "mkdir export service; echo new | tee export/file service/file; chattr +i export/file service")
    backups.save()
    steps = [(os, "rename"), (contents, "write_atomic"), (contents, "lock"), (staging, "syncfs")]
    for cut in count():
        shell(backups.new, "chattr -R -i .; rm -rf export service; mkdir export; echo old >export/file")
        calls = count()

        def cutting(function, cut=cut, calls=calls):
            def call(*arguments, **named):
                if next(calls) == cut:
                    raise KeyboardInterrupt
                return function(*arguments, **named)

            return call

        with monkeypatch.context() as patch:
            for module, name in steps:
                patch.setattr(module, name, cutting(getattr(module, name)))
            try:
                backups.restore()
                break
            except KeyboardInterrupt:
                pass
        with metadata.opened(str(backups.new)) as root:
            state = RestoreState.read(root)
        if state is None or state.has_old_files:
            assert (backups.new / "export/file").read_text() == "old\n"
        backups.restore()
        assert everything(backups.new) == everything(backups.files)
    assert cut > 8


def test_a_damaged_backup_leaves_the_present_files(backups, tmp_path):
    (backups.files / "export").mkdir()
    (backups.files / "export/file").write_bytes(Random(1).randbytes(300_000))
    backups.save()
    with max((tmp_path / "repository/data").glob("*/*"), key=os.path.getsize).open("r+b") as pack:
        pack.seek(150_000)
        pack.write(b"damage")
    shell(backups.new, "mkdir export; echo old >export/file")
    with pytest.raises(HaError, match="restic failed"):
        backups.restore()
    assert (backups.new / "export/file").read_text() == "old\n"


def test_the_default_is_the_last_complete_backup_that_has_files(backups, capsys):
    shell(backups.files, "mkdir export; echo first >export/file")
    backups.save()
    shell(backups.files, "rm export/file")
    backups.save()
    backups.save("--host=v1.incomplete", "--tag=hactl-lacks=export/a%0Ab", "--tag=hactl-lacks-count=3")
    backups.save("--host=v2")
    backups.restore()
    assert (backups.new / "export/file").read_text() == "first\n"
    warnings = capsys.readouterr().err
    [_, empty, incomplete] = ResticStore(backups.programs, "v1").backups()
    assert f"{empty.id} is skipped" in warnings and f"{incomplete.id} is incomplete" in warnings
    with backups.opened(incomplete.id) as (_, backup):
        assert backup.lacks() == ["the backup lacks /export/a\nb", "the backup lacks 2 more paths"]
        assert backup.lacks("service") == ["the backup lacks 2 more paths"]


@kinds("0.14", "directory")
def test_a_path_beyond_the_limit_of_the_kernel_does_not_prevent_the_restore(backups):
    shell(backups.files, "mkdir export; echo data >export/file; mkdir -p export/$(printf 'directory/%.0s' $(seq 420))")
    backups.save()
    store = SiteStore(backups.site.programs, "v1") if backups.kind in KINDS else ResticStore(backups.programs, "v1")
    with backups.opened(store.backups()[0].id) as (area, backup):
        assert backup.lacks()[0].startswith("the backup lacks /export/directory/")
        replace_contents(area, backup, RestoreState(before=SETTINGS), ExportTable(()))
    assert (backups.new / "export/file").read_text() == "data\n"


def test_a_volume_whose_restore_is_unfinished_gets_no_backup(tmp_path):
    (tmp_path / RESTORING).touch()
    with pytest.raises(HaError, match="restore of volume v1 is unfinished"):
        description.describe("v1", tmp_path)
