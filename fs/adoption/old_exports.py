"""Finds the directory of the adopted file system behind each export of the old server, by its mount table (pure)."""

from __future__ import annotations

import re
import uuid
from collections.abc import Iterator
from pathlib import PurePosixPath

from fs.adoption.difference import AccessChange, Difference
from fs.adoption.survey import ServerSurvey
from fs.kernel.mountinfo import Mount
from fs.kernel.words import unquote
from fs.rules import syntax
from fs.rules.access import MANAGE_GIDS
from fs.rules.table import Export, moved, within


def _option(pattern: str) -> re.Pattern[str]:
    return re.compile(rf"(?<=[(,])(?:{pattern})(?=[,)])")


_ROOT, _FSID, _CROSSMNT = _option("fsid=(0|root)"), _option("fsid=[^,)]*"), _option("crossmnt")
_WRITABLE, _ONLY_IF_MOUNTED = _option("rw"), _option("(?:mp|mountpoint)(?:=([^,)]*))?")


def _above(path: str) -> list[str]:
    """The directories that contain the path, the innermost first."""
    return [str(parent) for parent in PurePosixPath(path).parents]


def _crossing(rules: dict[int, str]) -> dict[int, str]:
    return {number: _FSID.sub("", rule) for number, rule in rules.items() if _CROSSMNT.search(rule)}


def _clients(rules: dict[int, str]) -> set[str]:
    return {rule.partition("(")[0] for rule in rules.values()}


