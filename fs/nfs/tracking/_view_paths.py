"""How the recorder learns the paths of views, which hactld mounts only when a client needs them (`exports/views.py`).

The recorder writes the identity from a file handle to a pipe. hactld answers with a symbolic link of that name, whose
target is the view's path, quoted for the kernel. Either process may restart, so the recorder repeats its questions.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress

from fs.kernel.words import quote
from fs.shared._libc import Descriptor

REFUSED = b"refused"
"""The answer for an identity that belongs to no view."""
ONCE = b"once "
"""Precedes the path in an answer that is good for only one request."""
_DIGITS = 32
_WITH_UUID = (b"6 \\x", b"7 \\x")


def identity_in(key: bytes) -> str | None:
    """Returns the UUID in a key of the cache `nfsd.fh`, in hexadecimal. It follows an optional inode number."""
    digits = key[-_DIGITS:]
    return digits.decode() if key.startswith(_WITH_UUID) and digits.isalnum() else None


class ViewPaths:
    def __init__(self, run: str) -> None:
        self._links, self._pipe = f"{run}/view-paths", f"{run}/view-requests"

    def read(self, identity: str) -> bytes | None:
        try:
            return os.readlink(os.fsencode(f"{self._links}/{identity}"))
        except FileNotFoundError:
            return None

    def ask(self, identities: Iterable[str]) -> None:
        # An error means that hactld does not listen, or is behind.
        with suppress(OSError), Descriptor(os.open(self._pipe, os.O_WRONLY | os.O_NONBLOCK | os.O_CLOEXEC)) as pipe:
            for identity in identities:
                os.write(pipe, identity.encode())

    def listen(self) -> int:
        """Returns a descriptor for `questions`. It is open for writing too, so that it never reports an end."""
        os.makedirs(self._links, 0o700, exist_ok=True)
        with suppress(FileExistsError):
            os.mkfifo(self._pipe, 0o600)
        return os.open(self._pipe, os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)

    @staticmethod
    def questions(pipe: int) -> list[str]:
        text = os.read(pipe, 1024 * _DIGITS).decode()
        return [text[start : start + _DIGITS] for start in range(0, len(text), _DIGITS)]

    def answer(self, identity: str, path: str | None, *, once: bool = False) -> None:
        target = REFUSED if path is None else ONCE * once + quote(path).encode()
        if self.read(identity) != target:
            self.withdraw([identity])
            os.symlink(target, f"{self._links}/{identity}")

    def withdraw(self, identities: Iterable[str]) -> None:
        for identity in identities:
            with suppress(FileNotFoundError):
                os.unlink(f"{self._links}/{identity}")

    def withdraw_all(self) -> None:
        with suppress(FileNotFoundError):
            self.withdraw(os.listdir(self._links))
