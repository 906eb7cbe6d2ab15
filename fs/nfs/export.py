"""The kernel's requests about exports, and our replies (pure).

nfsd keeps its export table in caches and asks user space through a `channel` file per cache: a line per request, a line
per reply, words separated by blanks, special bytes written `\\ooo`. A volume has one export (fsid=0, the root of its
server), and each client address has a domain of its own, so each reply follows from the volume's configuration:

- `auth.unix.ip`: "nfsd ADDRESS" -> which domain does this client belong to? (none: no access)
- `nfsd.export`: "DOMAIN PATH" -> with which options is this path exported?

Only the recorder may answer `nfsd.fh`, which maps a file system id to its path (`tracking/dormancy.py`). Without a
listener for `auth.unix.gid`, the kernel uses the groups that the client sends, which is the NFS default; `_groups.py`
answers where somebody chose otherwise. Sources: Linux Documentation/filesystems/nfs/rpc-cache.rst,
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

CACHES = ("auth.unix.ip", "nfsd.export")

_DOMAIN = "client@"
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
        address = _address(text)
        fitting = [each for each in self.access if address is not None and address in each.network]
        return max(fitting, key=lambda each: each.network.prefixlen, default=None)


def _address(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        return None
    return address.ipv4_mapped or address if isinstance(address, ipaddress.IPv6Address) else address


def domain(address: str) -> str:
    """The kernel's name for the clients at one address. The address has the form that nfsd shows in `clients/`."""
    return f"{_DOMAIN}{_address(address)}"


def opening_lines(export: Export, addresses: Iterable[str]) -> list[tuple[str, bytes]]:
    """(cache, line) to write before the threads start, so that no known client waits for hactld.

    The addresses come first: they create the domain, without which the kernel rejects the rest (ENOENT).
    """
    peers = {address: access for address in addresses if (access := export.admits(address))}
    return [
        *(("auth.unix.ip", _line("nfsd", peer, NEVER, domain(peer))) for peer in peers),
        *(("nfsd.export", _export_line(export, domain(peer), access)) for peer, access in peers.items()),
    ]


def answer(cache: str, question: bytes, export: Export) -> bytes:
    """The reply to a request: a negative one if it is about something that we don't have."""
    match cache, split(question):
        case "auth.unix.ip", [auth_class, address, *_]:
            admitted = auth_class == "nfsd" and export.admits(address)
            return _line(auth_class, address, NEVER, *([domain(address)] if admitted else []))
        case "nfsd.export", [name, path, *_]:
            access = export.admits(name.removeprefix(_DOMAIN)) if path == export.path else None
            return _export_line(export, name, access) if access else _line(name, path, NEVER)
    raise ValueError(f"unknown request of {cache}: {question!r}")


def _export_line(export: Export, name: str, access: Access) -> bytes:
    flags = _NO_SUBTREE_CHECK | _FSID | access.flags
    pairs = [number for flavor in access.flavors for number in (flavor, flags)]
    security = ["secinfo", len(access.flavors), *pairs] if pairs else []
    encrypted = ["xprtsec", len(_TLS), *_TLS] if TLS in access.options else []
    return _line(name, export.path, NEVER, flags, NOBODY, NOBODY, 0, *security, *encrypted)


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
