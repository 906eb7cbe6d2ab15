"""What happened here is kept in memory, whatever becomes of the log."""

from __future__ import annotations

import errno

from hactl.journal import Journal


def test_a_log_that_takes_no_lines_stops_nobody() -> None:
    def full(line: str) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    journal = Journal(full, unix_ms=lambda: 5.0)
    journal.say("<4>lease lost")
    assert journal.last() == [{"number": 1, "unix_ms": 5, "text": "lease lost"}]
