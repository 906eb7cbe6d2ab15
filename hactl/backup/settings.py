"""Where a volume is backed up to, and when a run is due. Pure.

The settings contain secrets, so they are directives, which only root on a node can read. They are not in the volume:
a client that forges file handles could read or change them there, and the restore of a snapshot would undo them.
"""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple
from urllib.parse import unquote

from fs.shared.decode import structure
from hactl.backup.requests import RESTIC
from hactl.backup.retention import Retention
from hactl.config import secrets
from hactl.config.directives import DirectiveValue
from hactl.errors import HaError

DAY_S = 86_400
KEEP_MAX = 64
_SKEW_S = 3600
"""A success that seems to be later than this had a wrong clock, and does not hold up the next run."""
_BYTES_MAX = 16_384
_HOST = re.compile(r"(\w[\w.@-]*@)?(?:(?:(\w[\w.-]*)|\[([\w:.%]+)\])(?::([0-9]{1,5}))?|([\w.%]*:[\w:.%]+))", re.ASCII)
_URL_PASSWORD = re.compile(r"(://[^/:@]*:)(.+)@")
_SFTP = re.compile(r"sftp:(?://([^/]+)/|((?:[^:@]+@)?[^:]+):)(.*)", re.S)
_BACKENDS = ("sftp", "rest", "s3", "b2", "azure", "gs", "swift", "rclone")
_RETENTION = ("FORGET", "KEEP", "TARGET_KEEP")
_RETENTION_NAME = re.compile(r"(?i)(^|_)(KEEP|RETAIN|RETENTION|FORGET|PRUNE|POLICY|DAILY|WEEKLY|MONTHLY|YEARLY)(_|$)")
_INHERITED = re.compile(
    r"PATH|HOME|TZ|TERM|TMPDIR|LANG|LC_\w+|PYTHONPATH|GO(GC|MAXPROCS|MEMLIMIT)|RESTIC_CACHE_DIR|XDG_CACHE_HOME"
    r"|SSL_CERT_(FILE|DIR)|(?i:(https?|all|no)_proxy)"
)
"""These variables describe the host. Any other could select a destination, or give access to one."""
_ASSIGNMENT = re.compile(r"""(?:export\s+)?([A-Z_a-z]\w*)\s*=\s*((?:'[^']*'|"[^"\\$`]*")+|[^\s"'\\$`]*)""", re.ASCII)
_SECRET_NAME = re.compile(r"PASS|SECRET|TOKEN|KEY|SAS")


class InvalidBackup(HaError):
    """The text never contains a secret."""

    code = 2


