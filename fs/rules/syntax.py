"""Reads and writes exports in the format of exports(5) (pure).

Each entry of a label's `exports` is one line of that format. hactl adds five options for a whole export: `dir=` is its
directory on the volume, `pseudo` says that it has none, and `table.Export` explains `inherit`, `quota=` and
`snapshots=`. The label's `clients` are the rules of one more export, `/` with `dir=/,fsid=0`.
"""

from __future__ import annotations

import codecs
import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import lru_cache
from posixpath import dirname
from typing import NamedTuple

from fs.kernel.words import quote, unquote
from fs.rules.access import IGNORED, ROOT_SQUASH, Access, ClientKind, Network, as_chosen, chosen, left_out, options_of
from fs.rules.effects import other_ways
from fs.rules.table import INSIDE, NOWHERE, ROOT_FSID, SHELF_NAME, Export, ExportTable, ancestry, moved, within

_TOKEN = re.compile(r'[ \t]+|\\\n|#[^\n]*|(?P<end>\n)|(?P<word>(?:"[^"\n]*"|\\(?!\n)|[^ \t\n"\\])+)|(?P<quote>")')
_RULE = re.compile(r"([^()]*)(?:\(([^()]*)\))?")
_OF_EXPORT = re.compile(r"(fsid|dir|quota|snapshots)=.*|inherit|pseudo")
_PATH_CHARACTERS_MAX, _NAME_BYTES_MAX = 1024, 255
_ERRORS_SHOWN = 50
_DEFAULTS_MAX, _DEFAULT_CHARACTERS_MAX = 64, 10_000
"""Each client of a line reads all default options again. The longest `dir=` and `snapshots=` fit together."""


class Imported(NamedTuple):
    exports: tuple[Export, ...]
    skipped: tuple[str, ...] = ()
    """The exported paths that are not on the volume."""
    warnings: tuple[str, ...] = ()

    @property
    def entries(self) -> tuple[str, ...]:
        return tuple(map(line_of, self.exports))


class InvalidExports(ValueError):
    def __init__(self, errors: Iterable[str]) -> None:
        self.errors = list(dict.fromkeys(errors))
        more = len(self.errors) - _ERRORS_SHOWN
        super().__init__("\n".join(self.errors[:_ERRORS_SHOWN] + [f"and {more} more errors"] * (more > 0)))


@dataclass(slots=True)
class WrittenExport:
    """What a file or a command says about one path."""

    rules: dict[str, Access] = field(default_factory=dict)
    own: dict[str, str] | None = None
    """The options that belong to the export rather than to a client."""
    warnings: list[str] = field(default_factory=list)

    def read(self, words: Iterable[str]) -> None:
        """Takes the words that follow the path. Default options apply to the clients after them."""
        defaults: list[str] = []
        errors: dict[str, None] = {}
        unused = None
        for word in words:
            unused = word if word.startswith("-") else None
            if unused:
                defaults = _with_defaults(defaults, word)
            elif found := _RULE.fullmatch(word):
                errors |= dict.fromkeys(self._read_rule(found[1] or "*", [*defaults, *_split_options(found[2] or "")]))
            else:
                errors[f"{word!r} is not CLIENT(OPTION,...); the list of options must not contain blanks"] = None
                break
        if errors:
            raise InvalidExports(errors)
        if unused and self.rules:
            self.warnings.append(f"{unused!r} has no effect, because default options apply only to clients after them")

    def _read_rule(self, client: str, options: list[str]) -> Iterator[str]:
        """Yields every error."""
        if [option for option in options if option.endswith("subtree_check")][-1:] == ["no_subtree_check"]:
            options = [option for option in options if option != "subtree_check"]
        self.warnings += (f"the option {name!r} is ignored: {IGNORED[name]}" for name in options if name in IGNORED)
        try:
            own = self._take(client, options)
        except ValueError as error:
            found = [text for option in options if (text := _error_in("*", [option]))]
            yield from filter(None, (*found, _error_in(client, [])) if found else (str(error),))
            return
        if self.own is None:
            self.own = own
        elif different := own.items() ^ self.own.items():
            name = min(different)[0]
            both = " and ".join(repr(f"{name}={one[name]}") if name in one else "none" for one in (self.own, own))
            yield f"the clients of one export have {both}; write the option {name!r} once before them, after a '-'"

    def _take(self, client: str, options: list[str]) -> dict[str, str]:
        """Adds the client's rule, and returns the options that belong to the export."""
        own = dict(_own_option(option) for option in options if _OF_EXPORT.fullmatch(option))
        if "," in client:
            raise ValueError(f"{client!r} is not CLIENT(OPTION,...)")
        rights = (option for option in options if not (option in IGNORED or _OF_EXPORT.fullmatch(option)))
        self.add(Access.of(client, options_of(rights)))
        return own

    def add(self, rule: Access) -> None:
        if self.rules.setdefault(rule.client, rule) != rule:
            raise ValueError(f"the client {rule.client} is listed twice with different options")

    def export(self, path: str, directory: str | None, *, inherit: bool = False, old: Export | None = None) -> Export:
        """The arguments count only where the options say nothing. `old` provides the quota and the snapshots' place."""
        own = self.own or {}
        if "pseudo" in own and ("dir" in own or own.get("fsid") != ROOT_FSID):
            raise ValueError(f"{path}: the option 'pseudo' needs fsid=0, and excludes 'dir'")
        return Export(
            path=path,
            directory=None if "pseudo" in own else own.get("dir", directory),
            access=tuple(self.rules.values()),
            fsid=own.get("fsid", ""),
            inherit="inherit" in own or (inherit and "dir" not in own),
            quota=int(own.get("quota", old.quota if old else 0)),
            snapshots=own.get("snapshots", old.snapshots if old else INSIDE),
        )


