"""Derives a directory tree, an exports file and the clients' operations from a seed (pure)."""

from __future__ import annotations

import random
from dataclasses import dataclass, replace
from posixpath import dirname, relpath
from typing import NamedTuple

TOP = "/srv/data"
"""Where the stock server mounts its file system. Each seed has a directory of its own there."""
HOSTS = {"extra0": "10.77.1.100 ada.lab.test ada", "extra1": "10.77.1.101 bob.far.test bob"}
"""The network namespace of each client, and its line in /etc/hosts."""
NETGROUPS = "first (ada.lab.test,,)\nsecond (bob,,)\nboth first (10.77.1.101,,)\nneither (eve,,)\n"
CLIENTS = {
    **dict.fromkeys(("*", "10.77.1.0/24", "10.77.0.0/255.255.0.0", "*.test", "@both"), ("extra0", "extra1")),
    **dict.fromkeys(("10.77.1.100", "10.77.1.100/32", "*.lab.test", "@first"), ("extra0",)),
    **dict.fromkeys(("bob.far.test", "10.77.1.101/32", "b?b.FAR.*", "@second"), ("extra1",)),
    **dict.fromkeys(("10.77.1.99", "10.9.0.0/16", "*.none.test", "@neither"), ()),
}
"""What an exports file may name, and the clients that it matches."""
USERS = {
    "root": (0, 0, [0]),
    "anna": (1001, 1001, [2000]),
    "ben": (1002, 2000, []),
    "many": (1003, 1003, list(range(1984, 2004))),  # A request has room for 16 groups, and 2000 is the 17th.
}
VERSIONS = ("3", "4.0", "4.2")
OPERATIONS = ("list", "read", "write", "create", "mkdir", "symlink", "rename", "link", "chown", "acl", "same-device")
_OPTIONS = (
    ("rw", "rw", "rw", "ro", ""),
    ("", "root_squash", "no_root_squash", "no_root_squash", "all_squash"),
    ("", "", "anonuid=1001", "anonuid=1002,anongid=2000"),
    ("", "", "insecure"),
    ("", "", "sync", "async", "no_wdelay", "nordirplus", "sec=sys"),
)


class Entry(NamedTuple):
    kind: str
    """"directory", "file", "fifo" or "link"."""
    mode: int = 0o755
    uid: int = 0
    gid: int = 0
    target: str = ""


@dataclass(frozen=True)
class Line:
    path: str
    rules: dict[str, str]
    """The options of each client."""
    defaults: str = "no_subtree_check"
    fsid: str = ""
    separate: bool = False
    """The export is nested and has other rights, and the file is not imported as that of an old server."""
    alias: str = ""
    """A symbolic link by which the file names the directory."""

    def options_for(self, host):
        return [options for client, options in self.rules.items() if host in CLIENTS[client]]

    def text(self, path, *more):
        defaults = ",".join(filter(None, (self.defaults, self.fsid and f"fsid={self.fsid}", *more)))
        rules = (f"{client}({options})" if options else client for client, options in self.rules.items())
        return f'"{path}" -{defaults} {" ".join(rules)}\n'


class Operation(NamedTuple):
    name: str
    """All that it creates has a name that ends like this, so operations do not depend on each other."""
    kind: str
    user: str
    path: str
    other: str
    """Both paths are relative to the mount."""


class Visit(NamedTuple):
    """One mount, and the operations on it."""

    host: str
    version: str
    path: str
    """On the server."""
    source: str
    """What the client asks for. It differs from `path` below an NFSv4 root."""
    options: str
    is_file: bool
    operations: list[Operation]


def within(path, top):
    return f"{path}/".startswith(f"{top.rstrip('/')}/")


