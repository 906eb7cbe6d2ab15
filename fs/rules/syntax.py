"""Reads and writes exports in the format of exports(5) (pure).

Each entry of a label's `exports` is one line of that format. hactl adds three options for a whole export: `dir=` is its
directory on the volume, `pseudo` says that it has none, and `inherit` is explained in `table.Export`. The label's
`clients` are the rules of one more export, `/` with `dir=/,fsid=0`.
"""

from __future__ import annotations

import codecs
import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import combinations
from posixpath import dirname
from typing import NamedTuple

from fs.kernel.words import quote, unquote
from fs.rules.access import Access, ClientKind, as_chosen, chosen, options_of
from fs.rules.table import ROOT_FSID, Export, ExportTable, moved, within

_TOKEN = re.compile(r'[ \t]+|\\\n|#[^\n]*|(?P<end>\n)|(?P<word>(?:"[^"\n]*"|\\(?!\n)|[^ \t\n"\\])+)|(?P<quote>")')
_RULE = re.compile(r"([^()]*)(?:\(([^()]*)\))?")
_OF_EXPORT = re.compile(r"(fsid|dir)=.*|inherit|pseudo")
_PATH_CHARACTERS_MAX, _NAME_BYTES_MAX = 1024, 255


class Imported(NamedTuple):
    exports: tuple[Export, ...]
    skipped: tuple[str, ...] = ()
    """The exported paths that are not on the volume."""
    warnings: tuple[str, ...] = ()

    @property
    def entries(self) -> tuple[str, ...]:
        return tuple(map(line_of, self.exports))


@dataclass(slots=True)
class WrittenExport:
    """What a file or a command says about one path."""

    rules: dict[str, Access] = field(default_factory=dict)
    own: dict[str, str] | None = None
    """The options that belong to the export rather than to a client."""

    def read(self, words: Iterable[str]) -> None:
        """Takes the words that follow the path. Default options apply to the clients after them."""
        defaults: list[str] = []
        for word in words:
            if word.startswith("-"):
                defaults += filter(None, word[1:].split(","))
            elif found := _RULE.fullmatch(word):
                self._read_rule(found[1] or "*", [*defaults, *filter(None, (found[2] or "").split(","))])
            else:
                raise ValueError(f"{word!r} is not CLIENT(OPTION,...); the list of options must not contain blanks")

    def _read_rule(self, client: str, options: list[str]) -> None:
        own = dict(_own_option(option) for option in options if _OF_EXPORT.fullmatch(option))
        if self.own is not None and (different := own.items() ^ self.own.items()):
            raise ValueError(f"the option {min(different)[0]!r} must be the same for all clients of an export")
        self.own = own
        if "," in client:
            raise ValueError(f"{client!r} is not CLIENT(OPTION,...)")
        self.add(Access.of(client, options_of(option for option in options if not _OF_EXPORT.fullmatch(option))))

    def add(self, rule: Access) -> None:
        if self.rules.setdefault(rule.client, rule) != rule:
            raise ValueError(f"the client {rule.client} is listed twice with different options")

    def export(self, path: str, directory: str | None, *, inherit: bool = False) -> Export:
        """The arguments count only if the options name no directory."""
        own = self.own or {}
        if "pseudo" in own and ("dir" in own or own.get("fsid") != ROOT_FSID):
            raise ValueError(f"{path}: the option 'pseudo' needs fsid=0, and excludes 'dir'")
        return Export(
            path=path,
            directory=None if "pseudo" in own else own.get("dir", directory),
            access=tuple(self.rules.values()),
            fsid=own.get("fsid", ""),
            inherit="inherit" in own or (inherit and "dir" not in own),
        )


def _own_option(option: str) -> tuple[str, str]:
    name, _, value = option.partition("=")
    return name, checked_fsid(value) if name == "fsid" else checked_path(unquote(value)) if name == "dir" else ""


