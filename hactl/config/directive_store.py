"""The replicated map from each subject to its directive.

The leader numbers each directive. Every node reports all that it knows, and keeps the newest one for each subject on
its disk. A command succeeds only when every reachable node has stored it, so the next leader knows it. A node that was
away learns it from the first report that it receives. A subject is never removed, because a node that returns would
bring an older directive back.

Subjects with secrets are kept in secrets.json, and all others in directives.json. Release 0.5.0 had its secrets there
too, and they leave it only after secrets.json was written. A crash between the two writes therefore loses nothing, and
neither does a disk that has no room for the new file. Only root can read the files, and no former text stays behind.
"""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from fs.shared.decode import structure
from hactl.config.directives import NO_DIRECTIVE, Directive
from hactl.errors import HaError
from hactl.file_thread import FileThread
from nodewatch.consensus import _reserved_file

_log = logging.getLogger(__name__)

_STEP_MIN_MS, _STEP_MAX_MS = 5000, 60_000
"""`spent_ms` grows by a tenth at a time, within these limits, because each step is written to every node's disk."""


class _DirectiveFile:
    def __init__(self, path: Path, files: FileThread) -> None:
        self._path, self._files = path, files
        self.content = self._load()
        """It is None if the file is damaged, or if the last write has failed."""

    def _load(self) -> dict[str, Directive] | None:
        try:
            return structure(dict[str, Directive], json.loads(self._path.read_text()))
        except FileNotFoundError:
            return {}
        except (OSError, ValueError) as error:
            _log.warning("%s is ignored, and will be restored from the other nodes: %s", self._path, error)
            return None

    async def reserve(self) -> None:
        with suppress(HaError, OSError):  # The check of the state directory reports it.
            await self._files.result(lambda: _reserved_file.reserve(self._path, "{}", mode=0o600, secret=True))

    async def write(self, content: dict[str, Directive]) -> None:
        if content != self.content:
            self.content, text = None, json.dumps({subject: each.record() for subject, each in content.items()})
            await self._files.result(lambda: _reserved_file.write(self._path, text, mode=0o600, secret=True))
            self.content = content


class Directives:
    """All methods run on the event loop."""

    def __init__(
        self,
        directory: Path,
        files: FileThread,
        changed: Callable[[], None] = lambda: None,
        secret: tuple[str, ...] = (),
    ) -> None:
        """`changed` is called when a directive was learned or stored. The subjects with secrets begin with `secret`."""
        self._changed, self._secret = changed, secret
        self._orders = _DirectiveFile(directory / "directives.json", files)
        self._secrets = _DirectiveFile(directory / "secrets.json", files)
        self.known = orders = self._orders.content or {}
        self.known = orders | self._newer(self._secrets.content or {})
        self._stored = {} if self._with_secrets(orders) else self.known
        self._unstored = asyncio.Event()
        self._began_ms: dict[tuple[str, tuple[int, int]], int] = {}
        """When each running duration began on the monotonic clock, by subject and serial."""

    def _newer(self, directives: Mapping[str, Directive]) -> dict[str, Directive]:
        return {subject: directive for subject, directive in directives.items() if directive > self[subject]}

    def _with_secrets(self, directives: Mapping[str, Directive]) -> dict[str, Directive]:
        return {subject: directive for subject, directive in directives.items() if subject.startswith(self._secret)}

    def __getitem__(self, subject: str) -> Directive:
        return self.known.get(subject, NO_DIRECTIVE)

    @property
    def are_stored(self) -> bool:
        return self._stored == self.known

    def issue(self, subject: str, directive: Directive, term: int, base: int = 0) -> Directive:
        """Numbers the directive above all earlier ones, and returns it. `term` and `base` are the leader's: a hactld
        that restarted within its term may not know the numbers that it used before."""
        before = self[subject]
        self.learn({subject: replace(directive, term=max(term, before.term), number=max(base, before.number) + 1)})
        return self[subject]

    def learn(self, reported: Mapping[str, Directive]) -> None:
        if newer := self._newer(reported):
            self.known = self.known | newer
            self._unstored.set()
            self._changed()

    def counted(self, subject: str, now_ms: int) -> Directive:
        """Returns the directive with all the time that it has spent. `now_ms` is monotonic."""
        directive = self[subject]
        age_ms = now_ms - self._began_ms.get((subject, directive.serial), now_ms)
        return replace(directive, spent_ms=min(max(directive.spent_ms, age_ms), directive.lasts_ms))

    def count_time(self, now_ms: int) -> None:
        """Must be called about once a second."""
        running = (name for name, each in self.known.items() if each.spent_ms < each.lasts_ms and not each.done)
        counts = {subject: self.counted(subject, now_ms) for subject in running}
        self._began_ms = {(subject, each.serial): now_ms - each.spent_ms for subject, each in counts.items()}
        for subject, count in counts.items():
            before_ms = self[subject].spent_ms
            if count.spent_ms >= min(before_ms + min(max(before_ms // 10, _STEP_MIN_MS), _STEP_MAX_MS), count.lasts_ms):
                self.learn({subject: count})

    async def reserve(self) -> None:
        """Allocates room for a few dozen directives, so that they can be stored on a full disk."""
        await self._orders.reserve()
        await self._secrets.reserve()

    async def store(self) -> None:
        """Waits until there is something to store, and stores it. Raises HaError or OSError. The directives apply even
        if they cannot be stored."""
        while self.are_stored:
            self._unstored.clear()
            await self._unstored.wait()
        known = self.known
        try:
            await self._secrets.write(self._with_secrets(known))
        except (HaError, OSError):
            await self._orders.write(known)
            raise
        await self._orders.write({subject: known[subject] for subject in known if not subject.startswith(self._secret)})
        self._stored = known
        self._changed()
