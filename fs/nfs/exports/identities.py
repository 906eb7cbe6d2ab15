"""The kernel's requests about users and groups, and our replies (pure). `channel.py` describes the format of a line.

- `auth.unix.gid`: "UID" -> which groups is this user in? A client with `sec=sys` can send only 16. Without a listener,
  the kernel uses those.
- `nfs4.nametoid`: "DOMAIN user|group NAME" -> which ID has this name? Without an ID, the client gets NFS4ERR_BADOWNER.
- `nfs4.idtoname`: "DOMAIN user|group ID" -> which name has this ID?

Sources: Linux net/sunrpc/svcauth_unix.c and fs/nfsd/nfs4idmap.c.
"""

from __future__ import annotations

from fs.kernel.words import split
from fs.names.subjects import Fact, IdentityKind

GROUPS, NAME_TO_ID, ID_TO_NAME = "auth.unix.gid", "nfs4.nametoid", "nfs4.idtoname"
OWNERS = NAME_TO_ID, ID_TO_NAME
_NOBODY = "nobody"


def subject_of(cache: str, request: bytes) -> str | None:
    """Returns None for a request that the kernel would accept no reply to."""
    match split(request):
        case [uid] if cache == GROUPS:
            return f"{IdentityKind.GROUPS} {uid}"
        case [_, kind, name] if cache == NAME_TO_ID:
            return f"{IdentityKind.UID if kind == 'user' else IdentityKind.GID} {name}"
        case [_, kind, number] if cache == ID_TO_NAME:
            return f"{IdentityKind.USER if kind == 'user' else IdentityKind.GROUP} {number}"
    return None


def reply(cache: str, request: bytes, fact: Fact, expiry: int) -> bytes:
    """A reply repeats the request byte for byte, because a client has chosen the name in it. An unknown user is in no
    group except the primary one that the client sends."""
    words = fact
    if cache == GROUPS:
        words = (str(len(fact)), *fact)
    elif cache == ID_TO_NAME:
        words = ("\\x" + (fact[0] if fact else _NOBODY).encode("utf-8", "surrogateescape").hex(),)
    return request.removesuffix(b"\n") + f" {' '.join((str(expiry), *words))}\n".encode()
