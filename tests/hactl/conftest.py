"""Stand-ins that several tests of hactld share."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from hactl.file_thread import FileThread

T = TypeVar("T")


class PromptFiles(FileThread):
    """Runs each call at once, without a thread or an event loop."""

    def __init__(self) -> None:
        super().__init__()

    def write(self, what: str, call: Callable[[], object]) -> None:
        call()

    async def result(self, call: Callable[[], T]) -> T:
        return call()
