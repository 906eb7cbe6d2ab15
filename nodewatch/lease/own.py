"""The lease to serve: how long it lasts, who can tell that it has ended, and why that is safe.

Words. A is a node that may serve. Its *gate* is whatever the kernel keeps open for a time and then closes by
itself: a filter that drops every packet after a deadline (an *exact* gate), or the lifetime of a served address, where
the kernel takes no filter. B is any other node. Each node has a clock of its own whose rate
differs from true time by at most d = drift_percent/100. Clocks are never compared, only durations travel.
T(x) is the true time of x.

Rules
  R1  A numbers its heartbeats; heartbeat s leaves at or after A's clock shows t_s.
  R2  B acknowledges A's heartbeat s only if it received it in A's present generation, has not promised to revoke
      A, has the same configuration digest, and is not in its *fresh silence* (below). Acknowledgements ride
      on B's heartbeats.
  R3  Once a majority (A included) acknowledged heartbeats >= s, A's lease runs until t_s + lease_ms on A's
      clock.
  R4  The deadline of an exact gate is never later than the end of the lease. Node watch alone writes it, and the kernel
      compares it with the clock that t_s was read from. Any other gate is renewed at t only if t + gate_lifetime_s *
      1000 + gate_slack_ms <= the end of the lease, where t is read from the clock just before the kernel gets the
      order; if it reads later than that afterwards, the gate is closed.
  R5  B's promise to revoke A names an age: B's clock now minus its clock when it last received a heartbeat of A
      *before* it promised; after a start of B's process, at most the age of the process. It is on stable
      storage before it is sent.
  R6  A promise ends only when a leader restores A, and the leader does that only after A reported that it knows of the
      revocation and has shut every gate. (A revocation that was never confirmed may be withdrawn: nobody acted on it.)
  R7  A that says `gave up` in heartbeat s has no open gate and will use no acknowledgement of a heartbeat <=
      s.
  R8  A that knows that it is revoked (by the revocation's *mark*) holds that on stable storage before it reports it,
      and until it is restored uses no lease and opens no gate, also as a new process. So when A reports both that mark
      and `gave up`, the revocation is confirmed by A alone and no wait is left: its gates are shut and stay shut until
      it is restored (R6). That is how a node is fenced whose hactld hangs while its node watch lives, when there is no
      majority of others to promise.
  R9  A that runs closes its gates once the newest heartbeat that a majority acknowledged is older than shut_ms.
      The claim does not rest on it, for A may be frozen. But who takes over spares A's clients an I/O error by
      not fencing the disk before a running A must have shut its gates: by the proof below, with shut_ms for
      lease_ms, shut_guard_ms after A was last heard.

  R10 A node whose power was read back as off after its revocation was confirmed has no gate any more: whatever it
      had open went with its kernel. So no wait is left, as long as the revocation stands and that life of it is not
      heard again. (Booted anew it is a new generation, and by R2 gets no acknowledgement before it is restored.)

  R11 A heartbeat s of A may say `quick`, if no gate, and no lease that rests on s or on an earlier heartbeat, ends
      later than t_s + quick_lease_ms. A takes shorter leases first, and says so when every longer one has run out; a
      process that has just started waits guard_ms, for what the one before it left. B that promises after such a
      heartbeat names an age that is greater by guard_ms - quick_guard_ms; the latter is made of quick_lease_ms as
      guard_ms is of lease_ms.

  R12 A whose hactld is silent may keep renewing its lease and its gates until another node asks it to give up
      (`liveness/daemon.py`). The request proves nothing to B, which acts only on R5, R7, R8 and R10.

  R13 A that has a sign of a pause of its clocks shortens every lease that rests on a heartbeat sent so far, and sends
      a new one. The claim does not rest on it, and a shorter lease breaks none of the other rules.

Claim. Let a majority P have promised to revoke A. A's gate is closed, and stays closed until A is restored, from
      v + guard_ms - age      on the clock of whoever received, at v, the last-ended of those promises,
      guard_ms = lease_ms * (1 + d) / (1 - d) + ROUNDING_MS.
Proof. Take a lease of A, resting on heartbeat s. The majority that acknowledged >= s shares with P a node
  other than A (P does not contain A: nobody promises for itself; P and the acknowledgers without A together
  exceed the other nodes). Call it B. B received a heartbeat s' >= s before promising, last at its local time
  r. s left before s' arrived, so T(t_s) <= T(r). By R3 the lease ends at most lease_ms of A's clock after
  t_s: at a true time <= T(r) + lease_ms / (1 - d). B reported age = u - r at its local time u, thus T(r) <=
  T(u) - age / (1 + d), and T(u) <= T(v). The lease has ended when true time reaches T(v) + lease_ms/(1-d) -
  age/(1+d). The observer's clock runs at most 1 + d fast, so it has waited long enough after (1+d)/(1-d) *
  lease_ms - age. By R4 the gate closed no later than the lease ended. For a node B whose last heartbeat from
  A said `gave up`, R7 makes that lease empty: it ends at once. A later lease needs a new acknowledgement by
  some node of P, which by R2 comes only after its promise ended, by R6 after A had shut every gate.
  With R11: if the newest heartbeat s' that B received said `quick`, then s <= s', so the lease on s ended at most
  quick_lease_ms after t_s'. The same steps with quick_lease_ms give v + quick_guard_ms - age, which is what the greater
  age makes of the claim. What A says of later heartbeats is no matter: B acknowledged none of them. So each node may
  change between the two at any time, nodes of both kinds stand side by side, and the one who revokes need not know
  which kind A was.
  With R12: no step above uses the state of A's hactld. Node watch alone follows R1 to R9 and R11, so a gate without
  a hactld closes by the same time. A request that is lost, late or repeated only changes when A says `gave up`, and A
  says that only under R7. A's hactld has verified the reservation before the gate first opened, and B fences the disk
  only after A was revoked or has reported that it holds nothing. So A needs no further check of the disk.  []
  (A time that has passed already is taken for "now": the steps convert durations to come, not past ones.)

Non-voters. Every majority here is one of the voters. A non-voter acknowledges and promises nothing, and is no part of
  the majority for its own lease (R3). The proof needs no more than that two majorities of voters share one that is
  not A, so it holds for both kinds of A.

The quorum witness. It is one more voter, whose promise never names the greater age of R11. `witness/rules.py` shows
  that it obeys R2 and R5, and why a failover of quick nodes still has no lease to wait for.

Changes of the configuration. A majority is one of the configuration that the node made durable last. Those of two
  configurations that differ by one node meet, and a lease and a revocation never rest on configurations further apart:
  `membership.py` has the rules and the argument. There "the same configuration digest" in R2 becomes "the same, or
  the direct successor's".

Fresh silence. B's process may have acknowledged A until the very moment it was killed, and may have lost what
  was not yet on stable storage. So for guard_ms after its start it acknowledges nobody, and also not before
  it heard a leader's list of revocations; and it reports ages no larger than its own. For the same time after its
  start A itself never says `gave up`:
  the gate of the process before it may still be open in the kernel.

Rounding. Clocks are read in whole milliseconds, rounded down. That can make an age 1 ms too large, v 1 ms too
  small, the clock of R4 1 ms too early: ROUNDING_MS = 4 covers them.

Engines. Nothing above says how heartbeats travel or who decides that a node is silent: a datagram may be late by any
  time, come twice, or never. So the proof holds for every engine (`engines/_interface.py`). What an engine changes is
  when a healthy node's lease may lapse for want of acknowledgements; `corosync.violations` bounds that.
  R11 holds for any quick_lease_ms on which all nodes agree, so corosync's is as short as that bound allows. It cannot
  be the builtin engine's. Corosync delivers nothing for token + consensus after it loses any node, so a shorter lease
  would stop every healthy primary each time. Nor would a failover begin before that silence ends, because the promises
  travel through corosync too. A heartbeat promises this lease with a flag of its own. A release that does not know the
  flag names the plain age of R5, which is always safe.

Outside the proof.
  What an exact gate let pass may still wait in the queue of a network card. It answers a client that asked before, and
  still waits, with what was true meanwhile.
  For gates that are not exact: a process that is stopped between reading the clock and telling the kernel (R4) may
  renew late when it runs again. That window is some ten microseconds per renewal, and the clock is read again right
  after it. And Linux (6.1, net/ipv4/devinet.c, check_lifetime) looks for expired addresses at least 1 s after the
  newest change of any address with a lifetime, in any namespace. Ours are renewed together for that reason; a DHCP
  client that happens to renew its own in the one second after our last renewal can keep the gate open up to 0.95 s
  longer, if node watch is frozen too (else it closes the gate itself when the lease ends).
  A host that is frozen or suspended while its clocks run on (CLOCK_BOOTTIME counts both) finds the deadline of an exact
  gate passed with the first packet after the thaw: no timer has to run for it. A gate that is not exact closes when the
  timers run. What waited in the network card may come first: Linux 7.3 in QEMU was seen to answer ARP for 2 ms more.
  The disk's own fence depends on none of this.
  A virtual machine that is paused with its clocks (QEMU's `stop` and `cont`, a snapshot with memory, the last moment of
  a live migration): its kernel does not notice. Its lease, the lifetimes of its gates and the watchdog's
  time stand still, and go on afterwards. Then this holds, and no more:
    - No second writer, no lost write. The disk refuses whoever was fenced, whatever its clock says.
    - Old answers for the rest of one lease at most. No acknowledgement follows the promises to revoke A, so by R3 and
      R4 its gate closes lease_ms after its newest acknowledged heartbeat left, on A's clock: however often A is paused,
      it runs no longer than lease_ms / (1 - d) with an open gate; shut_ms if its node watch runs (R9), and
      quick_lease_ms if it is quick. Until then A may
      answer reads with what was true before the pause, and grant locks that its successor does not know.
      R13 ends that time as soon as node watch sees the pause on the real-time clock, or three heartbeat intervals
      after another host has claimed the floating IP.
    - Whatever A promises, waits for or leads errs to the safe side: its ages are too small, its guards last too long.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterable

from nodewatch.witness.rules import WITNESS


def kth_largest(values: Iterable[int], k: int) -> int | None:
    """The value that at least `k` of `values` reach; None when there are fewer than k. k counts from 1."""
    ordered = sorted(values, reverse=True)
    return ordered[k - 1] if 0 < k <= len(ordered) else None


class OwnLease:
    """R3 for this node: which of my heartbeats did a majority acknowledge, and until when may I serve?

    All times on my own clock. Changed in place: it is touched for every packet.
    """

    def __init__(self, *, needed: int, lease_ms: int) -> None:
        """`needed`: votes that make a majority, this node's included."""
        self._needed = needed - 1
        self.lease_ms = lease_ms
        self._sent: deque[tuple[int, int, int]] = deque()
        """(heartbeat, when it left, when a lease that rests on it ends)"""
        self._acked: dict[int, int] = {}
        self._floor = 0
        self.end_ms = 0
        self.proven_ms = 0
        """When the newest heartbeat left that a majority acknowledged."""
        self.proven_seq = 0
        self.latest_ms = 0
        """When every lease must have ended that rests on what was sent so far."""

    def sent(self, seq: int, now_ms: int, lease_ms: int | None = None) -> None:
        """Heartbeat `seq` is about to leave; `now_ms` was read before. `lease_ms`: how long a lease lasts that rests on
        it, if less than others (R11)."""
        end_ms = now_ms + (self.lease_ms if lease_ms is None else lease_ms)
        self._sent.append((seq, now_ms, end_ms))
        self.latest_ms = max(self.latest_ms, end_ms)
        while self._sent and self._sent[0][1] + self.lease_ms < now_ms:
            self._sent.popleft()
        if self._needed == 0:
            self._advance(seq)

    def acked(self, peer: int, seq: int) -> None:
        """Peer acknowledges my heartbeats up to `seq`."""
        if seq > self._acked.get(peer, 0):
            self._acked[peer] = seq
            reached = kth_largest(self._acked.values(), self._needed)
            if reached is not None:
                self._advance(reached)

    def configure(self, needed: int, members: Collection[int]) -> None:
        """The configured nodes changed. The lease that runs goes on: `membership.py` says why that is safe."""
        self._needed = needed - 1
        self._acked = {peer: seq for peer, seq in self._acked.items() if peer in members}

    def newest_before(self, at_ms: int) -> int:
        """The newest heartbeat that had surely left before `at_ms`; 0 = none that is recent."""
        return next((seq for seq, sent_ms, _ in reversed(self._sent) if sent_ms < at_ms), 0)

    def acknowledged(self, since_ms: int, *, witness: bool) -> bool:
        """Did a majority acknowledge a heartbeat that left since then? `witness`: does its vote count?"""
        seqs = [seq for peer, seq in self._acked.items() if witness or peer != WITNESS]
        reached = kth_largest(seqs, self._needed)
        left_at = None if reached is None else self.sent_at(reached)
        return left_at is not None and left_at >= since_ms

    def give_up(self, seq: int) -> None:
        """R7: use no acknowledgement of a heartbeat <= `seq` any more."""
        self._floor = max(self._floor, seq)
        self.end_ms = 0

    def shorten(self, until_ms: int) -> None:
        """R13: no lease that rests on a heartbeat sent so far lasts beyond this time."""
        self._sent = deque((seq, at_ms, min(end_ms, until_ms)) for seq, at_ms, end_ms in self._sent)
        self.end_ms = min(self.end_ms, until_ms)

    def left_ms(self, now_ms: int) -> int:
        return max(0, self.end_ms - now_ms)

    def sent_at(self, seq: int) -> int | None:
        """When heartbeat `seq` left, if that is recent."""
        return next((at_ms for known, at_ms, _ in reversed(self._sent) if known == seq), None)

    def _advance(self, seq: int) -> None:
        for known, at_ms, end_ms in reversed(self._sent):
            if known == seq and seq > self._floor:
                self.proven_ms, self.proven_seq = max(self.proven_ms, at_ms), max(self.proven_seq, seq)
                self.end_ms = max(self.end_ms, end_ms)
            if known <= seq:
                return
