"""How a node without state takes part: at the first start of a cluster, with a new disk, after a restore from a backup.

A node's *state* is what it granted: votes, promises, acceptances (`stable.py`). The rules E1, R2, R5, R8 and M3 rest on
it. A node that starts without its state must assume that it granted anything. A process *has state* when
stable storage says that it joined; until then every heartbeat of it says `without state`.

Rules
  J1  A node without state grants nothing: no acknowledgement, vote, support or promise. It does not use its lease, does
      not claim the witness, and is not counted by others as heard, nor believed about the witness. It obeys
      revocations, also those against itself. Who hears it forgets the votes, promises and acceptances of its earlier
      process, as far as nothing was confirmed or chosen with them.
  J2  It joins only when it heard every configured node since it started, each at its own configuration or the direct
      successor. An operator may say instead that a node is off, or was never installed; others take that over.
      A non-voter never granted anything, and waits for the voters only.
  J3  Then it joins the leader L that *vouches* for it, if L's term is not older than any that it heard: a majority,
      which it does not belong to, acknowledged a heartbeat of L that left after L heard that it has no state, and no
      change of the configuration is chosen and not made. It takes L's term, gives L its vote of that term, and
      promises every revocation that L orders.
  J4  If no node that has state ever heard of a leader or a candidate, nothing was granted: it joins at once. So a new
      cluster comes up by itself, once every node is there.
  J5  If nobody leads for PATIENCE_MS, those that have state are no majority. It joins in a term beyond all that it
      heard, with its vote spent, and promises to revoke every node that has state.
  Each time stable storage holds all of that before the node grants anything.
  J6  Peers ignore a process once they have heard a newer one of its node, as from a cloned host. If it hears every
      node of J2, and none of them has heard that rival for RIVAL_GONE_MS and two guard times, it gives up its state and
      starts again with a higher generation. It cannot know what the rival granted, so J1 to J5 apply. By J2 it counts
      only after every node has heard the new process, and from then on they ignore the rival. A running rival is never
      displaced, so two hosts do not take turns.

Claim. E1, R2, R5 and M3 hold as if w, the node that joined, had never lost anything.
Proof. Let w' be its process that lost the state. What w' granted was granted before w started, and its acknowledgements
  are covered by the fresh silence of `lease/own.py`. (E1) Whom w' gave a vote was in that term before w started, and w
  heard it since: so w's term is not older, and its vote of that term is spent. If that node is off or has lost its
  state, too, its candidacy ended with its process. (R2, R5) Let w' have promised to revoke A, and a majority P with it.
  J5: w promises the same again, with the age of its own process, which is no larger. J3: the majority M that
  acknowledged L does not contain w, so it meets P in another node, B. If B promised before it acknowledged L, it said
  so in that heartbeat, and L orders the revocation (`revocation.lead`); A is not L, for B would not have acknowledged
  it. If B promised later, it obeyed the leader of a newer term than L's; but that one led when w' promised, and w heard
  it: L's term would be older. P may contain the witness: who uses it knows the revocations under the claims before (W2,
  W6), and nobody believes w that a claim of w' is not used (J1). (M3) Nobody older than w's configuration is left (J2),
  so there is nobody to be sealed against; and what was not chosen yet is counted without w. []

State that went *back* (a snapshot restored) is noticed by others: every heartbeat says how often the sender's state was
  written. A node that remembers more from an earlier process says so, and the node goes on without state. A process
  that went back with its whole machine hears that heartbeats were received which it never sent, and starts anew. Each
  node stores the others' counts with its own state, so it also remembers them after a restart.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from typing import NamedTuple

PATIENCE_MS = 5000
"""J5: longer than a node with state needs to claim the witness and lead with it."""
RIVAL_GONE_MS = 15_000


class Heard(NamedTuple):
    """What a node without state must know of another one."""

    term: int
    has_state: bool


OFF = Heard(0, False)
"""An operator says so."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Joined:
    """What the node holds from now on."""

    term: int
    revoked: tuple[int, ...] = ()
    """It promises to revoke these nodes."""
    why: str


class Rejoin:
    """The books of a node without state. Changed in place."""

    def __init__(self, now_ms: int) -> None:
        self.heard: dict[int, Heard] = {}
        self._leaderless_ms = now_ms

    def missing(self, others: Collection[int]) -> list[int]:
        """The configured nodes that it still waits for (J2)."""
        return [number for number in others if number not in self.heard]

    def consider(self, now_ms: int, others: Collection[int], *, term: int, leader: int, vouched: bool) -> Joined | None:
        """May this node join? `term`: its own; `vouched`: the leader of that term vouches for it."""
        if leader or self.missing(others):
            self._leaderless_ms = now_ms
        if self.missing(others):
            return None
        newest = max([term, *(self.heard[number].term for number in others)])
        if leader:
            return Joined(term=term, why="the leader vouches for it") if vouched and term == newest else None
        with_state = tuple(number for number in others if self.heard[number].has_state)
        if newest == 0:
            return Joined(term=0, why="this cluster has never had a leader")
        if not with_state:
            return Joined(term=newest + 1, why="no node has saved state")
        if now_ms - self._leaderless_ms < PATIENCE_MS:
            return None
        return Joined(term=newest + 1, revoked=with_state, why="too few nodes have saved state to elect a leader")
