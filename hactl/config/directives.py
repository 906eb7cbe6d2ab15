"""Standing orders of administrators: drained nodes and maintenance mode.

The leader numbers each directive. Every node reports all that it knows, and keeps the newest one for each subject on
its disk. A command succeeds only when every reachable node has stored it, so the next leader knows it. A node that was
away learns it from the first report that it receives.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from pathlib import Path

from fs._atomic_file import write_atomic
from hactl.file_thread import FileThread
from nodewatch.decode import FromAnyRelease, structure

_log = logging.getLogger(__name__)

MAINTENANCE = "maintenance"


def drain_of(number: int) -> str:
    """The subject of a drain. A later node may get the same name, but never the same number."""
    return f"drain {number}"


@dataclass(frozen=True, slots=True, kw_only=True, order=True)
class Directive(FromAnyRelease):
    """Of two for one subject, the greater one is newer."""

    term: int = 0
    number: int = 0
    on: bool = False
    by: str = ""
    until_unix_ms: int = 0
    """0 means that it does not expire."""

    def in_force(self, now_unix_ms: float) -> bool:
        return self.on and (not self.until_unix_ms or now_unix_ms < self.until_unix_ms)


class Directives:
    """All methods run on the event loop."""

    def __init__(self, path: Path, files: FileThread) -> None:
        self._path, self._files = path, files
        self.known = self._load()
        self._stored = self.known

    def _load(self) -> dict[str, Directive]:
        try:
            return structure(dict[str, Directive], json.loads(self._path.read_text()))
        except FileNotFoundError:
            return {}
        except (OSError, ValueError) as error:
            _log.warning("%s is ignored, and will be restored from the other nodes: %s", self._path, error)
            return {}

    def __getitem__(self, subject: str) -> Directive:
        return self.known.get(subject, Directive())

    @property
    def are_stored(self) -> bool:
        return self._stored == self.known

    def issue(self, subject: str, term: int, *, on: bool, by: str, until_unix_ms: int = 0) -> None:
        """Only the leader of `term` may call this."""
        before = self[subject]
        term, number = max(term, before.term), before.number + 1
        self.learn({subject: Directive(term=term, number=number, on=on, by=by, until_unix_ms=until_unix_ms)})

    def learn(self, reported: Mapping[str, Directive]) -> bool:
        """Returns whether any of them is new."""
        newer = {subject: directive for subject, directive in reported.items() if directive > self[subject]}
        if newer:
            self.known = self.known | newer
        return bool(newer)

    async def store(self) -> None:
        """Raises HaError or OSError. The directives apply even if they cannot be stored."""
        known = self.known
        text = json.dumps({subject: asdict(directive) for subject, directive in known.items()})
        await self._files.result(lambda: write_atomic(self._path, text, stable=True))
        self._stored = known
