"""Every duration that node watch is built on, the promises that they must keep together, and the table of a takeover.

The rules R1 to R11 that are named here are in `lease/own.py`.
"""

from __future__ import annotations

import math
from dataclasses import asdict, dataclass

ROUNDING_MS = 4
WATCHDOG_TICK_MS = 1000
"""Watchdogs count in whole seconds, and need not reset in the middle of one."""
POWER_RUNS = 3
"""Runs of a fence agent until a node's power is known to be off: status, off, status."""
ANSWER_MS = 100
"""A node that is about to lose its lease takes no more requests for so long before it closes its gates, and answers
those that run. No value of `Timing` can be wrong for it: nothing is renewed then (R4), and R9 may end it sooner.
`core/pace.py` halves it for a quick lease, and extends it if the lease can spare more."""
REGRACE_MS = 1500
"""Clients that were cut off from nfsd for this long need a new grace period. An idle Linux client is silent for up to
8.3 s of the shortest NFS lease, which is 10 s (`fs/nfs/grace.py`)."""
FIRST_OPEN_MS = 2500
"""The same limit for a new nfsd, counted from its start. It is longer, because no client has an NFS lease there yet."""
STAGGER_MS = 100
"""Between the candidacies of two neighbours in rank: longer than a round of votes with its fsync takes."""