def _with_defaults(defaults: list[str], word: str) -> list[str]:
    """Only the last of equal options has an effect, unless `sec=` divides them among flavors. Raises ValueError."""
    found = defaults + _split_options(word[1:])
    if not any(option.startswith("sec=") for option in found):
        found = list(dict.fromkeys(reversed(found)))[::-1]
    if len(found) > _DEFAULTS_MAX or sum(map(len, found)) > _DEFAULT_CHARACTERS_MAX:
        raise ValueError("the default options are too many or too long; write the options after each client")
    return found


def _split_options(text: str) -> list[str]:
    """Ignored options lose their values, which may contain commas. Blanks can occur between quotation marks."""
    bare = re.sub(r"(?<![^,])(?:(squash_[ug]ids)=[-0-9]+(?:,[0-9][-0-9]*)*|(replicas)=[^,]*)", r"\1\2", text)
    return list(filter(None, (option.lstrip(" \t") for option in bare.split(","))))


def _error_in(client: str, options: list[str]) -> str | None:
    try:
        WrittenExport()._take(client, options)
    except ValueError as error:
        return str(error)
    return None


def _own_option(option: str) -> tuple[str, str]:
    name, _, value = option.partition("=")
    if name == "quota":
        return name, str(checked_quota(value))
    if name == "snapshots":
        return name, checked_snapshots(unquote(value))
    return name, checked_fsid(value) if name == "fsid" else checked_path(unquote(value)) if name == "dir" else ""


def checked_quota(text: str) -> int:
    """Returns bytes, in whole MiB. The units are powers of 1024, as for setquota(8)."""
    if text.strip().lower() in ("0", "none"):
        return 0
    found = re.fullmatch(r"([0-9]{1,12}(?:\.[0-9]{1,6})?) ?([MGT])(?:I?B)?", text.strip().upper())
    if found and 0 < (mib := round(float(found[1]) * (1 << 10 * "MGT".index(found[2])))) < 1 << 39:
        return mib << 20
    raise ValueError(f"the quota {text!r:.60} is not a size such as 500M, 20G or 1.5T, or 'none'")


def checked_snapshots(text: str) -> str:
    if text in (INSIDE, NOWHERE):
        return text
    if not text.startswith("/"):
        raise ValueError(f"{text!r:.60} is no place for snapshots; write {INSIDE!r}, {NOWHERE!r} or an absolute path")
    return checked_path(text)


def _size_of(quota: int) -> str:
    whole = (f"{quota >> bits}{unit}" for unit, bits in (("T", 40), ("G", 30)) if not quota % (1 << bits))
    return next(whole, f"{quota >> 20}M")


