"""The exports of a volume, the tree in which clients see them, and the rule that applies to a client (pure).

Rules with names depend on *facts*, which `fs/names/` finds. The subject of a fact is one of these:

- `NAME`: the addresses of this host.
- `* ADDRESS`: the names of this address.
- `@NETGROUP ADDRESS`: the name under which the netgroup lists this address, if it does.
"""

from __future__ import annotations

import ipaddress
import zlib
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from posixpath import commonpath, dirname, join, normpath, relpath

from fs.rules.access import Access, ClientKind, left_out

ClientAddress = ipaddress.IPv4Address | ipaddress.IPv6Address
Facts = Callable[[str], Collection[str]]
ROOT_FSID = "0"
SHELF_NAME = ".snapshots"
INSIDE, NOWHERE = "inside", "none"
PROJECTS = range(0x6000_0000, 0x7000_0000)
"""The project IDs that hactl uses for the quotas of exports."""


def project_for(directory: str) -> int:
    return PROJECTS[zlib.crc32(directory.encode()) % len(PROJECTS)]


def client_address(text: str) -> ClientAddress | None:
    """Mapped IPv4 counts as IPv4."""
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        return None
    return address.ipv4_mapped or address if isinstance(address, ipaddress.IPv6Address) else address


def within(path: str, top: str) -> bool:
    return commonpath((path, top)) == top


def moved(path: str, old_top: str, new_top: str) -> str:
    return normpath(join(new_top, relpath(path, old_top)))


def ancestry(path: str) -> list[str]:
    """The directories from the root down to `path`."""
    return [path] if path == "/" else [*ancestry(dirname(path)), path]


def _matches(rule: Access, address: ClientAddress, facts: Facts) -> bool:
    if rule.network is not None:
        return address in rule.network
    if rule.kind is ClientKind.HOST:
        return str(address) in facts(rule.client)
    if rule.kind is ClientKind.WILDCARD:
        return any(fnmatchcase(name, rule.client) for name in facts(f"* {address}"))
    return rule.kind is ClientKind.ANYONE or bool(facts(f"{rule.client} {address}"))


@dataclass(frozen=True, slots=True, kw_only=True)
class Export:
    path: str
    """What clients mount."""
    directory: str | None
    """Where it is on the volume. None for an NFSv4 root that only leads to other exports."""
    access: tuple[Access, ...]
    fsid: str = ""
    """A number or 32 hexadecimal digits. Without one, file handles name the file system's UUID and the directory."""
    inherit: bool = False
    """A client of the enclosing export stays in it when it enters this directory, as on a plain kernel server."""
    quota: int = 0
    """The most bytes that its directory may hold, or 0."""
    snapshots: str = INSIDE
    """Where clients find its snapshots: INSIDE it, NOWHERE, or at a separate path."""

    @property
    def separate_shelf(self) -> str | None:
        return self.snapshots if self.snapshots.startswith("/") else None

    @property
    def shelf(self) -> str | None:
        """The path of the directory that lists its snapshots."""
        inside = self.snapshots == INSIDE and self.directory is not None
        return join(self.path, SHELF_NAME) if inside else self.separate_shelf

    @property
    def ranked(self) -> list[Access]:
        """The rules in the order in which they are tried."""
        return sorted(self.access, key=lambda rule: rule.kind)

    def rule_for(self, address: ClientAddress, facts: Facts) -> Access | None:
        """Asks only for the facts that could change the result."""
        return next((rule for rule in self.ranked if _matches(rule, address, facts)), None)


def _may_differ(inner: Sequence[Access], outer: Sequence[Access]) -> bool:
    """Whether a host that matches both lists of ranked rules could get different rights from them."""
    decided: set[object] = set()
    first: dict[object, Access] = {}
    for other in outer:
        first.setdefault(other.network or other.client, other)
    for rule in inner:
        for hosts, other in first.items():
            if hosts in decided or not other.may_overlap(rule):
                continue
            if other.rights != rule.rights:
                return True
            if other.contains(rule):
                break
        decided.add(rule.network or rule.client)
    return False


