"""Applies the differences between a stock host and a Debian installation, which one file lists."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from hwlab.errors import LabError
from hwlab.paths import PACKAGE_DIR

DIFFERENCES = PACKAGE_DIR / "guest/stock-differences.txt"


class Difference(NamedTuple):
    kind: str
    subject: str
    value: str = ""


def differences() -> list[Difference]:
    lines = DIFFERENCES.read_text().splitlines()
    return [Difference(*line.split(maxsplit=2)) for line in lines if line and not line.startswith("#")]


def guest_files() -> frozenset[str]:
    """Returns the names of the files in hwlab/guest that determine a stock image."""
    return frozenset((DIFFERENCES.name, *(name for kind, _, name in differences() if kind == "file")))


def kernel_arguments(driver: str) -> list[str]:
    return [word for kind, word, _ in differences() if kind in ("boot", driver)]


def configure(tree: Path, files: Mapping[str, bytes]) -> None:
    """Each file is replaced rather than written to, because it is a hard link into the base tree."""
    for kind, subject, value in differences():
        if kind in ("boot", "uml"):
            continue
        path = tree / subject.lstrip("/")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.unlink(missing_ok=True)
        if kind == "file":
            path.write_bytes(files[value])
            path.chmod(0o755 if path.suffix == ".sh" else 0o644)
        elif kind == "link":
            path.symlink_to(value)
        elif kind == "text":
            path.write_text(value and f"{value}\n")
        elif kind != "none":
            raise LabError(f"{DIFFERENCES.name}: {kind!r} is not a kind of difference")
