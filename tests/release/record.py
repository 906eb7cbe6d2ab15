"""The record of a release. It is a file of JSON lines, to which several processes append."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from pathlib import Path

RECORD = "records/release.jsonl"


@dataclass(frozen=True, kw_only=True)
class Result:
    """The end of one test. A skipped test has not passed."""

    test: str
    passed: bool
    commit: str
    date: str
    seconds: int
    kernels: list[str]
    error: str = ""
    """Where and why it failed. The full logs stay on the machine that ran it."""


@dataclass(frozen=True, kw_only=True)
class Fix:
    """The changes between the previous fix and `commit` void the earlier results of these tests."""

    voids: list[str]
    commit: str
    why: str


@dataclass(frozen=True, kw_only=True)
class Explanation:
    """Why these tests failed so far, although no fix was made for them."""

    explains: list[str]
    why: str


@dataclass(frozen=True, kw_only=True)
class Run:
    """One call of the release command, in seconds since 1970."""

    began: int
    ended: int
    commit: str


Entry = Result | Fix | Explanation | Run
_BY_KEY: dict[str, type[Entry]] = {"test": Result, "voids": Fix, "explains": Explanation, "began": Run}


def read(path: Path, release: str | None = None) -> list[Entry]:
    """Returns the entries of one release, or of all."""
    entries = []
    for fields in map(json.loads, path.read_text().splitlines() if path.exists() else ()):
        if release in (fields.pop("release"), None):
            [kind] = (kind for key, kind in _BY_KEY.items() if key in fields)
            entries.append(kind(**fields))
    return entries


def append(path: Path, release: str, entry: Entry) -> None:
    fields = {name: value for name, value in asdict(entry).items() if (name, value) != ("error", "")}
    with path.open("ab", buffering=0) as record:
        record.write(json.dumps({"release": release, **fields}).encode() + b"\n")