class ExportTable:
    """Clients see a tree of *nodes*: the exported paths, and the directories that lead to them or to their shelves."""

    def __init__(self, exports: Iterable[Export]) -> None:
        """Raises ValueError if two exports cannot be told apart."""
        self.exports = tuple(exports)
        self._by_path = {export.path: export for export in self.exports}
        self.shelves = {shelf: export for export in self.exports if (shelf := export.shelf)}
        self.separate_shelves = {shelf: export for shelf, export in self.shelves.items() if export.separate_shelf}
        ends = (*self._by_path, *map(dirname, self.separate_shelves))
        self.nodes = tuple(dict.fromkeys(node for end in ends for node in ancestry(end)))
        self.root = next((export.path for export in self.exports if export.fsid == ROOT_FSID), "/")
        """The node that NFSv4 clients know as `/`."""
        self.access = tuple(rule for export in self.exports for rule in export.access)
        named = [rule for rule in self.access if rule.network is None and rule.kind is not ClientKind.ANYONE]
        self.has_names = bool(named)
        self.hosts = frozenset(rule.client for rule in named if rule.kind is ClientKind.HOST)
        self.quotas = {export.directory: export.quota for export in self.exports if export.directory and export.quota}
        self._changes: dict[str, bool] = {}
        self._check()

    def _check(self) -> None:
        handles: dict[tuple[str, str | None], str] = {}
        if len(set(map(project_for, self.quotas))) < len(self.quotas):
            raise ValueError("two directories with a quota would get the same project ID; rename one of them")
        for export in self.exports:
            if export.quota not in (0, self.quotas.get(export.directory or "")):
                raise ValueError(f"{export.path} has no directory, or another export gives that one a different quota")
            if self._by_path[export.path] is not export:
                raise ValueError(f"{export.path} is exported twice")
            numbered = fsid_number(export.fsid) is not None
            other = handles.setdefault((export.fsid, None if numbered else export.directory), export.path)
            if other != export.path:
                same = f"fsid={export.fsid}" if numbered else f"the directory {export.directory}"
                raise ValueError(f"the exports {other} and {export.path} both have {same}; give one another fsid")
            self._check_shelf(export)

    def _check_shelf(self, export: Export) -> None:
        if export.directory is None and export.snapshots != INSIDE:
            raise ValueError(f"{export.path} has no directory, so it has no snapshots")
        if (shelf := export.separate_shelf) is None:
            return
        refusal = f"the snapshots of {export.path} cannot be at {shelf}"
        if within(shelf, export.path):
            raise ValueError(f"{refusal}, which is inside that export; choose a path outside it, or {NOWHERE!r}")
        if SHELF_NAME in shelf.split("/"):
            raise ValueError(f"{refusal}, because the name {SHELF_NAME} is reserved")
        if shelf in self.nodes or self.shelves[shelf] is not export:
            raise ValueError(f"{refusal}, because another export or its snapshots are at or below that path")

    @property
    def plain(self) -> bool:
        """Whether the volume's own directory is the NFSv4 root, and there is nothing else."""
        return all((each.path, each.directory, each.fsid) == ("/", "/", ROOT_FSID) for each in self.exports)

    def may_need(self, subject: str) -> bool:
        return subject in self.hosts or (self.has_names and " " in subject)

    def at(self, node: str) -> Export | None:
        return self._by_path.get(node)

    def around(self, path: str) -> Iterator[Export]:
        """The exported directories that are `path` or contain it, the innermost first."""
        found = (self.at(node) for node in reversed(ancestry(path)))
        return (export for export in found if export is not None and export.directory is not None)

    def directory_of(self, path: str) -> str | None:
        """The directory of the volume that clients see at `path`. None if no export contains it."""
        if (export := self.at(path)) and export.directory:
            return export.directory
        export = next(self.around(path), None)
        return moved(path, export.path, export.directory) if export and export.directory else None

    def is_mount(self, node: str) -> bool:
        """nfsd looks for another export only at a mount point, or in a directory that the client merely passes.

        Clients see a mount as another file system, so a nested export is one only if it has to be."""
        export = self.at(node)
        if node == "/" or (above := self.directory_of(dirname(node))) is None:
            return True
        if export is None or export.directory is None:
            return False
        if export.directory != moved(node, dirname(node), above):
            return True
        return not export.inherit and self._changes_rights(export)

    def _changes_rights(self, export: Export) -> bool:
        if export.path not in self._changes:
            self._changes[export.path] = any(
                any(left_out(outer.access, export.access)) or _may_differ(export.ranked, outer.ranked)
                for outer in self.in_force(dirname(export.path))
            )
        return self._changes[export.path]

    def is_nested(self, node: str) -> bool:
        """Returns whether the node is a mount inside another export."""
        return node != "/" and self.directory_of(dirname(node)) is not None and self.is_mount(node)

    @property
    def pinned(self) -> list[str]:
        """The directories between a nested mount and the mount around it. A client that renamed one would take the
        nested directory away from its rules."""
        above = {node for nested in filter(self.is_nested, self.nodes) for node in ancestry(dirname(nested))}
        return sorted({self.directory_of(node) or "/" for node in above if not self.is_mount(node)})

    def in_force(self, path: str) -> Iterator[Export]:
        """The exports whose clients may use `path`: the innermost one, and those that it inherits from."""
        for export in self.around(path):
            yield export
            if not export.inherit or self.is_mount(export.path):
                return

    def admitting(self, path: str, address: ClientAddress, facts: Facts) -> Export | None:
        """Returns the innermost export that lets the client use `path`."""
        return next((export for export in self.in_force(path) if export.rule_for(address, facts)), None)

    def leads_to_export(self, node: str, address: ClientAddress, facts: Facts) -> bool:
        """Whether an export or a shelf at or below the node admits the client. Rules without names are tried first."""
        places = (*self._by_path.items(), *self.separate_shelves.items())
        rules = [rule for path, export in places if node == "/" or within(path, node) for rule in export.access]
        rules.sort(key=lambda rule: (rule.network is None and rule.kind is not ClientKind.ANYONE, rule.kind))
        return any(_matches(rule, address, facts) for rule in rules)

    def usual_directory(self, path: str) -> str:
        """The directory for a new export. It follows the enclosing export, or else the mount point that the other
        exports had on an earlier server."""
        if (enclosed := self.directory_of(path)) is not None:
            return enclosed
        for export in self.exports:
            top = export.path.removesuffix(export.directory or "")
            if top not in ("", export.path) and within(path, top):
                return moved(path, top, "/")
        return path


def fsid_number(fsid: str) -> int | None:
    return int(fsid) if 0 < len(fsid) < 32 else None