def checked_fsid(text: str) -> str:
    """exportfs reads numbers as C does, and ignores the punctuation of a UUID."""
    digits = re.sub(r"[-:._{}]", "", text.lower())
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
    """Yields the words of each entry without their quotes, and the number of its first line. A quotation mark that
    is not closed is a word of its own."""
    words: list[str] = []
    number = first = 1
    # Each of several concatenated files may begin with a byte order mark, and `copy` of Windows appends a Ctrl-Z.
    text = re.sub(r"(?m)^[\ufeff\f\x1a]+", "", re.sub(r"\r\n?", "\n", text))
    for token in _TOKEN.finditer(text + "\n\n"):
        if token["word"] or token["quote"]:
            first = first if words else number
            words.append(token["quote"] or token["word"].replace('"', ""))
        elif token["end"] and words:
            yield first, words
            words = []
        number += token[0].count("\n")


def _read(text: str, top: str = "/") -> tuple[dict[str, WrittenExport], list[str], list[str]]:
    """Returns the exports at or below `top` and an NFSv4 root above it, then the other paths, and warnings."""
    found: dict[str, WrittenExport] = {}
    skipped, warnings, errors = list[str](), list[str](), list[str]()
    after_bare_path = False
    for number, (first, *words) in _lines(text):
        wrapped, after_bare_path, slips = after_bare_path, not words, list(_slips(first, words))
        try:
            if '"' in (first, *words):
                raise ValueError("a quotation mark is not closed")
            if wrapped and "(" in first and not first.startswith("/"):
                raise ValueError("clients must follow their path on one line; `exportfs -s` prints them so")
            path = checked_path(unquote(first))
            if not within(path, top) and not (within(top, path) and re.search(r"\bfsid=(0|root)\b", " ".join(words))):
                skipped.append(path)
                continue
            if all(word.startswith("-") for word in words):
                words.append("()")
            found.setdefault(path, WrittenExport()).read(words)
        except ValueError as error:
            causes = [*error.errors, *slips] if isinstance(error, InvalidExports) else [str(error)]
            errors += (f"line {number}: {cause}" for cause in causes)
        warnings += (f"line {number}: {slip}" for slip in slips)
    if errors:
        raise InvalidExports(errors)
    return found, skipped, [*warnings, *dict.fromkeys(line for one in found.values() for line in one.warnings)]


def _slips(path: str, words: list[str]) -> Iterator[str]:
    """Describes what exportfs accepts in a line, but reads differently from what its author meant."""
    clients = [word for word in words if not word.startswith("-")]
    if not clients or clients[0].startswith("("):
        yield f"no client is named, so every host may use {path}"
    elif any(word.startswith("(") for word in clients):
        yield f"a blank separates a client from its options, so they apply to '*', and every host may use {path}"
    elif len(words) > 1 and re.fullmatch(r"[A-Za-z][\w/-]*", words[0]) and "(" in words[-1]:
        yield f"{words[0]!r} is read as a client of {path}; put a path that contains blanks in quotation marks"


def import_file(text: str, mount_point: str | None = None, present: Iterable[Export] = ()) -> Imported:
    """Reads an exports file. Raises ValueError if anything in it is wrong or cannot be honoured.

    With `mount_point`, the file is from a server that had the volume's file system mounted there, and the exports keep
    that server's file handles. Otherwise, their directories follow those of the `present` exports."""
    top, before = checked_path(mount_point or "/"), ExportTable(present)
    found, skipped, warnings = _read(text, top)
    exports = []
    for path, written in found.items():
        if mount_point is not None:
            nested = any(outer in found and within(outer, top) for outer in ancestry(path)[:-1])
            exports.append(written.export(path, moved(path, top, "/") if within(path, top) else None, inherit=nested))
        elif (old := before.at(path)) is not None:
            exports.append(written.export(path, old.directory, inherit=old.inherit, old=old))
        else:
            exports.append(written.export(path, before.usual_directory(path)))
    table = ExportTable(exports)
    check_names(table, before)
    return Imported(table.exports, tuple(dict.fromkeys(skipped)), (*warnings, *doubts(table)))


def check_names(table: ExportTable, present: ExportTable) -> None:
    """Raises ValueError if a new export has a reserved name. A label that has such an export stays valid."""
    for export in table.exports:
        old = present.at(export.path)
        is_new = old is None or old.directory != export.directory
        if is_new and SHELF_NAME in f"{export.path}{export.directory or ''}".split("/"):
            raise ValueError(
                f"{export.path} cannot be exported, because the name {SHELF_NAME} is reserved; "
                "the option 'snapshots' shows the snapshots of an export at another path"
            )


