"""Errors of a volume's file system, export and address."""

from __future__ import annotations


class FsError(Exception):
    """A step failed. The text says what happened and what to do next."""

    def __init__(self, volume: str, what: str, next_action: str) -> None:
        super().__init__(f"{volume}: {what}; {next_action}")


class NotPossible(FsError):
    """A precondition does not hold; nothing was changed."""


class Busy(FsError):
    """Something still uses the file system or its device."""


class NotConfirmed(FsError):
    """The kernel neither confirmed nor refused in time."""


class Tolerated:
    """Like `contextlib.suppress`, for the error numbers that have no exception class of their own."""

    def __init__(self, *numbers: int) -> None:
        self._numbers = numbers

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        return isinstance(error, OSError) and error.errno in self._numbers
