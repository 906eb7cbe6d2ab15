"""Copies a snapshot with rsync to a second site, which is a volume of another cluster or an ordinary directory.

rsync alone would leave wrong contents in two ways. It skips a changed file whose size and time are the same, so every
run compares checksums. It never separates names that are hard links at the destination, so such names are deleted there
if they are different files in the snapshot.
"""

from __future__ import annotations

import errno
import json
import os
import shlex
import uuid
from collections import defaultdict
from dataclasses import dataclass, field
from pathlib import Path

from fs.mount.snapshots import is_name, made_unix_s
from hactl.backup.destination import Copied, SourceSnapshot
from hactl.backup.programs import BackupPrograms, ProgramFailed
from hactl.backup.settings import SshHost
from hactl.errors import Exit, HaError
from hactl.protocol.codec import decode
from hactl.snapshots.requests import SnapshotRow

HOLD = "offsite"
_RSYNC = ("rsync", "-aHAX", "--numeric-ids", "--one-file-system", "--modify-window=-1")
_TREE = ("--sparse", "--delete")
_ENTER = """\
fail() {{ echo "$1" >&2; exit 1; }}
accepts={accepts}
cd {home} && test -e $accepts || fail "there is no file "{home}/$accepts
[ "$EUID" = 0 ] || fail "only root can keep the owners of the files"
exec 9<>.hactl-lock
"""
_TAKE_OVER = """\
flock -w 2 9 || {{ read -r _ group <.hactl-lock; [ "$group" -le 1 ] || kill -KILL -- "-$group" || true; }}
flock -w 60 9 || fail "an earlier copy does not end"
printf '%-63s\\n' "{token} 0" 1<>.hactl-lock
"""
"""The rsync of a primary that lost its power may still be running. The lock file names its process group."""
_OWN_TURN = """\
flock -w 60 9 && read -r token _ <.hactl-lock && [ "$token" = {token} ] || fail "another copy has begun"
read -ra process </proc/$$/stat
printf '%-63s\\n' "$token ${{process[4]}}" 1<>.hactl-lock
"""
_LINKED = r"""find . -xdev ! -type d -links +1 -printf '%20i%P\0' | LC_ALL=C sort -z | LC_ALL=C uniq -zD -w20"""
_INODE_CHARS = 20
_SKEW_S = 3600


@dataclass(slots=True, kw_only=True)
class SecondSite:
    """`home` is the directory at the second site. The methods raise HaError or OSError."""

    programs: BackupPrograms
    volume: str
    home: str
    _host: SshHost = field(init=False)
    _token: str = field(default_factory=lambda: uuid.uuid4().hex)

    def open(self) -> None:
        """Chooses the first host that accepts the copy. Afterwards no earlier run can change anything there."""
        refusals = []
        for host in self.programs.settings.hosts:
            self._host = host
            try:
                self._run("true", turn=_TAKE_OVER)
                return
            except ProgramFailed as error:
                refusals.append(f"{host.name}: {error}")
        hint = "If a crash there left .hactl-complete, and that copy is not in use, give this file the former name"
        raise HaError(f"no host of the second site accepts the copy. {'; '.join(refusals)}. {hint}")

    def make_room(self) -> bool:
        return False

    def check(self, turn: int | None) -> None:
        """Each copy compares all checksums."""

    def _command(self, script: str, turn: str = _OWN_TURN) -> str:
        values = {"home": shlex.quote(self.home), "accepts": f".hactl-accepts-{self.volume}", "token": self._token}
        return shlex.join(["bash", "-eo", "pipefail", "-c", (_ENTER + turn).format(**values) + script, "bash"])

    def _run(self, script: str, *, given: bytes = b"", turn: str = _OWN_TURN) -> bytes:
        argv = [*self.programs.ssh(self._host), "--", self._host.login + self._host.name, self._command(script, turn)]
        return self.programs.run(argv, given=given, capture=True)

    def _rsync(self, files: Path, below: str, *options: str, given: bytes = b"") -> bytes:
        host = self._host
        remote = self._command(f'cd {below}; exec rsync "$@"')
        ways = "--rsh", " ".join(self.programs.ssh(host)), "--rsync-path", remote
        target = f"{host.login}[{host.name}]:." if ":" in host.name else f"{host.login}{host.name}:."
        argv = [*_RSYNC, "--exclude=/.hactl-*", *options, *ways, "--", f"{files}/", target]
        return self.programs.run(argv, given=given, capture=True)

    def _read_back(self, files: Path, below: str) -> None:
        """Compares the names, sizes and hard links. rsync has been seen to omit files and to exit with 0."""
        changes = self._rsync(files, below, *_TREE, "--dry-run", "--size-only", "--itemize-changes")
        for line in changes.decode(errors="replace").splitlines():
            if line.startswith(("<", "c", "h", "*")):
                raise HaError(f"the copy differs from the snapshot after rsync: {self.programs.log(line)}")

    def _separate_links(self, files: Path, below: str) -> bool:
        """Deletes all names of each file that stands for several files of the snapshot. Returns whether it did."""
        groups = defaultdict(list)
        for row in filter(None, self._run(f"cd {below}; {_LINKED}").split(b"\0")):
            groups[row[:_INODE_CHARS]].append(row[_INODE_CHARS:])
        wrong = [
            names
            for names in groups.values()
            if len({found.st_ino for name in names if (found := _status(files, name))}) > 1
        ]
        if wrong:
            self._run(f"cd {below}; xargs -0 rm --", given=b"".join(name + b"\0" for names in wrong for name in names))
        return bool(wrong)


