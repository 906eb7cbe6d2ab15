"""The one rule of rolling upgrades: nothing uses a new feature or label format until all nodes run the same release.

The previous release refuses a newer label, so a primary that wrote one early would have no backup node. A node that is
down counts with the release that it last reported.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from fs.shared._atomic_file import write_atomic
from fs.shared.decode import structure
from hactl import __version__
from hactl.file_thread import FileThread


class Releases:
    """All methods run on the event loop."""

    def __init__(self, path: Path, files: FileThread, me: str) -> None:
        self._path, self._files = path, files
        self._stored: dict[str, str] = {}
        with suppress(OSError, ValueError):  # The nodes then count as unknown until they report.
            self._stored = structure(dict[str, str], json.loads(path.read_text()))
        self._reported = self._stored | {me: __version__}

    def note(self, node: str, version: str) -> None:
        self._reported[node] = version

    def differing(self, nodes: Iterable[str]) -> dict[str, str]:
        """Returns the release of each node that has another one than this node. It is empty if it is not known."""
        return {node: version for node in sorted(nodes) if (version := self._reported.get(node, "")) != __version__}

    async def store(self) -> None:
        """Raises HaError or OSError."""
        if (reported := dict(self._reported)) != self._stored:
            await self._files.result(lambda: write_atomic(self._path, json.dumps(reported), stable=True))
            self._stored = reported
