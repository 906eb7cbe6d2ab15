"""The volumes and the destinations. They are read with plain restic and as directories, without the product's code."""

from __future__ import annotations

import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from random import Random
from typing import NamedTuple

from tests.backup_tools import make_repository, sealed
from tests.lab.random_tree import RandomTree, describe
from tests.second_site import HACTL

from .run import SICK

PASSWORD = "it's $ecret"
FIRST_DAY = datetime(2041, 1, 21, tzinfo=UTC)
"""It is in the future, so that the real change times of the files precede every snapshot."""
DAY_S, STALE_S = 86_400, 1800
DEEP = "deep"
_FILE_BYTES = 700_000
"""restic merges smaller packs."""


class Copy(NamedTuple):
    name: str
    night: int
    complete: bool


def sh(*argv: object, **options: object) -> bytes:
    done = subprocess.run(list(map(str, argv)), capture_output=True, **options)
    assert done.returncode == 0, f"{argv} has failed: {done.stderr.decode(errors='replace')[-1500:]}"
    return done.stdout


def mount_disk(path: Path, image: Path) -> None:
    """The loop device ends with the mount namespace."""
    path.mkdir(parents=True)
    sh("mkfs.ext4", "-q", "-b", "4096", "-m", "0", image, "256M")
    sh("mount", "-o", "loop,noatime", image, path)


def contents(root: Path) -> dict[str, object]:
    """Leaves out the directory whose paths may be too long."""
    found = {part: describe(root / part) for part in ("data", "fixed")}
    return {f"{part}/{os.fsdecode(path)}": facts for part in found for path, facts in found[part].items()}


def fill(disk: Path, is_full: bool) -> None:
    """A file takes all free space, or gives it back."""
    if not is_full:
        (disk / "filler").unlink(missing_ok=True)
    elif not (disk / "filler").exists():
        os.sync()
        with open(disk / "filler", "wb", buffering=0) as filler:
            for step in (1 << 20, 4096):
                with suppress(OSError):
                    while True:
                        os.posix_fallocate(filler.fileno(), os.fstat(filler.fileno()).st_size, step)


class Volume:
    def __init__(self, name: str, top: Path, random: Random) -> None:
        self.root, self._random = Path("/srv", name), random
        mount_disk(self.root, top / f"{name}.image")
        (self.root / "fixed").mkdir()
        for file in ("fixed/stone", SICK):
            (self.root / file).write_bytes(random.randbytes(_FILE_BYTES))
        self._change = RandomTree(self.root / "data", random)

    def work_for_a_day(self, *, has_long_path: bool) -> None:
        """One file is new each day, so that every backup needs space, and frees some when it expires."""
        self._change(5)
        (self.root / "fixed/daily").write_bytes(self._random.randbytes(_FILE_BYTES))
        if not has_long_path:
            sh("rm", "-rf", self.root / DEEP)
        elif not (self.root / DEEP).exists():
            sh("mkdir", "-p", "/".join([DEEP, *["d" * 250] * 17]), cwd=self.root)


