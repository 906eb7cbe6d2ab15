"""Reads the file with the cluster keys."""

from __future__ import annotations

import os

from nodewatch.config import keyring
from nodewatch.config.cluster import StartError


def read_keys(path: str, wanted: tuple[str, ...]) -> tuple[bytes, ...]:
    """The cluster keys that count, the one to seal under first: those of the ids `wanted`, or the file's first.
    Raises StartError."""
    try:
        mode = os.stat(path).st_mode
        with open(path, encoding="ascii") as file:
            text = file.read()
    except (OSError, UnicodeDecodeError) as error:
        raise StartError(f"cluster key {path}: {error}; copy it from another node, mode 0600") from error
    if mode & 0o077:
        raise StartError(f"cluster key {path}: other users can read it (mode {mode & 511:04o}); run `chmod 600 {path}`")
    try:
        return keyring.choose(keyring.parse(text), wanted)
    except keyring.BadKeys as error:
        raise StartError(f"cluster key {path}: {error}; copy it from a node that is in the cluster") from error
