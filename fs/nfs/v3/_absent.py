"""What a volume's service needs of NFSv3."""

from __future__ import annotations

import contextlib
from contextlib import AbstractContextManager

from fs.model import LockRecovery

REPORT = "statd.json"
"""This file is in the volume's run directory while hactl-statd runs."""


class NoNfs3:
    """All methods do nothing. Only the worker thread may call them, unless they say otherwise."""

    def prepare(self) -> None:
        """Does what needs neither the disk nor the right to serve."""

    def starting(self) -> AbstractContextManager[None]:
        """Surrounds the start of nfsd."""
        return contextlib.nullcontext()

    def resume(self) -> None:
        """Starts whatever is missing while nfsd runs."""

    def opened(self) -> None:
        """Must be called whenever the floating IP was opened."""

    def tend_grace(self) -> LockRecovery:
        """Ends lockd's grace period when that is due, and describes it until then. The volume must be served."""
        return LockRecovery()

    def fault(self) -> str | None:
        """Describes what `resume` would repair. May be called by any thread."""
        return None

    def stopping(self) -> None:
        """Must be called before nfsd stops, when the floating IP is closed."""

    def stopped(self) -> NoNfs3:
        """Must be called after nfsd has stopped. Returns the object to use from now on."""
        return self

    def close(self) -> None:
        """hactld ends, and NFSv3 locking continues. May be called by any thread."""