def checked_fsid(text: str) -> str:
    """exportfs reads numbers as C does, and ignores the punctuation of a UUID."""
    digits = re.sub(r"[-:.{}]", "", text.lower())
    if re.fullmatch(r"[0-9a-f]{32}", digits):
        return digits
    if text == "root":
        return ROOT_FSID
    if re.fullmatch(r"0[xX][0-9a-fA-F]{1,8}|0[0-7]{0,11}|[1-9][0-9]{0,9}", text):
        number = int(text, 8) if text.isdecimal() and text.startswith("0") else int(text, 0)
        if number < 2**32:
            return str(number)
    raise ValueError(f"the option 'fsid={text}' needs a number below 2^32, 'root' or a UUID")


def checked_path(text: str) -> str:
    names = [name for name in text.split("/") if name not in ("", ".")]
    if not text.startswith("/") or ".." in names or not text.isprintable():
        raise ValueError(f"{text!r} is not an absolute path of printable characters without '..'")
    if len(quote(text)) > _PATH_CHARACTERS_MAX or any(len(name.encode()) > _NAME_BYTES_MAX for name in names):
        raise ValueError(f"the path that begins with {text[:40]!r} is too long")
    return f"/{'/'.join(names)}"


def _escaped(path: str) -> str:
    return re.sub(r'[ "#\\,()]', lambda found: f"\\{ord(found[0]):03o}", path)


def decoded(data: bytes) -> str:
    """Comments may be in any encoding. Windows tools may save a file as UTF-16."""
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return data.decode("utf-16")
    return data.decode(errors="surrogateescape")


def _lines(text: str) -> Iterator[tuple[int, list[str]]]:
    """Yields the words of each entry without their quotes, and the number of its first line."""
    words: list[str] = []
    number = first = 1
    for token in _TOKEN.finditer(re.sub(r"\r\n?", "\n", text.removeprefix("\ufeff")) + "\n\n"):
        if token["quote"]:
            raise ValueError(f"line {number}: a quotation mark is not closed")
        if token["word"]:
            first = first if words else number
            words.append(token["word"].replace('"', ""))
        elif token["end"] and words:
            yield first, words
            words = []
        number += token[0].count("\n")


def _read(text: str, top: str = "/") -> tuple[dict[str, WrittenExport], list[str], list[str]]:
    """Returns the exports at or below `top` and an NFSv4 root above it, then the other paths, and warnings."""
    found: dict[str, WrittenExport] = {}
    skipped, warnings = [], []
    for number, (first, *words) in _lines(text):
        try:
            path = checked_path(unquote(first))
            if not within(path, top) and not (within(top, path) and re.search(r"\bfsid=(0|root)\b", " ".join(words))):
                skipped.append(path)
                continue
            if all(word.startswith("-") for word in words):
                words.append("()")
            if any(word.startswith("(") for word in words):
                warnings.append(f"line {number}: no client is named, so every host may use {path}")
            found.setdefault(path, WrittenExport()).read(words)
        except ValueError as error:
            raise ValueError(f"line {number}: {error}") from error
    return found, skipped, warnings


def import_file(text: str, mount_point: str | None = None, present: Iterable[Export] = ()) -> Imported:
    """Reads an exports file. Raises ValueError if anything in it is wrong or cannot be honoured.

    With `mount_point`, the file is from a server that had the volume's file system mounted there, and the exports keep
    that server's file handles. Otherwise, their directories follow those of the `present` exports."""
    top, before = checked_path(mount_point or "/"), ExportTable(present)
    found, skipped, warnings = _read(text, top)
    exports = []
    for path, written in found.items():
        if mount_point is not None:
            nested = any(other != path and within(path, other) and within(other, top) for other in found)
            exports.append(written.export(path, moved(path, top, "/") if within(path, top) else None, inherit=nested))
        elif (old := before.at(path)) is not None:
            exports.append(written.export(path, old.directory, inherit=old.inherit))
        else:
            exports.append(written.export(path, before.usual_directory(path)))
    table = ExportTable(exports)
    return Imported(table.exports, tuple(dict.fromkeys(skipped)), (*warnings, *doubts(table)))


