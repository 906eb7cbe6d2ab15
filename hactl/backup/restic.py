"""Backs a snapshot up to a restic repository, checks the repository, and removes what has expired.

restic saves a snapshot even if it could not read some files, and the marks of `catalog.py` must be chosen before that.
A copy therefore expects to lack what the last one lacked, and makes another pass if it was wrong. That pass reads no
data again. It also tells a file that restic has only complained about, as after a repair, from one that it lacks.
"""

from __future__ import annotations

import json
import os
import re
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from fs.shared._libc import memfd_create
from hactl.backup import catalog
from hactl.backup.catalog import DAMAGE_HOST, INCOMPLETE, ResticBackup
from hactl.backup.destination import Copied, Damaged, DestinationFull, Postponed, SourceSnapshot
from hactl.backup.programs import BackupPrograms, ProgramFailed
from hactl.backup.progress import BackupMarkers
from hactl.backup.settings import DAY_S
from hactl.errors import HaError

PARTS = 20
"""A check reads one of so many parts of the data."""
DOUBTED = "-incomplete-"
"""This marker names a snapshot by its time in microseconds, from before it is saved until its marks prove right.
Release 0.5.0 has put the ID there."""
_PASSES = 4
_REPACKED = ("64M", "2G", "64G")
_LACKS_FILES, _IS_LOCKED = 3, 11
# restic 0.14 exits with 1 for all of these, and no release has an exit code for the last two.
_LOCKED = "repository is already locked"
_HAS_ERRORS = "repository contains errors"
_FULL = re.compile(r"(?i)no space left|quota ?exceeded|insufficient storage|cap.exceeded|storagefull|SSH_FX_FAILURE")
_COUNTER = re.compile(r"\[[0-9:]+\] +(.*)")
_STACK_FRAME = re.compile(r"(github\.com/|golang\.org/|main\.|runtime\.)\S+|\S+\.(go|s):[0-9]+")
_LOCK_POLLS = 60