class Scenario:
    def __init__(self, seed):
        self.seed, self._random, self.home = seed, random.Random(seed), f"{TOP}/s{seed}"
        self.adopted = seed % 2 == 0
        """Whether hactl reads the file as that of an old server. Otherwise, it applies the rules of nested exports."""
        self.tree = {self.home: Entry("directory")}
        self.lines: list[Line] = []
        self._add_directories()
        self._add_exports()
        self._add_files()
        self.root = next((line for line in self.lines if line.fsid in ("0", "root")), None)
        self.visits = [self._visit(number, version) for number, version in enumerate(VERSIONS * 2 + ("3",))]

    def around(self, path):
        """The exports that contain a path, the innermost first."""
        return sorted((line for line in self.lines if within(path, line.path)), key=lambda line: -len(line.path))

    def export_for(self, path, host):
        return next((line for line in self.around(path) if line.options_for(host)), None)

    def resolve(self, path):
        """Returns where a path leads on the server, and each path that is looked up on the way."""
        names, here, steps = path.split("/"), "/", []
        while names and len(steps) < 60:
            name = names.pop(0)
            if name in ("", ".", ".."):
                here = dirname(here) if name == ".." else here
                continue
            steps.append(step := f"{here.rstrip('/')}/{name}")
            if target := self.tree.get(step, Entry("")).target:
                names, here = [*target.split("/"), *names], "/" if target.startswith("/") else here
            else:
                here = step
        return here, steps

    def paths(self, *kinds, below="/"):
        return [path for path, entry in self.tree.items() if entry.kind in kinds and within(path, below)]

    def _chance(self, probability):
        return self._random.random() < probability

    def _owned(self, kind, *modes):
        choice = self._random.choice
        return Entry(kind, choice(modes), choice((0, 0, 1001, 1002)), choice((0, 1001, 2000)))

    def _add_directories(self):
        for name in ("a", "b", "c d", "e", "f", "g"):
            parent = self._random.choice(self.paths("directory"))
            modes = (0o777, 0o777, 0o777, 0o1777, 0o2777, 0o755, 0o2775, 0o770, 0o711, 0o700)
            self.tree[f"{parent}/{name}"] = self._owned("directory", *modes)

    def _add_exports(self):
        paths = self._random.sample(self.paths("directory"), self._random.randint(2, 4)) + [TOP] * self._chance(0.2)
        for number, path in enumerate(sorted(paths)):
            uuid = f"{self.seed:08x}-0000-4000-8000-{number:012x}"
            fsid = self._random.choice(("", "", "", str(number + 1), uuid))
            if number == 0 and self._chance(0.2):
                fsid = self._random.choice(("0", "root"))
            self.lines.append(replace(self._line(path, number), fsid=fsid))
        self._random.shuffle(self.lines)
        for path in self.paths("directory"):
            if not self.around(path):  # hactl shows such a directory with this mode and owner.
                self.tree[path] = Entry("directory")

    def _line(self, path, number):
        outer = next(iter(self.around(path)), None)
        if outer and self._chance(0.4):
            return Line(path, outer.rules, outer.defaults)
        if outer and not self.adopted:
            clients = dict.fromkeys([*outer.rules, *self._random.sample(list(CLIENTS), 1)])
            rules = {client: f"{self._options()},anongid={3000 + number}".lstrip(",") for client in clients}
            return Line(path, rules, separate=True)
        rules = {client: self._options() for client in self._random.sample(list(CLIENTS), self._random.randint(1, 4))}
        return Line(path, rules, "no_subtree_check" + self._random.choice(("", "", ",rw", ",rw,no_root_squash")))

    def _options(self):
        return ",".join(filter(None, map(self._random.choice, _OPTIONS)))

    def _add_files(self):
        choice, directories = self._random.choice, self.paths("directory")
        for name in ("x", "y", "z"):
            self.tree[f"{choice(directories)}/{name}"] = self._owned("file", 0o666, 0o644, 0o660, 0o600)
        self.tree[f"{choice(directories)}/p"] = Entry("fifo")
        for name in ("k", "l", "m"):
            parent = choice(directories)
            target = choice([*directories, *self.paths("file", "link"), "/etc", f"{parent}/missing"])
            relative = within(target, TOP) and self._chance(0.6)
            self.tree[f"{parent}/{name}"] = Entry("link", target=relpath(target, parent) if relative else target)
        if self._chance(0.1) and self.lines[0].path != TOP:
            self.lines[0] = replace(self.lines[0], alias=f"{self.home}/alias")
            self.tree[self.lines[0].alias] = Entry("link", target=self.lines[0].path)

    def _visit(self, number, version):
        choice = self._random.choice
        line = choice(self.lines)
        admitted = [host for host in HOSTS if line.options_for(host)]
        host = choice(admitted if admitted and self._chance(0.8) else list(HOSTS))
        anything, link = choice(list(self.tree)), choice(self.paths("link"))
        beyond = [
            f"{link}/{relpath(path, top)}" for top in self.resolve(link)[:1] for path in self.tree if within(path, top)
        ]
        odd = (f"{anything}/missing", f"{line.path}//.", dirname(line.path), "/")
        below = choice(self.paths("directory", "file", "link", below=line.path))
        path = choice((line.path, line.path, line.path, below, below, anything, choice([link, *beyond]), choice(odd)))
        source = path
        if self.root and version != "3":
            path = path if within(path, self.root.path) else self.root.path
            source = path.removeprefix(self.root.path) or "/"
        top = self.resolve(path)[0]
        is_file = top in self.paths("file", "fifo")
        operations = [self._operation(f"op{number}{each}", top) for each in range(8 if self._inside(top) else 0)]
        return Visit(host, version, path, source, "noresvport" if self._chance(0.1) else "", is_file, operations)

    def _inside(self, top):
        return self.paths("directory", "file", below=top)

    def _operation(self, name, top):
        choice, directories, files = (
            self._random.choice,
            self.paths("directory", below=top),
            self.paths("file", below=top),
        )
        kinds = [kind for kind in OPERATIONS if (files if kind in ("read", "write") else directories)]
        kind = choice(kinds)
        paths = [relpath(choice(files if kind in ("read", "write") else directories), top) for _ in range(2)]
        return Operation(name, kind, choice(("root", *USERS)), *paths)