class OldExports:
    """Paths are those that clients see, so they lack the server's `rootdir`. Raises ValueError if the survey is of a
    server that does not export this file system, or if hactl cannot honour a rule."""

    def __init__(self, survey: ServerSurvey, fs_uuid: bytes) -> None:
        self._survey = survey
        self._children = {(each.parent, each.path): each for each in survey.mounts if each.parent != each.ident}
        self._top = next((each for each in survey.mounts if each.path == "/"), None)
        name = str(uuid.UUID(bytes=fs_uuid))
        self._devices = {device for device, found in survey.uuids.items() if found == name}
        if len(self._devices) != 1:
            how = "several file systems with the UUID" if self._devices else "not mounted the file system"
            raise ValueError(f"{survey.name} has {how} {name}; check DEVICE, and which server you surveyed")
        self._rules: dict[str, dict[int, str]] = {}
        """The client rules of each path, by their line numbers."""
        for number, line in survey.exports.items():
            if not (found := re.fullmatch(r"(/\S*)\s+(\S.*)", line)):
                raise ValueError(f"line {number} is not PATH CLIENT(OPTION,...)")
            self._rules.setdefault(syntax.checked_path(unquote(found[1])), {})[number] = found[2]
        self._kept: dict[str, str | None] = {}
        """The directory of each export that the volume gets."""
        self.differences = [*self._add_submounts(), *self._choose(), *self._links()]
        self.mounts = [self._mount_of(path) for path, directory in self._kept.items() if directory]
        if not self.mounts:
            raise ValueError(f"{survey.name} exports no directory of the file system {name}")
        self.imported = syntax.import_file(self._file())

    def _real(self, path: str) -> str:
        return moved(path, "/", self._survey.rootdir)

    def _mount_of(self, path: str) -> Mount:
        """Walks down as the kernel does, so that a mount which another one covers does not count."""
        if (mount := self._top) is None:
            raise ValueError("its mount table has no root")
        real, passed = self._real(path), set[Mount]()
        for step in (*reversed(_above(real)), real):
            while (child := self._children.get((mount.ident, step))) and child not in passed:
                passed.add(mount := child)
        return mount

    def _directory(self, path: str) -> str | None:
        """None if the path is on another file system."""
        mount = self._mount_of(path)
        return moved(self._real(path), mount.path, mount.root) if mount.device in self._devices else None

    def _is_root(self, path: str) -> bool:
        return any(map(_ROOT.search, self._rules[path].values()))

    def _add_submounts(self) -> Iterator[Difference]:
        """With `crossmnt`, mountd exports each mount below an export with the same rules, but without the `fsid`. It
        prefers the rules of the longest path, whatever their kind, so those of several paths cannot be merged."""
        top, written = self._survey.rootdir, dict(self._rules)
        for mount in self._survey.mounts:
            if not within(mount.path, top) or self._mount_of(path := moved(mount.path, top, "/")) is not mount:
                continue
            outer = [each for each in _above(path) if each in written]
            crossing = list(filter(None, (_crossing(written[each]) for each in outer)))
            if crossing and mount.device in self._devices:
                if path not in written:
                    self._rules[path] = crossing[0]
                    yield Difference(f"{path}, which clients reach through crossmnt, becomes an export of its own")
                admitted = _clients(self._rules[path])
                if "*" not in admitted and (lost := set().union(*map(_clients, crossing)) - admitted):
                    what = f"{' '.join(sorted(lost))} can no longer reach {path} through crossmnt"
                    yield Difference(f"{what}: export it to them, if they need it", AccessChange.SUBMOUNTS)
            elif path in written:
                continue
            elif crossing and any(self._directory(each) or self._is_root(each) for each in outer):
                what = f"clients lose the {mount.fstype} file system on {path}, which they reach through crossmnt"
                yield Difference(f"{what}: move its files to the volume, and unmount it", AccessChange.SUBMOUNTS)
            elif outer and self._directory(outer[0]):
                yield Difference(f"nothing is mounted on {path} any more; clients already see the directory below it")

    def _choose(self) -> Iterator[Difference]:
        for path, rules in self._rules.items():
            directory, mount = self._directory(path), self._mount_of(path)
            needed = (found[1] or path for rule in rules.values() if (found := _ONLY_IF_MOUNTED.search(rule)))
            if absent := next((each for each in needed if not self._is_mount_point(each)), None):
                yield Difference(f"{path} is left out: it has the option mountpoint, and {absent} is not mounted")
            elif self._survey.paths.get(path, path) != path:
                what = f"{path} is left out, because it is not a directory: let its clients mount a directory"
                yield Difference(what, AccessChange.EXPORTS)
            elif directory is not None:
                self._kept[path] = directory
                if mount.root != "/":
                    yield Difference(f"{path} is in a bind mount, so the volume exports its directory {directory}")
                if "ro" in mount.options and any(map(_WRITABLE.search, rules.values())):
                    yield Difference(f"{path} is mounted read-only, so its rules get the option ro")
            elif self._is_root(path):
                self._kept[path] = None
                yield Difference(f"the NFSv4 root {path} is on another file system, so it will show only the exports")
            else:
                what = f"{path} is left out, because it is on another file system ({mount.source})"
                yield Difference(f"{what}: move its clients to another address", AccessChange.EXPORTS)

    def _is_mount_point(self, path: str) -> bool:
        return path.startswith("/") and self._mount_of(path).path == self._real(path)

    def _links(self) -> Iterator[Difference]:
        """exportfs exports the target of a symbolic link, and mountd follows the link for each NFSv3 mount. hactl can
        follow only a link that is inside an export."""
        for path, target in self._survey.paths.items():
            if target not in self._rules and path not in self._rules:
                yield Difference(f"{path} is left out: it is in an exports file, but is not exported now")
            elif target != path and target in self._kept and not any(map(self._kept.get, _above(path))):
                what = f"clients can no longer mount {path}, which leads through a symbolic link"
                yield Difference(f"{what}: change their fstab or automount maps to {target}", AccessChange.LINKS)

    def _file(self) -> str:
        """The rules keep their line numbers, so that an error names its line in the survey."""
        lines: dict[int, str] = {}
        further: list[str] = []
        for path, directory in self._kept.items():
            mount = self._mount_of(path)
            outer = next(filter(self._kept.get, _above(path)), None)
            inherit = directory is not None and outer is not None and self._mount_of(outer) is mount
            start = syntax.line_of(Export(path=path, directory=directory, access=(), inherit=inherit))
            start += f",{MANAGE_GIDS}" * self._survey.manages_gids
            for number, rule in self._rules[path].items():
                line = f"{start} {_WRITABLE.sub('ro', rule) if 'ro' in mount.options else rule}"
                if lines.setdefault(number, line) != line:
                    further.append(line)
        return "\n".join([*(lines.get(number, "") for number in range(1, max(lines) + 1)), *further])