def _status(files: Path, name: bytes) -> os.stat_result | None:
    try:
        return os.lstat(bytes(files) + b"/" + name)
    except OSError as error:
        if error.errno in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP):
            return None
        raise


class VolumeSite(SecondSite):
    """The volume is changed in place, so that its snapshots share the unchanged blocks of large files."""

    def copy(self, snapshot: SourceSnapshot) -> Copied:
        files = snapshot.files
        self._protect_newest(release=False)  # The run before may have ended before its hold.
        self._run("cat >.hactl-exports", given=snapshot.exports)
        self._separate_links(files, ".")
        self._rsync(files, ".", *_TREE, "--checksum", "--inplace")
        # With both --sparse and --inplace, rsync 3.2.7 can leave old data where a file now has zeros.
        if changed := self._run("find . -xdev -path './.hactl-*' -prune -o -type f -cnewer .hactl-exports -print0"):
            self._rsync(files, ".", "--checksum", "--inplace", "--from0", "--files-from=-", given=changed)
        self._read_back(files, ".")
        # The snapshot lacks the file that accepts copies, so nothing overwrites a restored one.
        hide = "mv $accepts .hactl-complete; trap 'mv .hactl-complete $accepts' EXIT"
        self._run(f"{hide}; {self._hactl('create', '--keep', str(self.programs.settings.target_keep))}")
        return Copied()

    def prune(self) -> str:
        """Returns a warning, or ""."""
        return self._protect_newest(release=True)

    def _hactl(self, verb: str, *words: str) -> str:
        return shlex.join(["hactl", "volume", "snapshot", verb, Path(self.home).name, *words])

    def _copies(self) -> list[SnapshotRow]:
        listed = self._run(self._hactl("list", "--json"))
        try:
            rows = decode(tuple[SnapshotRow, ...], json.loads(listed))
        except (ValueError, TypeError, AttributeError):
            raise HaError("hactl at the second site has printed no list of snapshots") from None
        return [row for row in rows if not (row.scheduled or row.discarded)]

    def _protect_newest(self, *, release: bool) -> str:
        if not (copies := self._copies()):
            return ""
        try:
            if HOLD not in copies[-1].holds:
                self._run(self._hactl("hold", copies[-1].name, "--tag", HOLD))
        except ProgramFailed as error:
            if error.status != Exit.REFUSED:
                raise
            return "the second site cannot hold the newest copy; it needs all its nodes, with a current release"
        for older in copies[:-1] if release else ():
            if HOLD in older.holds:
                self._run(self._hactl("release", older.name, "--tag", HOLD))
        return ""


class DirectorySite(SecondSite):
    """Each copy is a directory, whose unchanged files are hard links into the one before. A run works in
    `.hactl-incomplete`, and only ever adds and removes names of files that a complete copy has."""

    _WORK = ".hactl-incomplete"

    def copy(self, snapshot: SourceSnapshot) -> Copied:
        files, name, work = snapshot.files, snapshot.name, self._WORK
        # An interrupted run has left links into complete copies, whose attributes rsync would change.
        prepare = f"mkdir -p {work}; find {work} ! -type d -links +1 -print0 >.hactl-linked"
        prepare += f"; xargs -0r rm -- <.hactl-linked; rm .hactl-linked; cat >{work}/.hactl-exports"
        # Debian's rsync 3.2.7 cannot read the files of a --link-dest that is a relative path, and may not report that.
        latest = os.fsdecode(self._run(f"{prepare}; [ ! -d latest ] || realpath latest", given=snapshot.exports))[:-1]
        if has_earlier := is_name(Path(latest).name):
            self._keep_holes(files, Path(latest).name)
        self._rsync(files, work, *_TREE, "--checksum", "--partial", *[f"--link-dest={latest}"] * has_earlier)
        if self._separate_links(files, work):
            self._rsync(files, work, *_TREE)
        self._read_back(files, work)
        publish = f"mv -T {work} {name}; ln -sfT {name} .hactl-latest; mv -T .hactl-latest latest"
        self._run(f"sync -f .; {publish}; sync -f .")
        return Copied()

    def _keep_holes(self, files: Path, latest: str) -> None:
        """If only the attributes of a file have changed, rsync copies it from `latest` and fills its holes. It does not
        if the file exists, so each sparse file that may have changed is copied first."""
        since_unix_s, changed = made_unix_s(latest) - _SKEW_S, []
        for name in filter(None, self._run(rf"find {latest} -type f -size +1M -printf '%P\0'").split(b"\0")):
            found = _status(files, name)
            if found and found.st_blocks * 512 < found.st_size and found.st_ctime > since_unix_s:
                changed.append(b"./" + name)  # rsync skips a name that begins with # or ;.
        if changed:
            copy = f"rsync --sparse --force --from0 --files-from=- {latest}/ {self._WORK}/"
            self._run(copy, given=b"\0".join(changed))

    def prune(self) -> str:
        """A copy loses its name before its files, so every directory that has a date is complete."""
        latest, *names = self._run("readlink latest; ls").decode(errors="replace").splitlines()
        older = sorted(filter(is_name, set(names) - {latest}), reverse=True)
        for name in older[self.programs.settings.target_keep - 1 :]:
            self._run(f"rm -rf .hactl-old; mv -T {name} .hactl-old; sync .; rm -rf .hactl-old")
        return ""


def second_site(programs: BackupPrograms, volume: str) -> DirectorySite | VolumeSite:
    settings = programs.settings
    site = DirectorySite if settings.directory else VolumeSite
    return site(programs=programs, volume=volume, home=settings.directory or f"/srv/{settings.target_volume or volume}")
