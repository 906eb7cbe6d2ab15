"""Debian packages of any suite, fetched with this machine's apt: its mirror, its proxies, Debian's keyring."""

from __future__ import annotations

import contextlib
import platform
import re
import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

from hwlab.errors import LabError
from hwlab.paths import LogFunction, locked

KEYRING = "/usr/share/keyrings/debian-archive-keyring.gpg"
PARTIAL = ".partial-"
"""Begins the names of directories that are not complete yet."""


class Archive:
    """The packages of one suite. What is fetched lies in `work`, which is the caller's to remove."""

    def __init__(self, suite: str, work: Path) -> None:
        self._work = work
        self._lists = work / "apt"
        (self._lists / "lists").mkdir(parents=True)
        (self._lists / "cache").mkdir()
        source = f"deb [signed-by={KEYRING}] {mirror()} {suite} main\n"
        (self._lists / "sources.list").write_text(source)
        self._apt("apt-get", "update")

    def names(self, prefix: str) -> list[str]:
        """Names of the packages that begin so."""
        return self._apt("apt-cache", "pkgnames", prefix).split()

    def downloaded(self, packages: Sequence[str]) -> list[Path]:
        debs = self._work / "debs"
        debs.mkdir()
        self._apt("apt-get", "download", *packages, cwd=debs)
        return sorted(debs.iterdir())

    def unpacked(self, packages: Sequence[str]) -> Path:
        """A directory with the files of these packages, and of none that they depend on."""
        tree = self._work / "tree"
        for deb in self.downloaded(packages):
            run(["dpkg-deb", "--extract", str(deb), str(tree)])
        return tree

    def missing(self, packages: Sequence[str], status: str, *, recommended: bool = False) -> list[Path]:
        """These packages, with all that they need (or recommend) and a host with this /var/lib/dpkg/status lacks."""
        installed, debs = self._work / "status", self._work / "missing"
        installed.write_text(status)
        (debs / "partial").mkdir(parents=True)
        places = (f"--option=Dir::State::status={installed}", f"--option=Dir::Cache::archives={debs}")
        wanted = f"--option=APT::Install-Recommends={recommended}"
        self._apt("apt-get", *places, wanted, "install", "--yes", "--download-only", *packages)
        return sorted(debs.glob("*.deb"))

    def _apt(self, program: str, *arguments: str, cwd: Path | None = None) -> str:
        options = [
            f"Dir::Etc::SourceList={self._lists / 'sources.list'}",
            "Dir::Etc::SourceParts=/dev/null",
            f"Dir::State::Lists={self._lists / 'lists'}",
            f"Dir::Cache={self._lists / 'cache'}",
            "APT::Sandbox::User=root",
            "Acquire::Languages=none",
            # As apt-config prints them, `Name "value";`, in the form that the command line takes.
            *(re.sub(r'^(\S+) "(.*)";$', r"\1=\2", option) for option in apt_options()),
        ]
        return run([program, *(f"--option={option}" for option in options), *arguments], cwd)


@contextlib.contextmanager
def cache_locked(directory: Path, log: LogFunction) -> Iterator[int]:
    """Let nobody else add to this part of the cache; removes what a killed process left incomplete.

    Yields the lock's descriptor: children that inherit it hold the lock, too.
    """
    directory.mkdir(parents=True, exist_ok=True)
    with locked(directory.with_suffix(".lock"), log) as lock:
        for leftover in directory.glob(f"{PARTIAL}*"):
            shutil.rmtree(leftover)
        yield lock


def work_directory(parent: Path) -> tempfile.TemporaryDirectory[str]:
    """A directory for the duration of a block. A child that is just being killed may still write there: what that
    leaves is removed by `cache_locked`."""
    return tempfile.TemporaryDirectory(prefix=PARTIAL, dir=parent, ignore_cleanup_errors=True)


def host_suite() -> str:
    """The Debian release of this machine, which the hosts of a lab run, too."""
    values = platform.freedesktop_os_release()
    if values.get("ID") != "debian" or "VERSION_CODENAME" not in values:
        raise LabError(f"a lab is built on Debian, this is {values.get('PRETTY_NAME', 'something else')}")
    return values["VERSION_CODENAME"]


def mirror() -> str:
    """The archive that this machine's apt takes its release from; it has the others, too."""
    suite = host_suite()
    wanted = "$(REPO_URI)|$(RELEASE)|$(COMPONENT)"
    for line in run(["apt-get", "indextargets", "--format", wanted, "Created-By: Packages"]).splitlines():
        uri, release, component = line.split("|")
        if release == suite and component == "main":
            return uri
    raise LabError(f"apt knows no source for {suite} main: check /etc/apt and run apt-get update")


def apt_options() -> list[str]:
    """Options of this machine's apt that decide whether it can reach and accept its mirror."""
    wanted = ("proxy", "check-valid-until", "check-date")
    dump = run(["apt-config", "dump", "Acquire"]).splitlines()
    return [line for line in dump if any(word in line.lower() for word in wanted)]


def run(argv: Sequence[str], cwd: Path | None = None) -> str:
    """Output of a program; LabError with the end of its error output if it fails."""
    done = subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, text=True, cwd=cwd)
    if done.returncode != 0:
        raise LabError(f"`{argv[0]} … {argv[-1]}` failed: {done.stderr.strip()[-600:]}")
    return done.stdout
