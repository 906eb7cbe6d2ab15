"""Second sites on this machine, which a real rsync reaches through the sshd of `tests/backup_tools.py`."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import chdir, contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from fs.mount.snapshots import name_at
from fs.shared import _libc
from hactl.backup.destination import Copied, DestinationFull, SourceSnapshot
from hactl.backup.offsite import second_site, shell
from hactl.backup.offsite.copies import SiteCopy
from hactl.backup.offsite.reader import open_copies
from hactl.backup.programs import BackupPrograms
from hactl.backup.settings import DAY_S
from tests.backup_tools import Sshd

KINDS = ("directory", "volume")
KEPT = 3
CLONE_NEWNS = 0x20000
HACTL = """\
import json, pathlib, shutil, subprocess, sys, time
verb, volume, *words = sys.argv[3:]
top = pathlib.Path.cwd().parent
rows = json.loads((top / "rows").read_text()) if (top / "rows").exists() else []
if verb in ("hold", "release") and (top / "refuses-holds").exists():
    sys.exit(1)
gone = [row for row in rows if verb == "remove" and row["name"] == words[0]]
if verb == "create":
    gone = [row for row in rows[: max(0, len(rows) + 1 - int(words[1]))] if not row["holds"]]
    name = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(time.time_ns() // 10**6 % 10**9))
    if not (top / "keeps-no-files").exists():
        subprocess.run(["cp", "-a", ".", f"../{name}"], check=True)
    rows.append({"name": name, "size_bytes": 1, "used_percent": 1, "mounted": False, "holds": []})
elif verb in ("hold", "release"):
    [row] = (row for row in rows if row["name"] == words[0])
    row["holds"] = sorted({*row["holds"], words[2]} if verb == "hold" else {*row["holds"]} - {words[2]})
elif verb == "mount":
    (top / f"{volume}.snapshot").symlink_to(words[0])
elif verb == "unmount":
    (top / f"{volume}.snapshot").unlink()
rows = [row for row in rows if row not in gone]
(top / "new").write_text(json.dumps(rows))
(top / "new").rename(top / "rows")
for row in gone:
    shutil.rmtree(top / row["name"], ignore_errors=True)
print(json.dumps(rows))
"""
"""Stands in for `hactl volume snapshot` at the second site. tests/lab/test_second_site.py uses the real one."""


class Site:
    """Copies the tree `files`. Each run is a day after the one before, so no file has changed just before it."""

    def __init__(self, kind: str, top: Path, sshd: Sshd, monkeypatch) -> None:
        self.kind, self.top, self.files = kind, top, top / "v1.snapshot"
        self.home = top / ("the site's $copies" if kind == "directory" else "site/v1")
        self.now_s, self.lineage = time.time(), "first"
        for directory in (self.files, self.home):
            directory.mkdir(parents=True, exist_ok=True)
        self.accept()
        (sshd.home / "hactl").write_text(f"#!{sys.executable} -S\n{HACTL}")
        (sshd.home / "hactl").chmod(0o755)
        monkeypatch.setattr(shell, "REMOTE_SRV", top / "site")
        place = {"TARGET_DIRECTORY": str(self.home)} if kind == "directory" else {}
        self.settings = sshd.settings(TARGET_HOSTS=f"127.0.0.1:1 {sshd.host}", TARGET_KEEP=str(KEPT), **place)
        self.programs = BackupPrograms.of(self.settings)

    def accept(self) -> None:
        (self.home / ".hactl-accepts-v1").touch()

    def run_every(self, every_s: int) -> None:
        self.programs = BackupPrograms.of(replace(self.settings, every_s=every_s))

    def snapshot(self, later_s: float = DAY_S) -> SourceSnapshot:
        self.now_s += later_s
        stored = {"description": b"described", "exports": b"/ *(ro)\n"}
        return SourceSnapshot(name=name_at(self.now_s), files=self.files, lineage=self.lineage, **stored)

    def opened(self):
        (destination := second_site(self.programs, "v1")).open()
        return destination

    def run(self, later_s: float = DAY_S) -> Copied:
        destination, snapshot = self.opened(), self.snapshot(later_s)
        while True:
            try:
                copied = destination.copy(snapshot)
                return replace(copied, warning=copied.warning + destination.prune())
            except DestinationFull:
                if not destination.make_room():
                    raise

    def copies(self) -> list[SiteCopy]:
        return open_copies(self.programs, "v1").copies()

    def path(self, copy: SiteCopy) -> Path:
        return self.home / copy.directory if self.kind == "directory" else self.home.with_name(copy.name)

    def holds(self) -> dict[str, list[str]]:
        rows = json.loads(self.home.with_name("rows").read_text())
        return {row["name"]: row["holds"] for row in rows if row["holds"]}

    def newest(self) -> Path:
        if self.kind == "volume":
            return self.path(self.copies()[-1])
        return next(link.resolve() for name in ("latest-incomplete", "latest") if (link := self.home / name).exists())

    def previous(self) -> Path:
        """Returns the files on which the next run builds."""
        return self.home if self.kind == "volume" else self.newest()


@pytest.fixture(scope="module")
def own_mounts() -> Iterator[None]:
    """A lab that starts meanwhile would inherit the mounts of the host, and keep a `Disk` mounted. It must come before
    the fixture `sshd`."""
    with open("/proc/thread-self/ns/mnt") as host, chdir("."):
        _libc.unshare(CLONE_NEWNS)
        subprocess.run(["mount", "--make-rprivate", "/"], check=True)
        yield
        _libc.setns(host.fileno(), CLONE_NEWNS)


class Disk:
    """An ext4 file system on a loop device."""

    def __init__(self, image: Path, device: str, path: Path) -> None:
        self.image, self.device, self.path = image, device, path

    def mount(self) -> None:
        subprocess.run(["mount", "-o", "noatime,errors=continue", self.device, self.path], check=True)

    @contextmanager
    def unmounted(self) -> Iterator[None]:
        """This also empties its cache."""
        subprocess.run(["umount", self.path], check=True)
        try:
            os.close(os.open(self.device, os.O_RDONLY | os.O_EXCL))  # It fails while anything still has it mounted.
            yield
        finally:
            self.mount()

    def debugfs(self, request: str) -> str:
        with self.unmounted():
            return subprocess.check_output(["debugfs", "-w", "-R", request, self.device], text=True)

    def read_bytes(self) -> int:
        return int(Path("/sys/block", Path(self.device).name, "stat").read_text().split()[2]) * 512


@contextmanager
def disk_at(path: Path, size_mb: int, *options: str) -> Iterator[Disk]:
    with open(image := path.with_name(f"{path.name}.image"), "wb") as file:
        file.truncate(size_mb << 20)
    subprocess.run(["mkfs.ext4", "-q", "-b", "4096", "-m", "0", "-Elazy_itable_init=0", *options, image], check=True)
    disk = Disk(image, subprocess.check_output(["losetup", "--find", "--show", image], text=True).strip(), path)
    try:
        disk.mount()
        yield disk
    finally:
        subprocess.run(["umount", "--lazy", path], check=False)
        subprocess.run(["losetup", "--detach", disk.device], check=True)
        image.unlink()