class SshHost(NamedTuple):
    login: str
    """It is empty, or ends with `@`."""
    name: str
    port: str

    @classmethod
    def parse(cls, text: str) -> SshHost:
        found = _HOST.fullmatch(text)
        if found is None or (found[5] and found[5].count(":") < 2) or not 0 < int(found[4] or 22) < 65_536:
            raise InvalidBackup(f"{text!r:.80} is not a host; write [USER@]HOST[:PORT]")
        return cls(found[1] or "", found[2] or found[3] or found[5], found[4] or "")


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupSettings(DirectiveValue):
    """`variables` has those of restic, FORGET, KEEP and the TARGET_ ones. The properties raise InvalidBackup."""

    variables: dict[str, str] = field(default_factory=dict, repr=False)
    ssh_key: str = field(default="", repr=False)
    known_hosts: str = ""
    at_s: int = 0
    """The time of one of the day's runs, in seconds after midnight UTC."""
    every_s: int = DAY_S
    since_unix_s: int = 0
    """When the destination was set. An earlier success does not count."""

    @classmethod
    def decode(cls, text: str) -> BackupSettings:
        try:
            return structure(cls, json.loads(text))
        except (ValueError, RecursionError):
            raise InvalidBackup("the backup settings are malformed; set them again") from None

    def is_due(self, last_unix_s: int, now_unix_s: int) -> bool:
        """Any number of missed runs is made up for by one."""
        if last_unix_s > now_unix_s + _SKEW_S or last_unix_s < self.since_unix_s <= now_unix_s:
            return True
        return now_unix_s >= self.next_unix_s(last_unix_s)

    def next_unix_s(self, after_unix_s: int) -> int:
        """An interval of several days counts from the day on which the destination was set."""
        first_unix_s = self.since_unix_s // DAY_S * DAY_S + self.at_s
        return after_unix_s + self.every_s - (after_unix_s - first_unix_s) % self.every_s

    @property
    def overdue_s(self) -> int:
        """Returns the age at which the last success is too old."""
        return max(DAY_S, self.every_s) + DAY_S

    def check(self, kind: str) -> None:
        if not 60 <= self.every_s <= 366 * DAY_S or (DAY_S % self.every_s and self.every_s % DAY_S):
            rule = "must divide a day, as 30m and 6h do, or be a whole number of days, such as 7d"
            raise InvalidBackup(f"the interval must be from a minute to a year, and {rule}")
        self.check_destination(kind)
        for name in self.variables:
            if _RETENTION_NAME.search(name) and name not in _RETENTION and not name.startswith("RCLONE_"):
                raise InvalidBackup(f"{name} would have no effect; remove it, and use --forget '--keep-daily 14'")
        _ = self.classic_keep, self.target_keep, self.forget

    def check_destination(self, kind: str) -> None:
        """Checks only what a restore needs too."""
        if len(self.encode()) > _BYTES_MAX:
            raise InvalidBackup(f"the settings and their files are larger than {_BYTES_MAX >> 10} KiB together")
        if any("\0" in value for value in self.variables.values()):
            raise InvalidBackup("a setting contains a NUL character; save its file as UTF-8 text")
        if kind != RESTIC:
            _ = self.hosts, self.target_volume, self.directory
            return
        if not (repository := self.variables.get("RESTIC_REPOSITORY")):
            raise InvalidBackup("no repository is given")
        if not (self.local_path or repository.startswith(tuple(f"{name}:" for name in _BACKENDS))):
            kinds = ", ".join(f"{name}:" for name in _BACKENDS)
            raise InvalidBackup(f"the repository must be an absolute path, or begin with one of {kinds}")
        if not repository.isprintable():
            raise InvalidBackup("the repository must be a single line without control characters")
        if not (self.variables.get("RESTIC_PASSWORD") or self.variables.get("RESTIC_PASSWORD_COMMAND")):
            raise InvalidBackup("no password is given; use --password-file")
        if repository.startswith("sftp:") and self.sftp_place is None:
            raise InvalidBackup("write the repository as sftp:USER@HOST:/PATH, or as sftp://USER@HOST:PORT//PATH")
        self.refuse_clear_password()

    def has_access_of(self, other: BackupSettings) -> bool:
        """Returns whether both differ at most in their schedules and in what they keep."""
        mine, theirs = ({n: v for n, v in each.variables.items() if n not in _RETENTION} for each in (self, other))
        return (mine, self.ssh_key, self.known_hosts) == (theirs, other.ssh_key, other.known_hosts)

    def environment(self, inherited: Mapping[str, str]) -> dict[str, str]:
        """Returns all variables for restic, rsync and ssh."""
        return {name: value for name, value in inherited.items() if _INHERITED.fullmatch(name)} | self.variables

    def refuse_clear_password(self, volume: str = "VOLUME") -> None:
        """The keys of S3 only sign the requests."""
        repository = self.variables.get("RESTIC_REPOSITORY", "")
        urls = [repository] if has_password(repository) or self.variables.get("RESTIC_REST_PASSWORD") else []
        if repository.startswith("swift:"):
            urls = [self.variables.get(name, "") for name in ("OS_AUTH_URL", "OS_STORAGE_URL", "ST_AUTH")]
        if any(map(secrets.is_plain_http, urls)):
            remedy = f"use https:// in the file, and run `hactl volume backup set-restic {volume} --env-file FILE`"
            raise InvalidBackup(f"http:// would send the server's password unencrypted; {remedy}")

    def destination(self, kind: str) -> str:
        """Returns it without a password."""
        if kind == RESTIC:
            return _URL_PASSWORD.sub(r"\1***@", self.variables.get("RESTIC_REPOSITORY", ""))
        place = self.directory or (f"volume {self.target_volume}" if self.target_volume else "")
        return " ".join(filter(None, (self.variables.get("TARGET_HOSTS"), place)))

    def without_secrets(self, text: str) -> str:
        hidden = [value for name, value in self.variables.items() if _is_secret(name)]
        for _, password in _URL_PASSWORD.findall(self.variables.get("RESTIC_REPOSITORY", "")):
            hidden += [password, unquote(password)]
        return secrets.without_secrets(text, hidden, public=self.destination(RESTIC))

    @property
    def forget(self) -> list[str]:
        return list(self._retention.forget)

    @property
    def prune_options(self) -> list[str]:
        return list(self._retention.prune)

    @property
    def _retention(self) -> Retention:
        try:
            return Retention.parse(self.variables.get("FORGET", ""))
        except ValueError as error:
            raise InvalidBackup(f"the policy of --forget is invalid: {error}") from None

    @property
    def local_path(self) -> str | None:
        """Returns None unless the repository is a directory of the server itself."""
        path = self.variables.get("RESTIC_REPOSITORY", "").removeprefix("local:")
        return path if path.startswith("/") else None

    @property
    def sftp_place(self) -> tuple[SshHost, str] | None:
        """Returns the host and the path of an `sftp:` repository."""
        found = _SFTP.fullmatch(self.variables.get("RESTIC_REPOSITORY", ""))
        if found is None:
            return None
        return SshHost.parse(found[1] or found[2]), unquote(found[3]) if found[1] else found[3]

    @property
    def sftp_host(self) -> SshHost | None:
        """Returns None unless hactl has an SSH key or a host key to add to an `sftp:` repository."""
        return place[0] if (self.ssh_key or self.known_hosts) and (place := self.sftp_place) else None

    @property
    def hosts(self) -> list[SshHost]:
        if not (words := self.variables.get("TARGET_HOSTS", "").replace(",", " ").split()):
            raise InvalidBackup("no host of the second site is given (TARGET_HOSTS)")
        return [SshHost.parse(word) for word in words]

    @property
    def target_volume(self) -> str:
        name = self.variables.get("TARGET_VOLUME", "")
        if name and not re.fullmatch(r"[a-z][a-z0-9-]{0,14}", name):
            raise InvalidBackup(f"{name!r:.80} is not the name of a volume (TARGET_VOLUME)")
        return name

    @property
    def directory(self) -> str:
        path = self.variables.get("TARGET_DIRECTORY", "")
        if path and not (path.startswith("/") and path.strip("/.") and path.isprintable()):
            raise InvalidBackup(f"{path!r:.80} is not the absolute path of a directory for the copies")
        if path and self.target_volume:
            raise InvalidBackup("the second site is either a directory or a volume, so give only one of them")
        return path

    @property
    def target_keep(self) -> int:
        return self._count("TARGET_KEEP", 14, KEEP_MAX)

    @property
    def classic_keep(self) -> int:
        return self._count("KEEP", 3, KEEP_MAX)

    def _count(self, name: str, default: int, most: int) -> int:
        text = self.variables.get(name, "").strip() or str(default)
        if not (re.fullmatch(r"[0-9]{1,6}", text) and 1 <= int(text) <= most):
            raise InvalidBackup(f"{name} must be a number from 1 to {most}")
        return int(text)


def _is_secret(name: str) -> bool:
    return bool(_SECRET_NAME.search(name)) and not name.endswith(("_FILE", "_ID"))


def has_password(repository: str) -> bool:
    return _URL_PASSWORD.search(repository) is not None


def parse_variables(text: str) -> Mapping[str, str]:
    """Reads lines such as NAME=value and NAME="two words". It refuses a line that systemd and a shell read in
    different ways, because a misread password would be noticed too late."""
    variables: dict[str, str] = {}
    for number, line in enumerate(map(str.strip, re.split(r"\r\n?|\n", text)), start=1):
        if not line or line.startswith(("#", ";")):
            continue
        if (found := _ASSIGNMENT.fullmatch(line)) is None:
            raise InvalidBackup(f"line {number} is not NAME=value; write NAME='value', with nothing after the value")
        variables[found[1]] = "".join(shlex.split(found[2]))
    return variables
