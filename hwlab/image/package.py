"""Debian packages of hactl: of the source tree that hwlab itself belongs to, and of earlier releases."""

from __future__ import annotations

import functools
import hashlib
import shutil
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from hwlab.image.archive import cache_locked, run, work_directory
from hwlab.machines.protocols import Host
from hwlab.paths import MODULES_ROOT, PROJECT_DIR, LogFunction, cache_dir

MODULES_DIR = "/usr/lib/hactl"
"""Where the package has its Python modules."""
SOURCES = ("deploy", "docs", "fencing", "fs", "hactl", "nodewatch")
MODULES = ("fencing", "fs", "hactl", "hwlab", "nodewatch")
KEPT = 30
INSTALL_S = 450.0
"""An installation restarts the daemons, and takes about three minutes on a stock host that shares its core."""
PREVIOUS, PREVIOUS_VERSION = "59c6521f9eb783af8594313b7742e5f0542c5062", "0.5.0"
"""The previous release. The drill rolling-upgrade starts from it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Package:
    """`version` names the sources, too: packages of one version are the same."""

    file: Path
    version: str

    def install(self, host: Host, log: LogFunction, *, again: bool = False) -> None:
        """Installs it on one host, and restarts running daemons. Without `again`, a host that has it is left alone."""
        argv = ["dpkg-query", "--show", "--showformat=${db:Status-Status} ${Version}", "hactl"]
        if not again and host.command.run(argv, check=False).text == f"installed {self.version}":
            return
        log(f"cluster: installing hactl {self.version} on {host.name}")
        # apt only where packages are missing that hactl needs. sync: a drill may take the power away a second later.
        install = "dpkg --install /run/hactl.deb || apt-get --yes --fix-broken install"
        script = f"cat >/run/hactl.deb && {{ {install}; }} && rm /run/hactl.deb && sync"
        host.command.run(["sh", "-c", script], input=self.file.read_bytes(), timeout_s=INSTALL_S)


Release = Callable[[LogFunction], Package]
"""`ensure_package`, `ensure_previous`, or what `ensure_commit` returns."""


def ensure_package(log: LogFunction) -> Package:
    """The package of today's sources, built if the cache has none; that takes some ten seconds."""
    return _ensure(f"+lab.{_digest()}", _source_tree, log)


def _source(name: str) -> Path:
    return (MODULES_ROOT if name in MODULES else PROJECT_DIR) / name


def _source_tree(work: Path) -> Path:
    """Puts together what an installation from a wheel has in two places."""
    if PROJECT_DIR == MODULES_ROOT:
        return PROJECT_DIR
    shutil.copytree(PROJECT_DIR, work / "tree")
    for name in MODULES:
        shutil.copytree(_source(name), work / "tree" / name)
    return work / "tree"


def ensure_previous(log: LogFunction) -> Package:
    """Returns the package of the previous release."""
    return _ensure_released(PREVIOUS, log)


def ensure_commit(commit: str) -> Release:
    return lambda log: _ensure_released(commit, log)


RELEASES: dict[str, Release] = {"this": ensure_package, "previous": ensure_previous}


def _ensure_released(commit: str, log: LogFunction) -> Package:
    """Builds the package from the repository's history, unless the cache has it."""

    def sources(work: Path) -> Path:
        archived = work / "previous.tar"
        run(["git", "-C", str(PROJECT_DIR), "archive", f"--output={archived}", commit])
        (work / "previous").mkdir()
        run(["tar", "--extract", f"--file={archived}", f"--directory={work / 'previous'}"])
        return work / "previous"

    return _ensure(f"~previous.{commit[:12]}", sources, log)


def _ensure(suffix: str, sources: Callable[[Path], Path], log: LogFunction) -> Package:
    """`sources`: makes a source tree in the folder that it is given, or knows one."""
    packages = cache_dir() / "packages"
    folder = packages / suffix
    with cache_locked(packages, log):
        if not folder.exists():
            log("package: building hactl's Debian package")
            with work_directory(packages) as work:
                run([f"{sources(Path(work))}/deploy/scripts/build-deb", f"{work}/new", suffix])
                (Path(work) / "new").rename(folder)
            for old in sorted(packages.iterdir(), key=lambda path: path.stat().st_mtime)[:-KEPT]:
                shutil.rmtree(old)
    [file] = folder.glob("hactl_*.deb")
    return Package(file=file, version=file.name.split("_")[1])


@functools.cache
def _digest() -> str:
    """Of the sources, once per process: all runs of a drill are of the same code, also while somebody edits it."""
    total = hashlib.sha256()
    for folder in SOURCES:
        for path in sorted(_source(folder).rglob("*")):
            if path.is_file() and "__pycache__" not in path.parts:
                total.update(f"{path.relative_to(_source(folder).parent)}\0".encode())
                total.update(path.read_bytes())
    return total.hexdigest()[:12]
