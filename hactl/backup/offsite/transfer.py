"""The calls of rsync that bring a directory at the second site into line with a snapshot."""

from __future__ import annotations

import errno
import os
import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

from hactl.backup.offsite.scan import SnapshotScan
from hactl.backup.offsite.shell import SiteShell
from hactl.backup.programs import ProgramFailed

RSYNC = ("rsync", "-aHAX", "--numeric-ids", "--one-file-system", "--modify-window=-1", "--exclude=/.hactl-*")
_ITEMS = ("--outbuf=L", "--out-format=%i %n/")
_ITEM = re.compile(r"([<>ch.*][a-zA-Z+.? ]{10}) (.*?)/+")
_ESCAPE = re.compile(rb"\\#([0-3][0-7]{2})")
_SOME_FAILED = 23
_PATH_MAX, _PATH_TOO_LONG = 4096, os.strerror(errno.ENAMETOOLONG)
_OVERFLOW = "filename overflows max-path len"


class Item(NamedTuple):
    """`change` is explained at --itemize-changes in rsync(1)."""

    change: str
    path: bytes

    @property
    def is_sent(self) -> bool:
        return self.change.startswith("<f")

    @property
    def is_new(self) -> bool:
        return self.change.endswith("+")

    @property
    def is_copied_there(self) -> bool:
        """rsync takes the contents from an earlier copy, in which the file has other attributes."""
        return self.change.startswith("cf")


@dataclass(slots=True)
class _Messages:
    """Sorts the output of one rsync. `root` is the path of the snapshot."""

    root: bytes
    on_item: Callable[[Item], None]
    failed: set[bytes] = field(default_factory=set)
    has_errors: bool = False
    has_long_paths: bool = False

    def __call__(self, line: str) -> bool:
        if item := _ITEM.fullmatch(line):
            self.on_item(Item(item[1], _unescape(item[2])))
            return True
        if line.startswith(_OVERFLOW):
            self.has_long_paths = True
            return True
        if line.startswith(("rsync: ", "ERROR")):
            self.has_errors = True
            # The name of an attribute may follow the path, and both may contain quotes.
            rest = _unescape(line).partition(b'"' + self.root + b"/")[2]
            self.failed.update(rest[: quote.start()] for quote in re.finditer(b'"', rest))
        return False


def _unescape(text: str) -> bytes:
    return _ESCAPE.sub(lambda found: bytes([int(found[1], 8)]), os.fsencode(text))


def _hiding(path: bytes, why: str) -> bytes:
    """Returns the filter rule. A backslash is an escape only in a pattern that has a wildcard."""
    if why != _PATH_TOO_LONG:
        return b"H /%b\0" % (re.sub(rb"[*?[\\]", rb"\\\g<0>", path) if re.search(rb"[*?[]", path) else path)
    # A pattern has the limit of a path, so this one has no anchor and no escapes. All that it matches is as long.
    return b"H %b\0" % re.sub(rb"[*[\\]", b"?", path) if len(path) < _PATH_MAX else b""


def listed(paths: Iterable[bytes]) -> bytes:
    """Returns the input for --files-from, which skips a name that begins with # or ;."""
    return b"".join(b"./%b\0" % path for path in paths)


@dataclass(slots=True, kw_only=True)
class Transfer:
    """`below` is the directory at the second site. A file that turns out to be unreadable is added to `scan.lacks`, and
    the call is repeated without it. The methods raise HaError or OSError."""

    shell: SiteShell
    scan: SnapshotScan
    below: str
    last_sent: bytes = b""

    def tree(self, *options: str, doing: str, on_item: Callable[[Item], None] = lambda item: None) -> None:
        """Creates, deletes and links files, and sets their attributes. It takes the contents of a file for right if its
        size and time are, and it never separates names that are hard links at the destination."""

        def hidden() -> bytes:
            return b"".join(_hiding(path, why) for path, why in self.scan.lacks.items())

        # rsync reports a path beyond PATH_MAX before it consults the filter, and would then delete nothing.
        deleting = "--delete", *["--ignore-errors"] * (_PATH_TOO_LONG in self.scan.lacks.values())
        self._rsync(("--sparse", *deleting, "--from0", "--filter=merge -", *options), hidden, doing, on_item)

    def files(self, paths: list[bytes], *options: str, doing: str) -> list[Item]:
        items: list[Item] = []
        if paths:
            options = "--from0", "--files-from=-", *options
            self._rsync(options, lambda: listed(filter(self.scan.has, paths)), doing, items.append)
        return items

    def _rsync(
        self, options: Iterable[str], given: Callable[[], bytes], doing: str, on_item: Callable[[Item], None]
    ) -> None:
        def note(item: Item) -> None:
            self.last_sent = item.path if item.is_sent else self.last_sent
            on_item(item)

        access, target = self.shell.rsync_access(f"cd {self.below}")
        argv = [*RSYNC, *_ITEMS, *options, *access, "--", f"{self.scan.files}/", target]
        while True:
            messages = _Messages(bytes(self.scan.files), note)
            try:
                self.shell.call(argv, given=given(), doing=doing, on_line=messages)
                return
            except ProgramFailed as error:
                if error.status == _SOME_FAILED and messages.has_long_paths and not messages.has_errors:
                    return
                if not self.scan.try_reading(messages.failed):
                    raise
