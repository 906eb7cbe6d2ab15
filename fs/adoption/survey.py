"""The description of another NFS server: the script that writes it there, and its parser (pure).

The script asks the running server rather than its files wherever it can. `nfsconf` merges nfs.conf, nfs.conf.d and
their includes as that release of nfs-utils does. Options from /etc/default or /etc/sysconfig count only if they reached
the kernel or mountd's command line. `etab` has the exports of /etc/exports, of /etc/exports.d and of `exportfs -o`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from ipaddress import ip_address
from posixpath import normpath
from typing import TypeVar

from fs.kernel import mountinfo
from fs.model import NFS_VERSIONS

T = TypeVar("T")

SCRIPT = r"""# Describes this NFS server for `hactl volume adopt --survey`. It changes nothing.
section() { printf '\n==> %s <==\n' "$1"; }
survey() {
    set -e
    export LC_ALL=C PATH="$PATH:/usr/sbin:/sbin"
    if ! grep -qs '[1-9]' /proc/fs/nfsd/threads; then
        echo 'This script must run as root while the NFS server is running.' >&2
        exit 1
    fi
    state=$(nfsconf --get mountd state-directory-path 2>/dev/null) || state=/var/lib/nfs
    root=$(nfsconf --get exports rootdir 2>/dev/null) || root=/
    root=$(cd -P "$root" && pwd -P)
    root=${root%/}
    section exports; cat "$state/etab"
    section date; date -u '+%F %T UTC'
    section name; uname -n
    section rootdir; printf '%s/\n' "$root"
    for file in versions portlist threads nfsv4leasetime nfsv4gracetime; do
        section $file; cat /proc/fs/nfsd/$file
    done
    section nfs.conf; nfsconf --dump 2>/dev/null || cat /etc/nfs.conf 2>/dev/null || true
    section mountd
    for name in $(grep -lsx -e rpc.mountd -e nfsv4.exportd /proc/[0-9]*/comm); do
        tr '\0' ' ' <"${name%comm}cmdline"; echo
    done
    section paths
    sed -n -e 's|^[[:blank:]]*"\(/[^"]*\)".*|\1|p' -e t -e 's|^[[:blank:]]*\(/[^[:space:]]*\).*|\1|p' \
        "$state/etab" /etc/exports /etc/exports.d/*.exports 2>/dev/null |
        sed 's/\\\([0-3][0-7][0-7]\)/\\0\1/g' | sort -u | while read -r path; do
        target=$(cd -P "$root$(printf %b "$path")" 2>/dev/null && pwd -P) || true
        printf '%b -> %s\n' "$path" "${target:+${target#"$root"}/}"
    done
    section mountinfo; cat /proc/self/mountinfo
    section uuids; findmnt -rn -t ext3,ext4,xfs -o MAJ:MIN,UUID
    section rdma; ls /sys/class/infiniband 2>/dev/null || true
    section connections; ss -tn state established '( sport = :2049 )' | awk 'NR > 1 { print $3 }' | sort -u
    section groups
    for user in $(getent passwd | awk -F: '$3 >= 1000 && $3 < 65534 { print $3; if (++n == 200) exit }'); do
        echo "$user" $(id -G "$user")
    done
    section end
}
survey </dev/null
"""

_TRUE = ("1", "t", "true", "y", "yes", "on")
_MANAGE_GIDS = re.compile(r"-[Fcilnru]*g.*|--m[a-z-]*")
"""getopt accepts combined short options, and abbreviated long ones."""
_AGAIN = "run `hactl volume survey` again"


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerSurvey:
    date: str
    name: str
    exports: Mapping[int, str]
    """The lines of `etab`, by their numbers in the survey."""
    rootdir: str
    paths: Mapping[str, str | None]
    """The directory to which each path of an exports file or of `etab` leads, if any. Both are below `rootdir`."""
    mounts: tuple[mountinfo.Mount, ...]
    uuids: Mapping[str, str]
    """The UUID of the file system on each MAJOR:MINOR."""
    conf: Mapping[tuple[str, str], str]
    """The values of nfs.conf by section and name."""
    mountd: tuple[tuple[str, ...], ...]
    """The command lines of the daemons that answer the kernel's requests about exports and groups."""
    versions: tuple[str, ...]
    listeners: frozenset[tuple[str, int]]
    has_rdma_device: bool
    threads: int
    lease_s: int
    grace_s: int
    used_addresses: frozenset[str]
    """The server's addresses to which clients are connected."""
    groups: Mapping[int, frozenset[int]]
    """The groups of some ordinary users."""

    @classmethod
    def parse(cls, text: str) -> ServerSurvey:
        """Raises ValueError if the text is not the whole output of `SCRIPT`."""
        found = _Sections(text)
        if "end" not in found.lines:
            raise ValueError(f"it is not the complete output of the script; {_AGAIN}")
        return cls(
            date=found.one("date", str),
            name=found.one("name", str),
            exports=found.numbered("exports"),
            rootdir=found.one("rootdir", _absolute),
            paths=dict(found.each("paths", _path)),
            mounts=tuple(found.each("mountinfo", _mount)),
            uuids=dict(found.each("uuids", lambda line: (line.split()[0], "".join(line.split()[1:]).lower()))),
            conf=_conf(found.numbered("nfs.conf")),
            mountd=tuple(found.each("mountd", lambda line: tuple(line.split()))),
            versions=found.one("versions", _versions),
            listeners=frozenset(found.each("portlist", lambda line: (line.split()[0], int(line.split()[1])))),
            has_rdma_device=bool(found.numbered("rdma")),
            threads=found.one("threads", int),
            lease_s=found.one("nfsv4leasetime", int),
            grace_s=found.one("nfsv4gracetime", int),
            used_addresses=frozenset(found.each("connections", _address)),
            groups=dict(found.each("groups", _groups)),
        )

    @property
    def scope(self) -> str:
        return self.conf.get(("nfsd", "scope")) or self.name

    @property
    def manages_gids(self) -> bool:
        return any(
            self.conf.get(("exportd" if program.endswith("exportd") else "mountd", "manage-gids"), "").lower() in _TRUE
            or any(map(_MANAGE_GIDS.fullmatch, options))
            for program, *options in self.mountd or [("rpc.mountd",)]
        )


class _Sections:
    """Administrators edit the survey, so empty lines and comments are skipped, as is a banner of the login shell."""

    def __init__(self, text: str) -> None:
        self.lines: dict[str, dict[int, str]] = {}
        section: dict[int, str] = {}
        for number, line in enumerate(map(str.strip, re.split(r"\r\n?|\n", text.removeprefix("\ufeff"))), 1):
            if header := re.fullmatch(r"==> (\S+) <==", line):
                if header[1] in self.lines:
                    raise ValueError(f"line {number}: the section {header[1]!r} appears twice; {_AGAIN}")
                section = self.lines[header[1]] = {}
            elif line and not line.startswith("#"):
                section[number] = line

    def numbered(self, name: str) -> dict[int, str]:
        if name not in self.lines:
            raise ValueError(f"the section {name!r} is missing; {_AGAIN}")
        return self.lines[name]

    def each(self, name: str, read: Callable[[str], T]) -> Iterator[T]:
        for number, line in self.numbered(name).items():
            try:
                yield read(line)
            except (ValueError, IndexError) as error:
                raise ValueError(f"line {number} does not fit the section {name!r}; {_AGAIN}") from error

    def one(self, name: str, read: Callable[[str], T]) -> T:
        if len(self.numbered(name)) != 1:
            raise ValueError(f"the section {name!r} must have one line; {_AGAIN}")
        [value] = self.each(name, read)
        return value


def _absolute(path: str) -> str:
    if not path.startswith("/"):
        raise ValueError(path)
    return normpath(f"/{path.lstrip('/')}")


def _path(line: str) -> tuple[str, str | None]:
    written, target = f"{line} ".rsplit(" -> ", 1)
    return _absolute(written), _absolute(target.strip()) if target else None


def _mount(line: str) -> mountinfo.Mount:
    [mount] = mountinfo.parse(line)
    return mount


def _address(line: str) -> str:
    """`ss` prints ADDRESS:PORT, perhaps with brackets and an interface."""
    return str(ip_address(re.sub(r"%.*|[\[\]]|::ffff:(?=.*\.)", "", line.rpartition(":")[0])))


def _groups(line: str) -> tuple[int, frozenset[int]]:
    user, *groups = map(int, line.split())
    return user, frozenset(groups)


def _versions(line: str) -> tuple[str, ...]:
    """The kernel may list 4.0 only if it is off."""
    words = line.split()
    on = {word[1:] for word in words if word.startswith("+")} | ({"4.0"} if "-4.0" not in words else set())
    served = tuple(each for each in ("2", *NFS_VERSIONS) if {each, each[0]} <= on)
    if not set(served) & set(NFS_VERSIONS):
        raise ValueError(line)
    return served


def _conf(lines: Mapping[int, str]) -> dict[tuple[str, str], str]:
    """Reads the output of `nfsconf --dump`, or nfs.conf itself from a server that lacks that program."""
    values, section = {}, ""
    for number, line in lines.items():
        name, _, value = (part.strip() for part in line.partition("="))
        if line.startswith("["):
            section = line[1:].partition("]")[0].strip().lower()
        elif name.lower() == "include":
            raise ValueError(f"line {number}: replace this line by the contents of the old server's file {value}")
        elif value and not line.startswith(";"):
            quoted = re.match(r"""(["'])(.*?)\1""", value)
            values[section, name.lower()] = quoted[2] if quoted else re.split(r"[#;]", value)[0].strip()
    expanded = (
        (key, values.get(("environment", value[1:].lower()), "") if value.startswith("$") else value)
        for key, value in values.items()
    )
    return {key: value for key, value in expanded if value}
