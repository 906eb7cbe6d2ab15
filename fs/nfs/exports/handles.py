"""How a volume's handle generation enters its file handles (pure).

A file handle names its export by a number or a UUID, and nfsd answers ESTALE if `nfsd.fh` does not know that. Another
generation gives every node of the tree another identity. Generation 0 changes none. The identities of snapshots stay,
because their contents never change.

nfsd looks up the number 0 for PUTROOTFH, so that number must always lead somewhere, and the handles of generation 0 do
not become stale automatically. In other generations it leads to the *entrance*: an empty directory that no client may
read, and that is exported with the root's new number. PUTROOTFH therefore returns the handle of the real root. An old
handle of a file is stale there because of NFSEXP_V4ROOT, and the old root is stale for the client because its inode
number has changed.

Linux continues from the handle that it got (`nfs4_xdr_enc_lookup_root` in fs/nfs/nfs4xdr.c). Other clients send LOOKUP
directly after PUTROOTFH, so the recorder leads their addresses to the real root (`tracking/_kernel.py`).
"""

from __future__ import annotations

import hashlib


def in_generation(identity: int | bytes, generation: int) -> int | bytes:
    """Different identities stay different. Clients keep the result, so it must be the same in every release."""
    if isinstance(identity, int):
        return identity ^ root_number(generation)
    return bytes(a ^ b for a, b in zip(identity, _mask(generation), strict=False))


def root_number(generation: int) -> int:
    """Returns the number of the NFSv4 root. Only that of generation 0 is small enough to be an administrator's."""
    return int.from_bytes(_mask(generation)[:4]) | 1 << 31 if generation else 0


def _mask(generation: int) -> bytes:
    return hashlib.sha256(f"hactl generation {generation}".encode()).digest()[:16] if generation else bytes(16)
