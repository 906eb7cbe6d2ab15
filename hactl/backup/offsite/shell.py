"""Runs scripts at the second site. Each run that changes something there first takes the turn from all earlier ones."""

from __future__ import annotations

import re
import shlex
import uuid
from collections.abc import Callable, Sequence
from pathlib import Path

from hactl.backup.destination import DestinationFull
from hactl.backup.programs import BackupPrograms, ProgramFailed
from hactl.backup.settings import SshHost
from hactl.errors import HaError

REMOTE_SRV = Path("/srv")
_BUSY = "hactl: busy"
_ENTER = """\
export LC_ALL=C
umask 077
fail() {{ echo "$1" >&2; exit 1; }}
exec 8> >(exec >&-; while read -rt {beat_s} || [ $? -gt 128 ]; do
    read -rd '' io </proc/$$/io || true; [ "$io" = "$before" ] || echo {busy} >&2; before=$io
done)
"""
"""A checksum or a removal can take hours without output. The loop reports the I/O of the program that the script
becomes with `exec`, and ends when that closes the pipe."""
_READ = """\
cd {home} || fail "there is no directory "{home}
"""
_LOCK = """\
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
_FULL = re.compile(r": (No space left on device|Disk quota exceeded)( \(\d+\))?$")
_ATTRIBUTE = re.compile(r"rsync: (\[\w+\] )?(rsync_xal_set|copy_xattrs|set_acl):")
"""ext4 also says that it has no space for an attribute that exceeds a block."""


class SiteShell:
    """Scripts start in `home`, the directory at the second site. The methods raise HaError or OSError."""

    def __init__(self, programs: BackupPrograms, volume: str) -> None:
        settings = programs.settings
        self.programs, self.volume = programs, volume
        self.home = settings.directory or str(REMOTE_SRV / (settings.target_volume or volume))
        self._host, self._turn, self._token = settings.hosts[0], _READ, uuid.uuid4().hex

    def open_for_writing(self) -> None:
        """Chooses the first host that accepts the copy. Afterwards no earlier run can change anything there."""
        self._turn = _LOCK + _TAKE_OVER
        if refusals := self._choose_host("true"):
            hint = "If a crash there left .hactl-complete, and that copy is not in use, give this file the former name"
            raise HaError(f"no host of the second site accepts the copy. {refusals}. {hint}")
        self._turn = _LOCK + _OWN_TURN

    def open_for_reading(self) -> None:
        """Only the primary of a volume has its files."""
        served = 'test -e .hactl-lock || fail "it does not serve a volume that has received copies"'
        if refusals := self._choose_host("true" if self.programs.settings.directory else served):
            raise HaError(f"no host of the second site has the copies. {refusals}")

    def _choose_host(self, script: str) -> str | None:
        """Returns the refusals if the script fails on all hosts."""
        refusals = []
        for host in self.programs.settings.hosts:
            self._host = host
            try:
                self.run(script)
                return None
            except ProgramFailed as error:
                refusals.append(f"{host.name}: {error}")
        return "; ".join(refusals)

    def _command(self, script: str) -> str:
        values = {"home": shlex.quote(self.home), "accepts": f".hactl-accepts-{self.volume}", "token": self._token}
        values |= {"busy": _BUSY, "beat_s": f"{min(10, self.programs.progress.patience_s / 4):.2f}"}
        return shlex.join(["bash", "-eo", "pipefail", "-c", (_ENTER + self._turn).format(**values) + script, "bash"])

    def ssh(self, script: str) -> list[str]:
        return [*self.programs.ssh(self._host), "--", self._host.login + self._host.name, self._command(script)]

    def run(self, script: str, *, given: bytes = b"", doing: str = "working at the second site") -> bytes:
        return self.call(self.ssh(script), given=given, capture=True, doing=doing)

    def rsync_access(self, prepare: str) -> tuple[list[str], str]:
        """Returns rsync's options and its name for the directory in which the script `prepare` ends."""
        remote = self._command(f'{prepare}; exec rsync "$@"')
        return ["--rsh", " ".join(self.programs.ssh(self._host)), "--rsync-path", remote], _rsync_name(self._host)

    def call(
        self,
        argv: Sequence[str],
        *,
        doing: str,
        given: bytes = b"",
        capture: bool = False,
        on_line: Callable[[str], bool] = lambda line: False,
    ) -> bytes:
        """Runs ssh or rsync. Raises DestinationFull if a change of the site has failed for lack of space."""
        is_full = False

        def consume(line: str) -> bool:
            nonlocal is_full
            if line == _BUSY or on_line(line):
                self.programs.progress.advance(doing)
                return True
            is_full = is_full or bool(_FULL.search(line) and not _ATTRIBUTE.match(line))
            return False

        self.programs.progress.advance(doing)
        try:
            return self.programs.run(argv, given=given, capture=capture, on_line=consume)
        except ProgramFailed as error:
            if is_full and self._turn != _READ:
                raise DestinationFull(f"the second site has no room for the copy; {error}") from None
            raise


def _rsync_name(host: SshHost) -> str:
    return f"{host.login}[{host.name}]:." if ":" in host.name else f"{host.login}{host.name}:."
