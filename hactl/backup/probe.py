"""Uses a destination as a run on this server would. It reads a `ProbeDestination`, and prints a `ProbeResult`."""

from __future__ import annotations

import json
import os
import posixpath
import re
import shlex
import shutil
import signal
import sys
from collections.abc import Sequence
from typing import NamedTuple, NoReturn

from hactl.backup.programs import BackupPrograms, Interrupted, ProgramFailed
from hactl.backup.requests import RESTIC
from hactl.backup.settings import BackupSettings, SshHost
from hactl.backup.trial import PROBE_S, ProbeDestination, ProbeResult
from hactl.errors import HaError
from hactl.protocol.codec import encode

_NO_REPOSITORY_STATUS, _SSH_STATUS = 10, 255
_NO_CONFIG = re.compile(r"(?i)unable to open config file: .*(does ?not ?exist|not ?found|no such file|\b404\b)")
"""restic 0.14 has no exit status for a missing repository, and asks "Is there a repository" after any error."""
_NO_BUCKET = re.compile(r"(?i)(bucket|container) ?(does not exist|not ?found)")
_RETRY, _RETRIES_MAX = "returned error, retrying after", 3
"""restic would repeat a failing request for 15 minutes."""
_HOST_DOWN = re.compile(r"connect to host .*: (Connection (refused|timed out)|No route to host)")
_MISSING_STATUS, _NOT_ACCEPTING_STATUS = 80, 81
_SITE = """\
fail() {{ echo "$2" >&2; exit "$1"; }}
home={home} accepts={accepts} directory={directory} create={create}
[ "$EUID" = 0 ] || fail 1 "only root can keep the owners of the files"
for program in {programs}; do command -v $program >/dev/null || fail 1 "$program is not installed"; done
if [ ! -e "$home/$accepts" ]; then
    [ "$directory" ] || fail {not_accepting} "there is no file $home/$accepts"
    [ -d "$(dirname "$home")" ] || fail 1 "the directory $(dirname "$home") does not exist"
    [ ! -e "$home" ] || [ -z "$(find "$home/" -mindepth 1 -maxdepth 1 ! -name lost+found 2>&1)" ] ||
        fail {not_accepting} "$home is not empty, and has no file $accepts"
    [ "$create" ] || exit {missing}
    mkdir -p "$home"
    chmod 700 "$home"
    touch "$home/$accepts"
    sync -f "$home"
fi
[ -w "$home" ] || fail 1 "$home is read-only"
if [ "$directory" ]; then
    trap 'rm -f "$home"/.hactl-probe-$$*' EXIT
    touch "$home/.hactl-probe-$$"
    ln "$home/.hactl-probe-$$" "$home/.hactl-probe-$$-link"
fi
"""
"""It takes no lock, because that would end a copy that is running. The copies in a directory keep the modes of their
files, so only root may enter it."""


class _Outcome(NamedTuple):
    status: int
    output: bytes
    messages: list[str]

    @property
    def text(self) -> str:
        return " ".join(self.messages[-4:]) or f"it ended with status {self.status}"