class Repository:
    """Both volumes use it. It also has a backup of another host, whose only pack has the file `fixed/stone` of v1."""

    def __init__(self, top: Path, stone: Path) -> None:
        self.disk, self.path, self._restored = top / "backup", top / "backup/restic", top / "restored"
        mount_disk(self.disk, top / "backup.image")
        self._key, self._locks_seen_s = make_repository(self.path, PASSWORD), {}
        self.restic("backup", "--host", "other", "--time", "2020-01-01 00:00:00", stone)
        self._pack = max(self.packs(), key=os.path.getsize)
        self.is_damaged = False

    def restic(self, *words: object) -> bytes:
        variables = os.environ | {"RESTIC_PASSWORD": PASSWORD, "TZ": "UTC"}
        return sh("restic", "--repo", self.path, "--no-cache", *words, env=variables)

    def packs(self) -> set[Path]:
        return {path for path in self.path.glob("data/*/*") if len(path.name) == 64}

    def snapshots(self) -> list[dict]:
        return sorted(json.loads(self.restic("snapshots", "--json", "--no-lock")), key=_time)

    def copies(self, volume: str) -> list[Copy]:
        rows = [row for row in self.snapshots() if row["hostname"] in (volume, f"{volume}.incomplete")]
        return [Copy(row["id"], (_time(row) - FIRST_DAY).days, row["hostname"] == volume) for row in rows]

    @contextmanager
    def opened(self, volume: str, copy: Copy) -> Iterator[Path]:
        self.restic("restore", "--no-lock", copy.name, "--target", self._restored, "--exclude", f"/srv/*/{DEEP}")
        yield self._restored / f"srv/{volume}.snapshot"
        shutil.rmtree(self._restored)

    def damage(self) -> None:
        """Only a check that reads this pack can notice."""
        content = bytearray(self._pack.read_bytes())
        content[1000] ^= 1
        with self._pack.open("r+b") as pack:
            pack.write(content)
        self.is_damaged = True

    def is_read_by(self, check: list[str]) -> bool:
        """Returns whether this command line of `restic check` reads the damaged pack."""
        part = re.search(r"--read-data-subset=(\d+)/(\d+)", " ".join(check))
        return int(self._pack.name[:2], 16) % int(part[2]) == int(part[1]) - 1 if part else "--read-data" in check

    def repair(self) -> None:
        """These are the steps of the runbook. The next backup of v1 stores the lost data again."""
        self._pack.unlink()
        self.restic("unlock")
        self.restic("rebuild-index")
        self.is_damaged = False

    def age_locks(self, now_s: float) -> None:
        """restic judges the age of a lock by the real clock, so one that is old on the virtual clock gets backdated."""
        for path in [path for path in (self.path / "locks").iterdir() if len(path.name) == 64]:
            if now_s - self._locks_seen_s.setdefault(path.name, now_s) >= STALE_S:
                lock = json.loads(self.restic("cat", "lock", path.name, "--no-lock"))
                content = sealed(self._key, lock | {"time": (datetime.now(UTC) - timedelta(hours=1)).isoformat()})
                path.unlink()
                (aged := path.with_name(hashlib.sha256(content).hexdigest())).write_bytes(content)
                self._locks_seen_s[aged.name] = float("inf")


def _time(row: dict) -> datetime:
    return datetime.fromisoformat(row["time"])


class DirectorySite:
    def __init__(self, top: Path) -> None:
        self.disk, self.path = top / "site", top / "site/v1"
        mount_disk(self.disk, top / "site.image")
        self.path.mkdir()
        (self.path / ".hactl-accepts-v1").touch()

    def copies(self, volume: str) -> list[Copy]:
        found = [_copy_in(path) for path in sorted(self.path.glob("2*"))]
        assert all(copy.complete != copy.name.endswith(".incomplete") for copy in found), found
        return found

    @contextmanager
    def opened(self, volume: str, copy: Copy) -> Iterator[Path]:
        yield self.path / copy.name


class VolumeSite:
    """The volume `second` of another cluster, whose hactl is a stand-in."""

    def __init__(self, programs: Path) -> None:
        Path("/srv/second").mkdir()
        Path("/srv/second/.hactl-accepts-v2").touch()
        Path("/srv/rows").write_text("[]")
        (programs / "hactl").write_text(f"#!{sys.executable} -S\n{HACTL}")
        (programs / "hactl").chmod(0o755)

    def copies(self, volume: str) -> list[Copy]:
        return [_copy_in(Path("/srv", row["name"])) for row in json.loads(Path("/srv/rows").read_text())]

    @contextmanager
    def opened(self, volume: str, copy: Copy) -> Iterator[Path]:
        yield Path("/srv", copy.name)


def _copy_in(path: Path) -> Copy:
    return Copy(path.name, int((path / ".hactl-description").read_text()), not (path / ".hactl-lacks").exists())
