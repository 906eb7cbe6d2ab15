"""The kernel's requests about exports, and our replies (pure).

nfsd keeps its export table in caches and asks user space through a `channel` file per cache: a line per request, a line
per reply, words separated by blanks, special bytes written `\\ooo`. Each client address has a domain of its own, so
each reply follows from the volume's exports and from the facts about names:

- `auth.unix.ip`: "nfsd ADDRESS" -> which domain does this client belong to? (none: no access)
- `nfsd.export`: "DOMAIN PATH" -> with which options is this path exported?

Only the recorder may answer `nfsd.fh`, which maps a file system id to its path (`tracking/dormancy.py`).
`identities.py` has the caches of users and groups. Sources: Linux Documentation/filesystems/nfs/rpc-cache.rst,
net/sunrpc/svcauth_unix.c, fs/nfsd/export.c and fs/nfsd/nfsfh.h of 6.1.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from posixpath import basename, dirname, join
from typing import NamedTuple

from fs.kernel.words import quote, split
from fs.nfs.exports.handles import in_generation
from fs.nfs.exports.views import SnapshotView
from fs.rules.access import ALL_SQUASH, FLAGS, FLAVORS, INSECURE, READ_ONLY, Access
from fs.rules.table import INSIDE, ClientAddress, ExportTable, Facts, ancestry, client_address, fsid_number

# When entries expire, in seconds since 1970. A change of the exports flushes the caches, and a request while hactld is
# restarted would make a client wait.
NEVER = 0x7FFFFFFF

CACHES = ("auth.unix.ip", "nfsd.export")

_DOMAIN = "client@"
_NOHIDE, _NO_SUBTREE_CHECK, _FSID, _V4ROOT = 0x0200, 0x0400, 0x2000, 0x10000
_LOCKED = _V4ROOT | FLAGS[READ_ONLY] | FLAGS[ALL_SQUASH]
_FSID_NUM, _FSID_UUID16, _FSID_UUID16_INUM = 1, 6, 7
_AUTH_TLS = 7
"""A flavor that only the NULL procedure can have (RFC 9289)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ServedExports:
    """A table, and where the kernel finds it on this node."""

    table: ExportTable
    nodes: Mapping[str, str]
    """The node of the table at each local path. A node's present path comes after any earlier one."""
    uuid: bytes = b""
    """That of the volume's file system."""
    has_shelf: Callable[[str], bool] = lambda export: False
    """Whether the shelf that the table gives to this export is mounted."""
    is_complete: Callable[[SnapshotView], bool] = lambda view: True
    """Whether the exports that are nested in this view are mounted. Otherwise clients get only its attributes."""
    read_only: bool = False
    """All writes are refused, whatever the rules allow."""
    generation: int = 0
    entrance: str = ""
    """The handle generation, and the local path of the entrance that all but generation 0 have (`handles.py`)."""
    more_flags: int = 0

    @property
    def flags(self) -> int:
        return self.more_flags | (FLAGS[READ_ONLY] if self.read_only else 0)

    def view_at(self, path: str) -> SnapshotView | None:
        """Returns the shelf or the view that belongs at this local path."""
        if path in self.nodes or not path.startswith("/") or "//" in path:
            return None
        for place in ancestry(path)[1:]:
            parent = self.nodes.get(dirname(place))
            if parent and place not in self.nodes and (owner := self.table.shelves.get(join(parent, basename(place)))):
                view = SnapshotView.below_shelf(owner.path, path.removeprefix(place))
                return view if self.has_shelf(owner.path) else None
        return None

    def identity(self, node: str) -> int | bytes:
        """Returns the number or the UUID by which file handles name the node. It is the same on every host."""
        return in_generation(self._first_identity(node), self.generation)

    def _first_identity(self, node: str) -> int | bytes:
        export = self.table.at(node)
        if export is None:
            return 0 if node == self.table.root else hashlib.sha256(f"hactl {node}".encode()).digest()[:16]
        number = fsid_number(export.fsid)
        return number if number is not None else bytes.fromhex(export.fsid) or self.uuid