class DestinationProbe:
    """The methods raise HaError or OSError."""

    def __init__(self, request: ProbeDestination) -> None:
        self._request, self._settings = request, BackupSettings.decode(request.private)
        self._programs = BackupPrograms.of(self._settings)
        self._messages: list[str] = []

    def finding(self) -> ProbeResult:
        try:
            return self._repository() if self._request.kind == RESTIC else self._second_site()
        except (HaError, OSError) as error:
            text = str(error)
        except Interrupted:
            text = " ".join([f"it did not answer within {PROBE_S:g} s.", *self._messages[-1:]]).rstrip(".")
        return ProbeResult(error=self._settings.without_secrets(text)[:1500])

    def _run(self, argv: Sequence[str], given: str = "") -> _Outcome:
        self._messages = messages = []

        def keeps_failing(line: str) -> bool:
            messages.append(line)
            if _RETRY in line and sum(_RETRY in each for each in messages) >= _RETRIES_MAX:
                raise HaError(re.sub(rf" {_RETRY} \S+", " failed:", line))
            return False

        try:
            return _Outcome(0, self._programs.run(argv, given=given.encode(), capture=True, on_line=keeps_failing), [])
        except ProgramFailed as error:
            return _Outcome(error.status, b"", messages)

    def _restic(self, *words: str) -> _Outcome:
        return self._run([*self._programs.restic(), "--no-cache", *words])

    def _repository(self) -> ProbeResult:
        local = self._settings.local_path
        opened = self._restic("cat", "config", "--no-lock")
        if opened.status:
            self._require_missing(opened)
            if not self._request.create:
                return ProbeResult(is_missing=True, is_on_system_disk=bool(local and _is_on_system_disk(local)))
            if (created := self._restic("init")).status:
                raise HaError(f"it cannot be created: {created.text}")
            return ProbeResult()
        locked = self._restic("list", "keys")  # Its lock shows that this server can write and delete.
        if locked.status and not any("repository is already locked" in line for line in locked.messages):
            raise HaError(locked.text)
        try:
            return ProbeResult(repository_id=json.loads(opened.output)["id"])
        except (ValueError, TypeError, KeyError):
            raise HaError("restic has printed no configuration of a repository") from None

    def _require_missing(self, opened: _Outcome) -> None:
        """`restic init` would create any mistyped path, and would mix a repository with the files that are there."""
        text, place = " ".join(opened.messages), self._settings.sftp_place
        if place:  # restic may exit before it has passed on why ssh has failed.
            self._remote_entries(place[0], ".")
        if _NO_BUCKET.search(text) or not (opened.status == _NO_REPOSITORY_STATUS or _NO_CONFIG.search(text)):
            raise HaError(opened.text.partition(" Is there a repository")[0])
        if not (path := place[1] if place else self._settings.local_path):
            return

        def entries(directory: str) -> list[str] | None:
            if place:
                return self._remote_entries(place[0], directory)
            return os.listdir(directory) if os.path.lexists(directory) else None

        found = entries(path := posixpath.normpath(path))
        if found is None and entries(parent := posixpath.dirname(path) or ".") is None:
            raise HaError(f"the directory {parent} does not exist; correct the path, or create that directory")
        if names := sorted(name for name in found or () if name != "lost+found" and not name.startswith(".")):
            raise HaError(f"{path} is not a restic repository, and is not empty; it has {', '.join(names[:3])}")

    def _remote_entries(self, host: SshHost, directory: str) -> list[str] | None:
        """The account may have no shell."""
        quoted = re.sub(r'(["\\])', r"\\\1", posixpath.join(".", directory))
        server = shlex.join([*self._programs.ssh(host), host.login + host.name, "-s", "sftp"])
        listed = self._run(["sftp", "-q", "-b", "-", "-D", server], f'@cd "{quoted}"\n@ls -1\n')
        if listed.status and "No such file" not in listed.text:
            raise HaError(f"sftp has failed: {listed.text}")
        return None if listed.status else listed.output.decode(errors="replace").splitlines()

    def _second_site(self) -> ProbeResult:
        """A run uses the first host that accepts it. The others must be usable once the volume has moved to them."""
        if not shutil.which("rsync", path=self._programs.environment.get("PATH")):
            raise HaError("rsync is not installed on this node")
        answers = {host: self._ask(host, create=False) for host in self._settings.hosts}
        texts = {host: f"{host.name}: {answer.text}" for host, answer in answers.items()}
        down = [host for host, each in answers.items() if each.status == _SSH_STATUS and _HOST_DOWN.search(each.text)]
        usable = (0, _MISSING_STATUS, _NOT_ACCEPTING_STATUS)
        if broken := [host for host, answer in answers.items() if answer.status not in usable and host not in down]:
            raise HaError("; ".join(texts[host] for host in broken))
        if any(not answer.status for answer in answers.values()):
            return ProbeResult(warning=self._settings.without_secrets("; ".join(texts[host] for host in down)))
        if down or any(answer.status != _MISSING_STATUS for answer in answers.values()):
            refusals = (texts[host] for host, answer in answers.items() if answer.status != _MISSING_STATUS)
            raise HaError(f"no host accepts the copy; {'; '.join(refusals)}")
        if self._request.create and (created := self._ask(self._settings.hosts[0], create=True)).status:
            raise HaError(f"it cannot be created: {created.text}")
        return ProbeResult(is_missing=not self._request.create)

    def _ask(self, host: SshHost, *, create: bool) -> _Outcome:
        settings, volume = self._settings, self._request.volume
        script = _SITE.format(
            home=shlex.quote(settings.directory or f"/srv/{settings.target_volume or volume}"),
            accepts=shlex.quote(f".hactl-accepts-{volume}"),
            directory="yes" if settings.directory else "",
            create="yes" if create else "",
            programs="rsync flock" if settings.directory else "rsync flock hactl",
            missing=_MISSING_STATUS,
            not_accepting=_NOT_ACCEPTING_STATUS,
        )
        answer = self._run(
            [*self._programs.ssh(host), "--", host.login + host.name, shlex.join(["bash", "-ec", script])]
        )
        if answer.output:
            raise HaError(f"{host.name}: its shell prints text at the login, which rsync cannot tolerate")
        return answer


def _is_on_system_disk(path: str) -> bool:
    nearest = path if os.path.exists(path) else os.path.dirname(os.path.normpath(path))
    return os.stat(nearest).st_dev == os.stat("/").st_dev


def _time_out(number: int, frame: object) -> NoReturn:
    raise Interrupted


if __name__ == "__main__":
    signal.signal(signal.SIGALRM, _time_out)
    signal.setitimer(signal.ITIMER_REAL, PROBE_S)
    found = DestinationProbe(ProbeDestination.from_args(json.load(sys.stdin))).finding()
    signal.setitimer(signal.ITIMER_REAL, 0)
    print(json.dumps(encode(found)))
