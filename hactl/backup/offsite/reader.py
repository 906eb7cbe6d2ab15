"""Lists and reads the copies at a second site. That needs neither the file that accepts copies nor the turn."""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from hactl.backup.offsite.copies import (
    EXPORTS,
    LACKS,
    SiteCopy,
    VolumeCopies,
    decode_lacks,
    in_listing,
    snapshot_command,
)
from hactl.backup.offsite.shell import SiteShell
from hactl.backup.offsite.transfer import RSYNC, listed
from hactl.backup.programs import BackupPrograms
from hactl.errors import HaError


@dataclass(frozen=True, slots=True)
class CopyFiles:
    """`enter` is a script that changes to the root of the copy. The methods raise HaError or OSError."""

    shell: SiteShell
    enter: str

    def run(self, script: str) -> bytes:
        return self.shell.run(f"{self.enter}; {script}")

    def read(self, name: str) -> bytes | None:
        """Returns a file in the root, or None if it does not exist."""
        found = self.run(f"[ ! -e {shlex.quote(name)} ] || {{ echo; cat {shlex.quote(name)}; }}")
        return found[1:] if found else None

    def lacks(self) -> dict[bytes, str]:
        """Returns why each path is missing."""
        return {} if (stored := self.read(LACKS)) is None else decode_lacks(stored)

    def fetch(self, path: bytes, target: Path, *options: str) -> None:
        """Copies `path` to the same path below `target`. The empty path is the whole copy."""
        access, source = self.shell.rsync_access(self.enter)
        argv = [*RSYNC, "--sparse", "--recursive", "--from0", "--files-from=-", *options, *access, "--", source]
        self.shell.call([*argv, f"{target}/"], given=listed([path]), doing=f"fetching /{os.fsdecode(path)}")


@dataclass(frozen=True, slots=True)
class DirectoryReader:
    shell: SiteShell

    def copies(self) -> list[SiteCopy]:
        return in_listing(self.shell.run("ls"))

    @contextmanager
    def opened(self, copy: SiteCopy) -> Iterator[CopyFiles]:
        yield CopyFiles(self.shell, f"cd {shlex.quote(copy.directory)}")


@dataclass(frozen=True, slots=True)
class VolumeReader:
    shell: SiteShell

    def copies(self) -> list[SiteCopy]:
        return VolumeCopies.of(self.shell).copies

    @contextmanager
    def opened(self, copy: SiteCopy) -> Iterator[CopyFiles]:
        """A volume has one place for a mounted snapshot, so each script verifies that it still has this one."""
        enter, stamp = f"cd {shlex.quote(self.shell.home)}.snapshot", f"stat -c %.9Y {EXPORTS}"
        self.shell.run(snapshot_command(self.shell, "mount", copy.name))
        try:
            mounted = shlex.quote(self.shell.run(f"{enter}; {stamp}").decode(errors="replace").strip())
            yield CopyFiles(self.shell, f'{enter}; [ "$({stamp})" = {mounted} ] || fail "another snapshot is mounted"')
        finally:
            with suppress(HaError):  # Another mount would say how to remove this one.
                self.shell.run(snapshot_command(self.shell, "unmount"))


def open_copies(programs: BackupPrograms, volume: str) -> DirectoryReader | VolumeReader:
    """Raises HaError or OSError."""
    (shell := SiteShell(programs, volume)).open_for_reading()
    return DirectoryReader(shell) if programs.settings.directory else VolumeReader(shell)