def handle_key(identity: int | bytes, inode: int | None = None) -> str:
    """The type and the id by which `nfsd.fh` asks for a directory. `inode` is None for the root of a file system."""
    if isinstance(identity, int):
        return f"{_FSID_NUM} \\x{struct.pack('=I', identity).hex()}"
    if inode is None:
        return f"{_FSID_UUID16} \\x{identity.hex()}"
    return f"{_FSID_UUID16_INUM} \\x{(struct.pack('=Q', inode) + identity).hex()}"


class CacheReply(NamedTuple):
    key: tuple[str, str]
    content: tuple[object, ...] = ()
    """It is empty in a negative reply."""
    admitted: bool = False
    """Whether the client got all that it asked for."""
    rule: Access | None = None

    def line(self, expiry: int = NEVER) -> bytes:
        return (" ".join(quote(str(word)) for word in (*self.key, expiry, *self.content)) + "\n").encode()


def domain(address: str) -> str:
    """The kernel's name for the clients at one address. The address has the form that nfsd shows in `clients/`."""
    return f"{_DOMAIN}{client_address(address)}"


def opening_lines(served: ServedExports, addresses: Iterable[str]) -> list[tuple[str, bytes]]:
    """(cache, line) to write before the threads start, so that no known client waits for hactld.

    The addresses come first: they create the domain, without which the kernel rejects the rest (ENOENT). The kernel
    must ask for entries that depend on names, and for the exports of a tree, of which a client uses few.
    """
    table, hosts, exports = served.table, [], []
    root = table.at("/") if table.plain else None
    words = {rule: _export_words(rule, served.identity("/"), served.flags) for rule in root.access} if root else {}
    locked = {rule: _export_words(rule, served.identity("/"), _LOCKED) for rule in words if served.generation}
    for peer in () if table.has_names else dict.fromkeys(addresses):
        address = client_address(peer)
        if address is not None and table.leads_to_export("/", address, no_facts):
            name = f"{_DOMAIN}{address}"
            hosts.append(("auth.unix.ip", CacheReply(("nfsd", peer), (name,)).line()))
            if root is not None and (rule := root.rule_for(address, no_facts)):
                exports += [("nfsd.export", CacheReply((name, path), words[rule]).line()) for path in served.nodes]
                exports += [("nfsd.export", CacheReply((name, served.entrance), locked[rule]).line())] if locked else []
    return hosts + exports


def no_facts(subject: str) -> tuple[str, ...]:
    return ()


def answer(cache: str, question: bytes, served: ServedExports, facts: Facts = no_facts) -> CacheReply:
    """The reply to a request: a negative one if it is about something that we don't have."""
    match cache, split(question):
        case "auth.unix.ip", [auth_class, address, *_]:
            return (
                host_reply(address, served.table, facts) if auth_class == "nfsd" else CacheReply((auth_class, address))
            )
        case "nfsd.export", [name, path, *_] if served.generation and path == served.entrance:
            return _entrance_reply(name, served, facts)
        case "nfsd.export", [name, path, *_]:
            return export_reply(name, path, served, facts)
    raise ValueError(f"unknown request of {cache}: {question!r}")


def host_reply(text: str, table: ExportTable, facts: Facts) -> CacheReply:
    address = client_address(text)
    if address is None or not table.leads_to_export("/", address, facts):
        return CacheReply(("nfsd", text))
    return CacheReply(("nfsd", text), (domain(text),), admitted=True)