@dataclass(frozen=True, slots=True)
class TimingRow:
    """One phase, counted from the fault (or from what `because` says), in ms."""

    phase: str
    best_ms: int
    worst_ms: int
    because: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Timing:
    heartbeat_ms: int = 200
    overdue_ms: int = 800
    lease_ms: int = 1700
    gate_lifetime_s: int = 1
    gate_slack_ms: int = 400
    drift_percent: int = 5
    daemon_hang_ms: int = 2000
    daemon_restart_ms: int = 10_000
    head_start_ms: int = 300
    """With a witness: so much later does a side race that serves nothing."""

    @property
    def guard_ms(self) -> int:
        """How long after a node was last heard its lease must have ended, on any other node's clock."""
        return self._elsewhere_ms(self.lease_ms)

    def _elsewhere_ms(self, here_ms: int) -> int:
        """What another node must count to be sure that `here_ms` have passed on the first one's clock."""
        drift = self.drift_percent
        return math.ceil(here_ms * (100 + drift) / (100 - drift)) + ROUNDING_MS

    @property
    def shut_ms(self) -> int:
        """R9: how old the newest acknowledged heartbeat may be before a node that runs shuts its own gates."""
        return min(self.lease_ms, self.overdue_ms + self.heartbeat_ms)

    @property
    def finish_ms(self) -> int:
        """How long running requests may take before a gate closes. A host that may pause for longer also answers more
        slowly. The limit is below `REGRACE_MS`, so that a hactld which recovers meanwhile can keep its nfsd."""
        return min(max(ANSWER_MS, self.overdue_ms // 8), 1000)

    @property
    def shut_guard_ms(self) -> int:
        """How long after a node was last heard it must have shut its gates, if it runs, on any other node's clock."""
        return self._elsewhere_ms(self.shut_ms)

    @property
    def quick_heartbeat_ms(self) -> int:
        """Of nodes that are quick: `core/pace.py`. All releases must agree on these values, for R11 rests on what
        the others take for the length of a quick lease."""
        return self.heartbeat_ms * 21 // 40  # 105 of 200: fewer than ten a second

    @property
    def quick_overdue_ms(self) -> int:
        return self.overdue_ms // 2

    @property
    def quick_lease_ms(self) -> int:
        """As long as it can be and yet have ended, on any clock, when its node is overdue."""
        return (self.quick_overdue_ms - ROUNDING_MS) * (100 - self.drift_percent) // (100 + self.drift_percent)

    @property
    def can_be_quick(self) -> bool:
        """Acknowledgements come up to two heartbeats after what they acknowledge left, and one may get lost."""
        return self.quick_lease_ms >= 3 * self.quick_heartbeat_ms

    @property
    def quick_saves_ms(self) -> int:
        """So much earlier than `guard_ms` has the lease of a quick node ended."""
        return self.guard_ms - self._elsewhere_ms(self.quick_lease_ms)

    @property
    def fence_early_ms(self) -> int:
        """How long before the end of the last lease the disk may be fenced for the sake of the old node's clients."""
        return self.guard_ms - self.shut_guard_ms

    @property
    def gate_ms(self) -> int:
        """The longest that the kernel keeps a gate open after a renewal."""
        return self.gate_lifetime_s * 1000 + self.gate_slack_ms

    @property
    def watchdog_s(self) -> int:
        """The watchdog resets a node that should have stopped and did not for so long. Until then each part had its
        chance: a new node watch to hold a lease again, a hung hactld to be noticed, a restarted one to come back."""
        return math.ceil((self.guard_ms + self.daemon_hang_ms + self.daemon_restart_ms) / 1000)

    @property
    def reset_after_ms(self) -> int:
        """Where the watchdog is a level of fencing: how long after the last possible end of a node's lease the node has
        been reset, or has let go of every volume, on any other node's clock.

        By D5 the last pat comes before the end of the lease. One more reload there may be after it: the kernel makes it
        when node watch dies with the device open (D6: the next node watch opens it only when it may pat)."""
        return self._elsewhere_ms(2 * self.watchdog_s * 1000 + WATCHDOG_TICK_MS)

    def watchdog_violations(self, real_s: int) -> list[str]:
        """As `violations`, for a watchdog that others count on: `real_s` is what the device took."""
        if real_s == self.watchdog_s:
            return []
        return [
            f"the device resets after {real_s} s, not after guard_ms + daemon_hang_ms + daemon_restart_ms = "
            f"{self.guard_ms} + {self.daemon_hang_ms} + {self.daemon_restart_ms} = {self.watchdog_s} s: other nodes "
            f"assume a reset 2 * {self.watchdog_s} + {WATCHDOG_TICK_MS // 1000} s after the node lease ends, but it "
            f"may take 2 * {real_s} + {WATCHDOG_TICK_MS // 1000} s"
        ]

    def violations(self) -> list[str]:
        """Every promise that these values break, with its arithmetic; empty = they are good."""
        found = [
            f"{name} = {value} must be between {low} and {high}"
            for name, value, low, high in (
                ("heartbeat_ms", self.heartbeat_ms, 20, 5000),
                ("overdue_ms", self.overdue_ms, 60, 60_000),
                ("lease_ms", self.lease_ms, 100, 120_000),
                ("gate_lifetime_s", self.gate_lifetime_s, 1, 60),
                ("gate_slack_ms", self.gate_slack_ms, 0, 5000),
                ("drift_percent", self.drift_percent, 0, 20),
                ("daemon_hang_ms", self.daemon_hang_ms, 500, 60_000),
                ("daemon_restart_ms", self.daemon_restart_ms, 0, 600_000),
                ("head_start_ms", self.head_start_ms, 0, 60_000),
            )
            if not low <= value <= high
        ]
        if found:
            return found
        beat, gate = self.heartbeat_ms, self.gate_ms
        if self.overdue_ms < 3 * beat:
            found.append(
                f"overdue_ms = {self.overdue_ms} < 3 * heartbeat_ms = {3 * beat}: two lost packets would "
                f"make a healthy node overdue; set overdue_ms to at least {3 * beat} or heartbeat_ms to at most "
                f"{self.overdue_ms // 3}"
            )
        needed = gate + beat + beat // 2
        if self.lease_ms < needed:
            found.append(
                f"lease_ms = {self.lease_ms} < gate_lifetime_s * 1000 + gate_slack_ms + 1.5 * heartbeat_ms = "
                f"{self.gate_lifetime_s * 1000} + {self.gate_slack_ms} + {beat + beat // 2} = {needed}: an "
                "acknowledgement comes up to one heartbeat late, so the gate could never be renewed in time; set "
                f"lease_ms to at least {needed}"
            )
        if self.gate_lifetime_s * 1000 < 3 * beat:
            found.append(
                f"gate_lifetime_s * 1000 = {self.gate_lifetime_s * 1000} < 3 * heartbeat_ms = {3 * beat}: "
                "two lost packets would close the gate of a healthy node; lower heartbeat_ms or raise gate_lifetime_s"
            )
        return found

    def witness_violations(self) -> list[str]:
        """As `violations`, for a cluster with a witness: the head start must decide the race, and cost nothing."""
        found = []
        beat, spent = self.heartbeat_ms, self.overdue_ms + self.head_start_ms + 2 * STAGGER_MS
        least_ms = beat + beat // 8
        if self.head_start_ms < least_ms:
            found.append(
                f"head_start_ms = {self.head_start_ms} < 1.125 * heartbeat_ms = {least_ms}: the side without "
                "volumes can detect a split that much earlier, and win the race for the quorum witness; set "
                f"head_start_ms to at least {least_ms}"
            )
        if spent > self.guard_ms:
            most_ms = self.head_start_ms - spent + self.guard_ms
            found.append(
                f"lease_ms = {self.lease_ms} is too short for a quorum witness: overdue_ms + head_start_ms + "
                f"{2 * STAGGER_MS} (claim, vote, revocation) = {spent} > {self.guard_ms}, when the failed node's "
                f"lease must have ended; set lease_ms to at least {self._shortest_lease_ms(spent)}"
                + (f" or head_start_ms to at most {most_ms}" if most_ms >= least_ms else "")
            )
        return found

    def _shortest_lease_ms(self, guard_ms: int) -> int:
        """The smallest `lease_ms` whose guard time is at least `guard_ms`."""
        drift = self.drift_percent
        return (guard_ms - ROUNDING_MS - 1) * (100 - drift) // (100 + drift) + 1

    def fencing_table(self) -> list[TimingRow]:
        """More rows, for a cluster that has the watchdog as a level of fencing."""
        worst = self.guard_ms + self.reset_after_ms
        because = (
            f"guard_ms + (2 * watchdog_s * 1000 + {WATCHDOG_TICK_MS}) * (1 + d) / (1 - d) + {ROUNDING_MS} = "
            f"{self.guard_ms} + {self.reset_after_ms} after its last heartbeat: the watchdog is last fed before the "
            "node lease ends, and reloads once if hactl-nodewatch dies"
        )
        return [TimingRow("node without contact has reset itself", (self.watchdog_s - 1) * 1000, worst, because)]

    def power_table(self, timeout_s: int) -> list[TimingRow]:
        """One more row, for a cluster that has power as a level of fencing. `timeout_s`: the longest that one run of an
        agent may take. Holds for an agent that succeeds: after one that failed the next try comes later."""
        worst = self.overdue_ms + 2 * STAGGER_MS + POWER_RUNS * timeout_s * 1000
        because = (
            f"overdue_ms + {2 * STAGGER_MS} + {POWER_RUNS} * timeout_s * 1000: once the node is revoked, status, off, "
            f"status of its agent, each at most timeout_s = {timeout_s}"
        )
        return [TimingRow("its power is read back as off", self.overdue_ms - self.heartbeat_ms, worst, because)]

    def table(self, *, witness: bool = False) -> list[TimingRow]:
        """Best and worst case of each phase of a takeover, from the values that run. A network delay of 0 is assumed.
        The best case is that of quick nodes, if these values allow any. `witness`: the survivors need its vote."""
        beat, guard, revoked = self.heartbeat_ms, self.guard_ms, self.overdue_ms + 2 * STAGGER_MS
        quick = (self.quick_heartbeat_ms, self.quick_overdue_ms, self.quick_lease_ms)
        patient = not self.can_be_quick
        least_beat, least_overdue, least_lease = (beat, self.overdue_ms, self.lease_ms) if patient else quick
        best, least_guard = least_overdue - least_beat, self._elsewhere_ms(least_lease)
        least_gate = max(0, min(self.shut_ms, least_lease) - 2 * least_beat)
        silence = (
            f"overdue_ms = {self.overdue_ms} without heartbeats, the last up to heartbeat_ms = {beat} before the fault"
        )
        ended = (
            f"lease_ms * (1 + d) / (1 - d) + {ROUNDING_MS} = {guard} after its last heartbeat, d = "
            f"{self.drift_percent} %"
        )
        cut = f"{self.shut_ms} = overdue_ms + heartbeat_ms after the last acknowledged heartbeat was sent"
        if not patient:
            silence += f"; quick nodes: {least_overdue} and {least_beat}"
            ended += f"; quick nodes: {least_lease} * (1 + d) / (1 - d) + {ROUNDING_MS} = {least_guard}"
            cut += f"; quick nodes: {least_lease}"
        gate = f"as above, by the kernel; without the BPF filter, up to lease_ms = {self.lease_ms}"
        reset = (
            f"guard_ms + daemon_hang_ms + daemon_restart_ms = {guard} + {self.daemon_hang_ms} + "
            f"{self.daemon_restart_ms} in whole seconds after it should have stopped; fed once a second until then"
        )
        hang = (
            f"no keepalive for daemon_hang_ms = {self.daemon_hang_ms}, then at most {self.finish_ms} to finish "
            "running requests; only if a healthier node is ready"
        )
        rows = [TimingRow("detect", best, self.overdue_ms, silence)]
        if witness:
            best, revoked = best + self.head_start_ms, revoked + self.head_start_ms
            claim = f"a node that serves nothing waits for head_start_ms = {self.head_start_ms}"
            rows.append(TimingRow("claim the quorum witness", best, self.overdue_ms + self.head_start_ms, claim))
        return [
            *rows,
            TimingRow("elect, if it led", best, revoked - STAGGER_MS, f"two rounds, one stagger of {STAGGER_MS}"),
            TimingRow("revocation confirmed", best, revoked, "a majority agreed: one round trip and one fsync"),
            TimingRow("its lease must have ended", max(best, least_guard - least_beat), max(guard, revoked), ended),
            TimingRow("gate of a cut-off node closes", least_gate, self.shut_ms, cut),
            TimingRow("gate of a stopped node watch closes", least_gate, self.lease_ms, gate),
            TimingRow(
                "gate of a hung daemon closes", self.daemon_hang_ms - beat, self.daemon_hang_ms + self.finish_ms, hang
            ),
            TimingRow("watchdog resets who cannot stop", (self.watchdog_s - 1) * 1000, self.watchdog_s * 1000, reset),
        ]


@dataclass(frozen=True, slots=True, kw_only=True)
class PatientTiming(Timing):
    """For an engine that delivers nothing while it forms a new membership (`corosync.py`): what is silence with the
    builtin engine is not with that one, so R9 waits until the kernel would shut the gates anyway."""

    @property
    def shut_ms(self) -> int:
        return self.lease_ms - self.gate_slack_ms

    @property
    def quick_lease_ms(self) -> int:
        """It bridges every silence that `corosync.violations` lets `lease_ms` bridge, without the allowances that a
        quick node does not need. An exact gate has no slack, and is renewed with each acknowledgement instead of up to
        0.75 heartbeats before it. The two heartbeats that an acknowledgement takes are shorter. The node stops taking
        requests ANSWER_MS / 2 before the end."""
        spared_ms = self.heartbeat_ms * 3 // 4 + 2 * (self.heartbeat_ms - self.quick_heartbeat_ms)
        return self.shut_ms - max(0, spared_ms - ANSWER_MS // 2)


LIVE_SETTINGS = ("heartbeat_ms", "overdue_ms", "lease_ms", "daemon_hang_ms", "daemon_restart_ms", "head_start_ms")
"""These can change while the cluster runs. The others describe the hosts' kernels and clocks."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BridgeTiming(Timing):
    """In force between two timings, and safe beside either of them (M7 of `consensus/membership.py`).

    A node takes the shorter of the two leases and is never quick. It assumes the longer lease of every other node."""

    before: Timing
    after: Timing

    @classmethod
    def between(cls, before: Timing, after: Timing) -> BridgeTiming:
        old, new = asdict(before), asdict(after)
        values = {name: (min if name in ("heartbeat_ms", "lease_ms") else max)(old[name], new[name]) for name in old}
        return cls(**values, before=before, after=after)

    @property
    def guard_ms(self) -> int:
        return max(self.before.guard_ms, self.after.guard_ms)

    @property
    def can_be_quick(self) -> bool:
        return False

    @property
    def quick_saves_ms(self) -> int:
        return 0

    @property
    def fence_early_ms(self) -> int:
        return 0

    def violations(self) -> list[str]:
        return self.before.violations() + self.after.violations()

    def witness_violations(self) -> list[str]:
        return self.before.witness_violations() + self.after.witness_violations()
