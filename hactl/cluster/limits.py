"""How often the nodes report, and how long the leader waits for one that makes no progress. Pure."""

from __future__ import annotations

from nodewatch.config.timing import TimingRow

REPEAT_S = 1.0
"""How often a node looks whether its report changed or must be sent again, and the leader decides again."""
PROGRESS_MS = 4000
REPORTED_MS = 2 * round(REPEAT_S * 1000)
"""Progress reaches the leader's next decision within this time."""


def progress_limit_ms(overdue_ms: int, daemon_hang_ms: int) -> int:
    """A pause that node watch tolerates, of a host or of its hactld, must not count as a hang."""
    return max(PROGRESS_MS, 2 * overdue_ms, daemon_hang_ms + REPORTED_MS)


def progress_table(overdue_ms: int, daemon_hang_ms: int) -> list[TimingRow]:
    """Rows for `hactl timing`: how long a volume waits for a node that hangs."""
    best = progress_limit_ms(overdue_ms, daemon_hang_ms)
    worst = best + REPORTED_MS
    because = (
        f"max({PROGRESS_MS}, 2 * {overdue_ms}, {daemon_hang_ms} + {REPORTED_MS}) without a finished step, a disk "
        f"reply, completed I/O or use of a CPU; reports and decisions are at most {REPEAT_S:g} s apart; only if "
        "another node is ready"
    )
    return [
        TimingRow("volume withdrawn from a node that hangs", best, worst, because),
        TimingRow("node revoked that does not release it", 2 * best, 2 * worst, "as long again; then its lease ends"),
    ]
