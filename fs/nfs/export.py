"""The kernel's requests about exports, and our replies (pure).

nfsd keeps its export table in caches and asks user space through a `channel` file per cache: a line per request, a line
per reply, words separated by blanks, special bytes written `\\ooo`. A volume has one export (fsid=0, the root of its
server), and its clients are in one domain for each set of rights (`access.py`), so each reply follows from the volume's
configuration:

- `auth.unix.ip`: "nfsd ADDRESS" -> which domain does this client belong to? (none: no access)
- `nfsd.fh`: "DOMAIN FSIDTYPE FSID" -> which path has this file system id?
- `nfsd.export`: "DOMAIN PATH" -> with which options is this path exported?

`auth.unix.gid` is not among them: without a listener the kernel uses the groups that the client sends, which is the NFS
default, and `_groups.py` answers where somebody chose that. Sources: Linux Documentation/filesystems/nfs/rpc-cache.rst,
net/sunrpc/svcauth_unix.c and fs/nfsd/export.c of 6.1.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable
from dataclasses import dataclass

from fs.nfs.access import TLS, Access

# When entries expire, in seconds since 1970. They don't change while a volume is served, and a request while hactld is
# restarted would make a client wait.
NEVER = 0x7FFFFFFF

CACHES = ("auth.unix.ip", "nfsd.fh", "nfsd.export")

_FSID_NUM = "1"
_FSID_ZERO = "\\x00000000"
_NO_SUBTREE_CHECK, _FSID = 0x0400, 0x2000
_TLS = (0x0002, 0x0004)
"""NFSEXP_XPRTSEC_... of Linux: without and with a certificate of the client's host."""
NOBODY = 65534


@dataclass(frozen=True, slots=True, kw_only=True)
class Export:
    """Only the last component of `path` may be on the volume. A client can replace that by a symbolic link, but the
    kernel does not follow a link there (`kern_path` without LOOKUP_FOLLOW in fs/nfsd/export.c)."""

    path: str
    access: tuple[Access, ...]

    def admits(self, text: str) -> Access | None:
        """The rights of the client at this address: those of the smallest network that it is in. Mapped IPv4 counts as
        IPv4."""
        try:
            address = ipaddress.ip_address(text)
        except ValueError:
            return None
        if isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped:
            address = address.ipv4_mapped
        fitting = [each for each in self.access if address in each.network]
        return max(fitting, key=lambda each: each.network.prefixlen, default=None)


def opening_lines(export: Export, addresses: Iterable[str]) -> list[tuple[str, bytes]]:
    """(cache, line) to write before the threads start, so that no client waits for a reply.

    The addresses come first: they create the domain, without which the kernel rejects the rest (ENOENT).
    """
    known = {address: access for address in addresses if (access := export.admits(address))}
    peers = known or {str(export.access[0].network.network_address): export.access[0]}
    domains = {access.domain: access for access in peers.values()}
    return [
        *(("auth.unix.ip", _line("nfsd", peer, NEVER, access.domain)) for peer, access in peers.items()),
        *(("nfsd.export", _export_line(export, access)) for access in domains.values()),
        *(("nfsd.fh", _line(domain, _FSID_NUM, _FSID_ZERO, NEVER, export.path)) for domain in domains),
    ]


def answer(cache: str, question: bytes, export: Export) -> bytes:
    """The reply to a request: a negative one if it is about something that we don't have."""
    match cache, split(question):
        case "auth.unix.ip", [auth_class, address, *_]:
            access = export.admits(address) if auth_class == "nfsd" else None
            return _line(auth_class, address, NEVER, *([access.domain] if access else []))
        case "nfsd.fh", [domain, "1", fsid, *_] if fsid.lower() == _FSID_ZERO:
            return _line(domain, _FSID_NUM, fsid, NEVER, export.path)
        case "nfsd.fh", [domain, kind, fsid, *_]:
            return _line(domain, kind, fsid, NEVER)
        case "nfsd.export", [domain, path, *_]:
            rights = [each for each in export.access if each.domain == domain and path == export.path]
            return _export_line(export, rights[0]) if rights else _line(domain, path, NEVER)
    raise ValueError(f"unknown request of {cache}: {question!r}")


def _export_line(export: Export, access: Access) -> bytes:
    flags = _NO_SUBTREE_CHECK | _FSID | access.flags
    pairs = [number for flavor in access.flavors for number in (flavor, flags)]
    security = ["secinfo", len(access.flavors), *pairs] if pairs else []
    encrypted = ["xprtsec", len(_TLS), *_TLS] if TLS in access.options else []
    return _line(access.domain, export.path, NEVER, flags, NOBODY, NOBODY, 0, *security, *encrypted)


def _line(*words: object) -> bytes:
    return (" ".join(quote(str(word)) for word in words) + "\n").encode()


def quote(word: str) -> str:
    """One word as the kernel reads it. Words that start with `\\x` are hexadecimal and stay as they are."""
    if word.startswith("\\x"):
        return word
    return "".join(chr(byte) if 0x20 < byte < 0x7F and byte != 0x5C else f"\\{byte:03o}" for byte in word.encode())


def split(line: bytes) -> list[str]:
    """The unquoted words of a line."""
    return [unquote(word).decode("utf-8", "surrogateescape") for word in line.rstrip(b"\n").split(b" ") if word]


def unquote(word: bytes) -> bytes:
    """Replaces the kernel's `\\ooo` escapes."""
    return re.sub(rb"\\([0-3][0-7]{2})", lambda found: bytes([int(found[1], 8)]), word)