def doubts(table: ExportTable) -> Iterator[str]:
    """Describes what is valid, but probably not intended."""
    if any(rule.insecure for rule in table.access):
        yield (
            "with the option 'insecure', idle clients of the whole volume can delay a failover by several seconds, "
            "unless the volume has --keep-dormancy. With that, a client behind a NAT pool can lose a lock"
        )
    for export in table.exports:
        for rule in export.access:
            if re.fullmatch(r"[0-9]+(\.[0-9]+){3}-[0-9.]+", rule.client):
                yield f"{export.path}: {rule.client} is read as a host name; write a network instead of a range"
        if export.quota and any(ROOT_SQUASH not in rule.options for rule in export.access):
            yield f"{export.path}: on ext4, root on a client with no_root_squash can exceed the quota, unlike on XFS"
        for path in filter(None, (export.path, export.separate_shelf)):
            if not within(path, table.root):
                yield f"NFSv4 clients cannot reach {path}, because their root is {table.root} (fsid=0)"
        for first, later in _hidden_rules(export):
            yield f"{export.path}: the rule for {later.client} never applies, because {first.client} comes first"
        if export.inherit and not table.is_mount(export.path):
            outer, *_ = table.around(dirname(export.path))
            if set(outer.access) != set(export.access):
                yield f"clients of {outer.path} keep its rules in {export.path}, as on a plain kernel server"
        if trusted := _unsquashed_only_in(export, table):
            yield (
                f"{export.path}: root on {trusted} can reach the files of all other exports with forged file handles; "
                "give an export with no_root_squash a volume of its own"
            )
    yield from other_ways(table)


def _unsquashed_only_in(export: Export, table: ExportTable) -> str | None:
    """Returns a client whose root keeps its rights in this export, but not in all others."""
    own = [rule for rule in export.access if rule.keeps_root]
    for other in table.exports if own else ():
        if other.directory and (rule := next(left_out(own, [each for each in other.access if each.keeps_root]), None)):
            return rule.client
    return None


def _hidden_rules(export: Export) -> Iterator[tuple[Access, Access]]:
    """Yields each rule for a network together with the widest earlier one that contains it."""
    earlier: dict[Network, Access] = {}
    for rule in export.access:
        if rule.kind is ClientKind.NETWORK and (network := rule.network) is not None:
            around = (network.supernet(new_prefix=length) for length in range(network.prefixlen + 1))
            if first := next(filter(None, map(earlier.get, around)), None):
                yield first, rule
            earlier[network] = rule


def line_of(export: Export) -> str:
    own = ["pseudo" if export.directory is None else f"dir={_escaped(export.directory)}"]
    own += [f"fsid={export.fsid}"] * bool(export.fsid) + ["inherit"] * export.inherit
    own += [f"quota={_size_of(export.quota)}"] * bool(export.quota)
    own += [f"snapshots={_escaped(export.snapshots)}"] * (export.snapshots != INSIDE)
    rules = (f"{rule.client}({','.join(rule.spelled_out)})" for rule in export.access)
    return " ".join((_escaped(export.path), f"-{','.join(own)}", *rules))


def rules_by_size(clients: Iterable[str]) -> tuple[Access, ...]:
    """Among a label's `clients` the smallest network counts, whereas exports(5) uses the first one."""
    rules = sorted(map(Access.parse, clients), key=lambda rule: -rule.network.prefixlen if rule.network else 0)
    first: dict[str, Access] = {}
    return tuple(rule for rule in rules if first.setdefault(rule.client, rule) is rule)


def table_of(clients: Sequence[str], entries: Sequence[str]) -> ExportTable:
    """From the two fields of a label. Raises ValueError if they are invalid."""
    return _table_of(tuple(clients), tuple(entries))


@lru_cache(maxsize=256)  # A failover needs the table many times, and parsing 300 exports takes 20 ms.
def _table_of(clients: tuple[str, ...], entries: tuple[str, ...]) -> ExportTable:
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
    if (root.directory, root.fsid, root.quota, root.snapshots) != ("/", ROOT_FSID, 0, INSIDE) or any(
        _hidden_rules(root)
    ):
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