@dataclass(slots=True, kw_only=True)
class ResticRepository:
    """See `Destination`."""

    programs: BackupPrograms
    volume: str
    markers: BackupMarkers

    def open(self) -> None:
        self.programs.settings.refuse_clear_password(self.volume)

    def copy(self, snapshot: SourceSnapshot) -> Copied:
        (description := snapshot.files.with_suffix(".description")).touch(0o600)
        description.write_bytes(snapshot.description)
        own = self._own()
        expected = own[-1].lack_tags if own else []
        for _ in range(_PASSES):
            unix_us = int(self.programs.clock() * 1e6)
            unreadable = self._save(snapshot, unix_us, expected, own)
            before, own = own, self._own()
            if set(own) <= set(before):
                raise HaError("restic has reported success, but the repository has no new snapshot")
            if catalog.lack_tags(unreadable) == expected:
                break
            expected = catalog.lack_tags(unreadable)
        else:
            raise HaError(f"restic has failed to read different files in each of {_PASSES} passes")
        self._end_doubts(own)
        with suppress(Postponed, ProgramFailed):  # The pruning tries again, and they count for nothing meanwhile.
            self._forget(catalog.disowned(own))
        future = ", ".join(each.id[:8] for each in own if each.unix_s > self.programs.clock() + 1)
        warning = future and f"`latest` is not this backup, because a clock was wrong; forget the later-dated {future}"
        return Copied(unreadable=tuple(unreadable), warning=warning)

    def _save(self, snapshot: SourceSnapshot, unix_us: int, lack_tags: list[str], own: list[ResticBackup]) -> list[str]:
        """Returns the paths that restic has complained about."""
        files, unreadable = snapshot.files, set()

        def on_message(message: Mapping[str, Any]) -> None:
            if message.get("message_type") == "status":
                self.programs.progress.note(_amount(message))
            elif message.get("message_type") == "error" and message.get("during") != "scan":
                unreadable.add(path := str(message.get("item")).removeprefix(f"{files}/"))
                self.programs.log(f"{path}: {_reason(message.get('error'))}")

        when = datetime.fromtimestamp(unix_us // 10**6, UTC).strftime("%Y-%m-%d %H:%M:%S")
        words = ["--host", self.volume + INCOMPLETE * bool(lack_tags), "--time", f"{when}.{unix_us % 10**6:06}"]
        words += [f"--tag={tag}" for tag in (*lack_tags, *catalog.replacing_tags(self._doubted(own)))]
        words += [f"--parent={each.id}" for each in own if each.unix_s <= unix_us / 1e6 + 1][-1:]
        words += ["--exclude", f"{files}/.hactl-*", str(files.with_suffix(".description")), str(files)]
        with suppress(OSError):  # A volume without a free inode must get its backup too.
            self.markers.set(f"{DOUBTED}{unix_us}", unix_us / 1e6)
        try:
            self._restic_when_free("backup", "--json", *words, on_message=on_message)
        except ProgramFailed as error:
            if error.status != _LACKS_FILES and _FULL.search(" ".join(error.lines)):
                advice = "give it more space, or keep fewer backups with --forget"
                raise DestinationFull(f"the repository is full; {advice}. {error}") from None
            if error.status != _LACKS_FILES or not unreadable:
                raise
        return sorted(unreadable)

    def _doubted(self, own: Iterable[ResticBackup]) -> list[ResticBackup]:
        named = self.markers.listed(DOUBTED)
        return [each for each in own if not _names(each).isdisjoint(named)]

    def _end_doubts(self, own: Iterable[ResticBackup]) -> None:
        """A marker without a snapshot stays for a day, because a former primary may still be saving that."""
        saved = {name for each in own for name in _names(each)}
        for name in self.markers.listed(DOUBTED):
            if name in saved or abs(self.programs.clock() - (self.markers.unix_s(DOUBTED + name) or 0)) > DAY_S:
                self.markers.remove(DOUBTED + name)

    def check(self, turn: int | None) -> None:
        """The repository itself records damage, so that no other volume prunes it, and no restore of a snapshot of
        this volume makes hactl forget it."""
        try:
            self._restic("check", "--read-data" if turn is None else f"--read-data-subset={turn % PARTS + 1}/{PARTS}")
        except ProgramFailed as error:
            if _HAS_ERRORS not in " ".join(error.lines):
                raise
            if not self._damage_notes():  # It raises if the errors were those of a lost connection.
                with suppress(HaError):
                    note = "--stdin", "--host", DAMAGE_HOST, "--time", "1970-01-02 00:00:00"
                    self._restic("backup", *note, given=str(error).encode())
            raise Damaged(str(error)) from None
        if turn is None and (notes := self._damage_notes()):
            with suppress(ProgramFailed):  # The repository is append-only, so nothing prunes it.
                self._forget(notes)

    def prune(self) -> str:
        self._expire()
        if self.programs.settings.forget:
            self._restic("prune", *self.programs.settings.prune_options)
        return ""

    def make_room(self) -> bool:
        """It removes only what the policy lets go, and the uploads of failed runs. Repacking needs space before it
        frees any, so it proceeds in growing portions, and one that does not fit is removed again."""
        has_expired = self._expire()
        self._restic("prune", "--max-repack-size=0")
        try:
            for size in _REPACKED if has_expired else ():
                self._restic("prune", "--max-unused=0", f"--max-repack-size={size}")
        except ProgramFailed:
            self._restic("prune", "--max-repack-size=0")
        return has_expired

    def _expire(self) -> bool:
        """Returns whether a backup has expired. The policy counts only complete backups for a complete one, and all
        backups for an incomplete one. A doubted snapshot might count wrongly, so it goes first."""
        if self._damage_notes(found := self._snapshots()):
            raise Damaged("a check of this repository has found damage, perhaps the check of another volume")
        own = self._own(found)
        unsound = {*catalog.disowned(own), *self._doubted(own)}
        if not self.programs.settings.forget:
            with suppress(ProgramFailed):  # The repository may be append-only.
                self._forget(unsound)
            return False
        self._forget(unsound)
        expired = self._expired(own, self.volume)
        if not all(each.complete for each in own):
            expired += [each for each in self._expired(own, self.volume, self.volume + INCOMPLETE) if not each.complete]
        self._forget(expired)
        return bool(expired)

    def _expired(self, own: list[ResticBackup], *hosts: str) -> list[ResticBackup]:
        """The backups of release 0.5.0 have one path, and later ones two, so restic's usual groups would part them."""
        paths = {path for each in own for path in each.paths if self._is_source(path)}
        words = [*(f"--host={host}" for host in hosts), *(f"--path={path}" for path in paths), "--group-by="]
        if not paths:
            return []
        policy = self.programs.settings.forget
        listed = self._restic("forget", "--dry-run", "--json", *policy, *words, capture=True)
        try:
            expired = {row["id"] for group in json.loads(listed or b"[]") or () for row in group["remove"] or ()}
        except (ValueError, TypeError, KeyError):
            raise HaError("restic has printed no list of expired snapshots") from None
        return [each for each in own if each.id in expired]

    def _forget(self, found: Iterable[ResticBackup]) -> None:
        if idents := [each.id for each in found]:
            self._restic("forget", *idents)

    def _snapshots(self) -> list[ResticBackup]:
        return catalog.snapshots(self._restic("snapshots", "--no-lock", "--json", capture=True))

    def _is_source(self, path: str) -> bool:
        return path.endswith(f"/{self.volume}.snapshot")

    def _own(self, found: list[ResticBackup] | None = None) -> list[ResticBackup]:
        found = self._snapshots() if found is None else found
        return [each for each in found if each.volume == self.volume and any(map(self._is_source, each.paths))]

    def _damage_notes(self, found: list[ResticBackup] | None = None) -> list[ResticBackup]:
        return [each for each in (self._snapshots() if found is None else found) if each.host == DAMAGE_HOST]

    def _restic_when_free(self, *words: str, on_message: Callable[[Mapping[str, Any]], None]) -> None:
        """The pruning of another volume usually takes minutes, which is not worth another snapshot."""
        progress = self.programs.progress
        end_s = time.monotonic() + progress.patience_s / 4
        while True:
            try:
                self._restic(*words, on_message=on_message)
                return
            except Postponed:
                if time.monotonic() > end_s:
                    raise
            progress.advance("waiting for another restic, which has locked the repository")
            time.sleep(progress.patience_s / 4 / _LOCK_POLLS)

    def _restic(
        self,
        *words: str,
        given: bytes = b"",
        capture: bool = False,
        on_message: Callable[[Mapping[str, Any]], None] = lambda message: None,
    ) -> bytes:
        """`restic unlock` removes only the locks of processes that are gone."""
        programs, said = self.programs, list[str]()

        def on_line(line: str) -> bool:
            if message := _json_object(line):
                on_message(message)
                if message.get("message_type") == "exit_error":
                    said.extend(programs.log(each) for each in str(message.get("message")).splitlines() if each)
            elif counter := _COUNTER.fullmatch(line):
                programs.progress.note(" ".join(counter[1].split()))
            elif not _STACK_FRAME.fullmatch(line):
                said.append(programs.log(line))
            return True

        for is_last in (False, True):
            # restic may exit before it has passed on the last words of ssh.
            with open(memfd_create("ssh"), errors="backslashreplace") as ssh_log:
                restic = programs.restic("-E", f"/proc/{os.getpid()}/fd/{ssh_log.fileno()}")
                try:
                    return programs.run([*restic, *words], given=given, capture=capture, on_line=on_line)
                except ProgramFailed as error:
                    if error.status == _LACKS_FILES or not (error.status == _IS_LOCKED or _LOCKED in " ".join(said)):
                        of_ssh = [programs.log(line.strip()) for line in ssh_log][-2:]
                        raise ProgramFailed(f"restic {words[0]}", error.status, of_ssh + _gist(said)) from None
            if not is_last:
                said.clear()
                programs.run([*programs.restic(), "unlock"])
        raise Postponed("another restic has locked the repository; the lock of a killed one lasts 30 minutes")


def _names(saved: ResticBackup) -> set[str]:
    return {saved.id, str(round(saved.unix_s * 1e6))}


def _json_object(line: str) -> dict[str, Any]:
    with suppress(ValueError):
        return dict(json.loads(line)) if line.startswith("{") else {}
    return {}


def _gist(said: list[str]) -> list[str]:
    """restic's last word begins with "Fatal:", and the lines before it are mostly its course. The log has them all."""
    fatal = [number for number, line in enumerate(said) if line.startswith("Fatal:")]
    return said[fatal[-1] :][:3] if fatal else said[-3:]


def _reason(error: object) -> str:
    """restic 0.14 gives the fields of Go's error instead of a message."""
    return str(error.get("message", error) if isinstance(error, dict) else error)


def _amount(status: Mapping[str, Any]) -> str:
    files, total, done, size = (
        status.get(key, 0) for key in ("files_done", "total_files", "bytes_done", "total_bytes")
    )
    return f"{files:,} of {total:,} files, {done >> 20:,} of {size >> 20:,} MiB"