def export_reply(name: str, path: str, served: ServedExports, facts: Facts) -> CacheReply:
    """A client may pass a directory that is not exported to it, if that leads to one which is. NFSEXP_V4ROOT makes nfsd
    hide everything else there."""
    address, node, table = client_address(name.removeprefix(_DOMAIN)), served.nodes.get(path), served.table
    if address is not None and (view := served.view_at(path)):
        return _view_reply((name, path), view, address, served, facts)
    if address is None or node is None:
        return CacheReply((name, path))
    export = table.at(node)
    # Without this flag, an NFSv3 client of the enclosing export would stay in that one, and keep its rights.
    entered = (_NOHIDE if table.is_nested(node) else 0) | served.flags
    if rule := export.rule_for(address, facts) if export is not None and export.directory is not None else None:
        return CacheReply((name, path), _export_words(rule, served.identity(node), entered), admitted=True, rule=rule)
    if not table.leads_to_export(node, address, facts):
        is_seen = table.is_nested(node) and table.admitting(dirname(node), address, facts)
        return CacheReply((name, path), _refusal(served.identity(node)) if is_seen else ())
    used = {flavor for rule in table.access for flavor in rule.flavors} | {FLAVORS["sec=sys"]}
    # As with nfs-utils, root is not squashed there, so that the directory's mode does not keep it from its export.
    passage = Access.of("*", (READ_ONLY, INSECURE, *(word for word in FLAVORS if FLAVORS[word] in used)))
    words = _export_words(passage, served.identity(node), _V4ROOT | entered)
    return CacheReply((name, path), words, admitted=export is None or export.directory is None)


def _view_reply(
    key: tuple[str, str], view: SnapshotView, address: ClientAddress, served: ServedExports, facts: Facts
) -> CacheReply:
    table = served.table
    export = table.admitting(view.node, address, facts)
    # An export with `inherit` must not show snapshots to the clients of an enclosing one that hides its own.
    is_shown = export and (export.path == view.node or export.snapshots == INSIDE)
    if export and is_shown and (rule := export.rule_for(address, facts)):
        flags = _NOHIDE | FLAGS[READ_ONLY] | (0 if served.is_complete(view) else _V4ROOT)
        return CacheReply(key, _export_words(rule, view.identity, flags), admitted=True, rule=rule)
    is_seen = view.snapshot or table.admitting(served.nodes[dirname(key[1])], address, facts)
    return CacheReply(key, _refusal(view.identity) if is_seen else ())


def _refusal(identity: int | bytes) -> tuple[object, ...]:
    """An export that no request can use. After a negative reply, nfsd would let the client into the directory below
    the mount, with the rule of the enclosing export (`nfsd_cross_mnt` in fs/nfsd/vfs.c)."""
    words = _export_words(Access.of("*", (READ_ONLY, ALL_SQUASH)), identity, _NOHIDE | _V4ROOT)
    return *words, "secinfo", 1, _AUTH_TLS, words[0]


def _entrance_reply(name: str, served: ServedExports, facts: Facts) -> CacheReply:
    """It has the root's number, and its security flavors too, because a client negotiates those at the entrance."""
    root = {node: path for path, node in served.nodes.items()}.get(served.table.root, "")
    return export_reply(name, root, replace(served, more_flags=_LOCKED), facts)._replace(key=(name, served.entrance))


def _export_words(rule: Access, identity: int | bytes, more_flags: int = 0) -> tuple[object, ...]:
    numbered = isinstance(identity, int)
    flags = _NO_SUBTREE_CHECK | (_FSID if numbered else 0) | rule.flags | more_flags
    numbers = (*rule.anonymous, identity if isinstance(identity, int) else 0)
    uuid = [] if isinstance(identity, int) else ["uuid", f"\\x{identity.hex()}"]
    pairs = [number for flavor in rule.flavors for number in (flavor, flags)]
    security = ["secinfo", len(rule.flavors), *pairs] if pairs else []
    encrypted = ["xprtsec", len(rule.transports), *rule.transports] if rule.transports else []
    signed = struct.unpack("=3i", struct.pack("=3I", *numbers))
    return flags, *signed, *uuid, *security, *encrypted  # Linux 6.1 ignores `xprtsec` and all that follows it.
