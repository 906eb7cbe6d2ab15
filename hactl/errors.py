"""What hactl raises on purpose. Each text says what happened, to what, and what to do next.

The packages below have families of their own (`fencing.errors`, `fs.errors`); the executor of a volume turns those into
`StepFailed` values, so that the cores never see an exception.
"""

from __future__ import annotations

from enum import IntEnum, StrEnum


class Exit(IntEnum):
    OK = 0
    REFUSED = 1
    """Refused or failed; nothing is left half done."""
    USAGE = 2
    """A wrong command line, file or permission; nothing was changed."""
    UNKNOWN = 3
    """It began, but the outcome is not known; see `hactl status`."""
    UNREACHABLE = 4
    """hactld on this node does not answer."""
    DEGRADED = 5
    """`status --check`, `check` or `preflight` found a problem."""


class RefusalCode(StrEnum):
    """Why a request was refused, for callers that react to the cause. It travels beside the text."""

    OTHER = "other"
    BUSY = "busy"
    """The cause normally passes within seconds, so the same request can be repeated."""
    EXPORTS_CHANGED = "exports-changed"
    """The request rests on exports that another command has changed."""
    ALREADY_THERE = "already-there"
    """The volume is already assigned to the target of the move."""


class HaError(Exception):
    """All of them. `code`: the exit code of a command of `hactl` that ends with it."""

    code = 1


class ConfigFileError(HaError):
    """hactl.toml or the key file of this node cannot be used, or not changed as wanted. Nothing was changed."""

    code = 2


class RequestRefused(HaError):
    """The request cannot be carried out now (wrong state, unknown volume, not permitted). Nothing was changed."""

    def __init__(self, text: str, refusal: RefusalCode = RefusalCode.OTHER) -> None:
        super().__init__(text)
        self.refusal = refusal


class NoAnswer(HaError):
    """A command was sent and not answered: it may have been carried out."""

    code = 3


class CommandFailed(HaError):
    """Ends the command with this exit code."""

    def __init__(self, text: str, code: Exit) -> None:
        super().__init__(text)
        self.code = int(code)