def doubts(table: ExportTable) -> Iterator[str]:
    """Describes what is valid, but probably not intended."""
    for export in table.exports:
        if not within(export.path, table.root):
            yield f"NFSv4 clients cannot reach {export.path}, because their root is {table.root} (fsid=0)"
        for first, later in _hidden_rules(export):
            yield f"{export.path}: the rule for {later.client} never applies, because {first.client} comes first"
        if export.inherit and not table.is_mount(export.path):
            outer, *_ = table.around(dirname(export.path))
            if set(outer.access) != set(export.access):
                yield f"clients of {outer.path} keep its rules in {export.path}, as on a plain kernel server"


def _hidden_rules(export: Export) -> Iterator[tuple[Access, Access]]:
    networks = [rule for rule in export.access if rule.kind is ClientKind.NETWORK]
    for first, later in combinations(networks, 2):
        wide, narrow = first.network, later.network
        if wide and narrow and narrow.network_address in wide and wide.prefixlen <= narrow.prefixlen:
            yield first, later


def line_of(export: Export) -> str:
    own = ["pseudo" if export.directory is None else f"dir={_escaped(export.directory)}"]
    own += [f"fsid={export.fsid}"] * bool(export.fsid) + ["inherit"] * export.inherit
    rules = (f"{rule.client}({','.join(rule.spelled_out)})" for rule in export.access)
    return " ".join((_escaped(export.path), f"-{','.join(own)}", *rules))


def rules_by_size(clients: Iterable[str]) -> tuple[Access, ...]:
    """Among a label's `clients` the smallest network counts, whereas exports(5) uses the first one."""
    rules = sorted(map(Access.parse, clients), key=lambda rule: -rule.network.prefixlen if rule.network else 0)
    first: dict[str, Access] = {}
    return tuple(rule for rule in rules if first.setdefault(rule.client, rule) is rule)


def table_of(clients: Sequence[str], entries: Sequence[str]) -> ExportTable:
    """From the two fields of a label. Raises ValueError if they are invalid."""
    root = [Export(path="/", directory="/", fsid=ROOT_FSID, access=rules_by_size(clients))] if clients else []
    found = _read("\n".join(entries))[0] if entries else {}
    return ExportTable([*root, *(written.export(path, path) for path, written in found.items())])


def rules_of(clients: Sequence[str], entries: Sequence[str]) -> tuple[str, ...]:
    """Returns the rules of all exports in the form of a label's `clients`."""
    return (*clients, *(rule.stored for rule in (table_of((), entries).access if entries else ())))


def fields_of(table: ExportTable, clients: Sequence[str] = ()) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """The reverse of `table_of`. The export `/` goes into `clients` if it means the same there, so that a volume needs
    a new label format only for new features. `clients` are the present ones, which are kept if possible."""
    root, kept = table.at("/"), tuple(clients)
    if root is None or table_of(kept, ()).at("/") != root:
        kept = _as_clients(root) if root else ()
    return kept, tuple(line_of(export) for export in table.exports if not (kept and export is root))


def _as_clients(root: Export) -> tuple[str, ...]:
    if (root.directory, root.fsid) != ("/", ROOT_FSID) or any(_hidden_rules(root)):
        return ()
    with suppress(ValueError):
        clients = tuple(chosen(as_chosen(rule.stored)) for rule in root.access)
        back = rules_by_size(clients)
        if {(each.network, each.options) for each in back} == {(each.network, each.options) for each in root.access}:
            return clients if all(rule.network for rule in back) else ()
    return ()


def with_exports(table: ExportTable, changed: Iterable[Export]) -> ExportTable:
    """Adds exports, or replaces those with the same paths. `/` is the NFSv4 root unless another export is."""
    exports = {export.path: export for export in (*table.exports, *changed)}
    if "/" in exports and not exports["/"].fsid and all(each.fsid != ROOT_FSID for each in exports.values()):
        exports["/"] = replace(exports["/"], fsid=ROOT_FSID)
    return ExportTable(exports.values())
