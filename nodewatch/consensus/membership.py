"""Which configuration counts, and how it changes while volumes are served: one step at a time.

Words. A configuration has a version and names the digest of the one before it, so a digest stands for a whole history.
C(v) is the configuration of version v. A node is *at* v when C(v) is the newest that it made durable; it counts
majorities of C(v). A node *counts* what another says (its acknowledgements, votes, promises) when both are at the
same configuration, or one is at the direct successor of the other's. It *grants* it something (acknowledges it, votes
for it, obeys it as leader) when it counts it and is not sealed against it (M4).

Rules
  M1  C(v+1) adds one node to C(v), or removes one, or changes none. So a majority of C(v) and one of C(v+1) meet.
      Majorities are those of the voters, and a node votes or does not for as long as it is configured.
  M2  Only the leader of a term proposes, one change per term, and only when, in that term,
        - a majority of C(v), itself included, is at v and has the term on stable storage;
        - it knows of no node at v+1, and proposes the change that was accepted in the highest term among those that
          it hears, if there is one;
        - every revocation that stands is confirmed.
  M3  A node accepts a change of its own configuration from the leader of its present term, on stable storage before
      it says so. With that it spends its vote of the term, if it still has it.
  M4  From then on it is *sealed*: it grants nothing to a node at v-1, nor to one that is not in C(v+1). If it is not
      in C(v+1) itself, it gives its lease up.
  M5  A change is *chosen* once a majority of C(v) accepted it in the leader's term. A node moves to C(v+1) only when
      the leader knows that it was chosen guard_ms ago (or when somebody is there already), and makes it durable first.
  M6  A node never goes back to an older version.
  M7  The timing changes in two steps, with a `BridgeTiming` in between. M5 waits for that one's guard_ms.
  M8  The heartbeat links change in two steps. The first adds the new links, and the second removes either the old or
      the new ones. Neighbouring versions therefore share a link. No claim below depends on addresses.

Claims
  One successor. C(v) has one chosen successor at most: M2, M3 and E1 are Paxos with the term as ballot; who has a term
    on stable storage accepts nothing from an older one. The new leader need not wait to take up what was accepted.
  Leases. When any node is at v+1, no lease runs that rests on a majority of C(v-1) or older, and none of a node
    that is not in C(v+1). For a majority Q of C(v) was sealed at least guard_ms ago. A lease of a node at v-1 rests
    on a majority of C(v-1), which meets Q in some B; B's acknowledgement came before B was sealed, so by `lease/own.py`
    that lease ended (if B is the node itself, it moved on to v first, with the lease that it had). A lease of the
    removed node under C(v) meets Q in a node that was sealed against it, or only in itself: M4. So leases that run
    at the same time rest on majorities of configurations at most one apart, and those meet.
  Votes. Two leaders of one term would have been elected by majorities at least two versions apart, W by one of C(v-1)
    or older and Z by one of C(v+1) or newer. Q, a majority of C(v), accepted v+1 in a term t. It meets W's voters in a
    node that was not sealed when it voted, so W's term is at most t. It meets Z's voters in a node that was at t
    already when Z, a candidate of its own version only (a change makes candidates begin anew), asked: so Z's term is at
    least t. Both are t: Z's voter had spent its vote of t on the proposer, or earlier (M3).
  Revocations. One that was acted upon is held by a majority of C(v) when v+1 is proposed (M2), because a new leader
    hears of it: its promisers meet the majority of M2. So it is held by at least one of any majority of C(v+1), and
    before v+2 is proposed by a majority of C(v+1). A leader that was left behind at v-1 gets no majority of promises
    once v+1 was chosen: those who accepted it do not obey who is at v-1.
  Timing. The proof of `lease/own.py` needs that no node assumes a shorter lease than its holder takes. The bridge takes
    the shorter lease and assumes the longer one, so that holds beside the old timing and beside the new one. When a
    node is at the new timing, no lease runs that was taken under the old one: see Leases, with v-1 for the old timing.

Why one at a time: n1 n2 n3, and a leader that puts n4 and n5 in at once. n3 does not hear of it; n2 and n3 are a
majority of the old three, n1 n4 n5 one of the new five. They do not meet: two leaders, two leases. The same happens
without M5's wait: n4 added on n1 n2 n4, n5 at once after that on n1 n4 n5; n3 still counts n2, for the one change that
it missed, and a lease that n2 granted to n3 a moment ago outlives n3's last chance to be heard of.
Why M2 asks what was accepted: two leaders that add n4 and n5, each to the same three, make two successors of one
configuration, whose majorities need not meet.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, replace
from typing import Any, TypedDict

from fs.shared.decode import DecodeError, FromAnyRelease, structure
from nodewatch.config import links
from nodewatch.config.cluster import BUILTIN, Addresses, ClusterConfig, NodeConfig
from nodewatch.config.options import Wrong
from nodewatch.config.rules import read_table
from nodewatch.config.timing import LIVE_SETTINGS, BridgeTiming, Timing
from nodewatch.wire.heartbeat import NodeStatus

DIGEST_BYTES = 8
NO_DIGEST = bytes(DIGEST_BYTES)


class ChangeRefused(Exception):
    """A change that does not fit the configuration it is for. Nothing was changed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Change(FromAnyRelease):
    """One step from a configuration to the next: exactly one of the fields after `previous` is given. Only `add` may
    come with `settings`, for the fence agent of the new node."""

    version: int
    """Of the configuration that it leads to."""
    previous: str
    """Digest, in hex, of the one that it starts from."""
    add: NodeConfig | None = None
    remove: int = 0
    """Node number."""
    keys: tuple[str, ...] = ()
    timing: Mapping[str, int] = field(default_factory=dict)
    """The new values. Both steps of M7 carry them."""
    addresses: Addresses = field(default_factory=dict)
    """The new addresses of all nodes. The second step of M8 carries either them or the old ones."""
    settings: Mapping[str, str] = field(default_factory=dict)
    """The JSON of hactld's settings, by their names in `hactl config set`. `applied` has only those of the digest."""

    def applied(self, config: ClusterConfig) -> ClusterConfig:
        """The configuration that follows. Raises ChangeRefused."""
        if self.version != config.version + 1 or self.previous != config.digest().hex():
            raise ChangeRefused(
                f"the change is from {self.previous} to version {self.version}, but this node has version "
                f"{config.version}, {config.digest().hex()}"
            )
        agent = f"fencing.agent.{self.add.name}" if self.add else None
        settings = [name for name in self.settings if name.rpartition(".")[0] != agent]
        if sum(map(bool, (self.add, self.remove, self.keys, self.timing, self.addresses, settings))) != 1:
            raise ChangeRefused(
                "a change must do exactly one thing: add a node, remove a node, or change the cluster keys, the "
                "timing, the addresses or other settings"
            )
        following = replace(config, version=self.version, previous=self.previous)
        if self.addresses or config.link_change:
            return _next_links(following, self.addresses)
        if settings:
            return _next_fencing(following, self.settings)
        if self.add is not None:
            return replace(following, nodes=_with(config.nodes, self.add))
        if self.remove:
            nodes = _without(config.nodes, self.remove)
            if config.witness and len(nodes) < 2:
                raise ChangeRefused("a cluster with a quorum witness needs at least two nodes")
            agents = tuple(each for each in config.fencing.agents if each.node in [node.name for node in nodes])
            return replace(following, nodes=nodes, fencing=replace(config.fencing, agents=agents))
        if self.timing:
            return replace(following, timing=_next_timing(config, self.timing))
        _check_keys(config.keys, self.keys)
        return replace(following, keys=self.keys)

    def to_plain(self) -> dict[str, Any]:
        """As JSON; `change_from` gives it back."""
        return asdict(self)


def change_from(plain: object) -> Change:
    """Raises ChangeRefused for anything else than what `to_plain` gives. Values are checked by `applied` and, in
    the end, by the parser of the configuration that they make."""
    try:
        return structure(Change, plain)
    except DecodeError as error:
        raise ChangeRefused(f"invalid change: {error}") from error


def next_keys(present: tuple[str, ...]) -> list[tuple[str, ...]]:
    """Where the keys of two ids can go from here, a new key aside: [send by the other one, drop the other one]."""
    if len(present) != 2:
        return []
    return [(present[1], present[0]), (present[0],)]


def _check_keys(present: tuple[str, ...], wanted: tuple[str, ...]) -> None:
    fresh = len(wanted) == 2 and wanted[0] != wanted[1] and present in ((), wanted[:1])
    if not fresh and wanted not in next_keys(present):
        raise ChangeRefused(f"keys {list(wanted)} are not one step from {list(present)}")


def _next_timing(config: ClusterConfig, values: Mapping[str, int]) -> Timing:
    if fixed := sorted(values.keys() - set(LIVE_SETTINGS)):
        raise ChangeRefused(f"{fixed[0]} cannot change while the cluster runs; only {', '.join(LIVE_SETTINGS)} can")
    if config.engine != BUILTIN or config.watchdog_fences:
        raise ChangeRefused("with corosync or the fencing level watchdog, the timing cannot change while nodes run")
    present = config.timing
    if isinstance(present, BridgeTiming):
        if replace(present.before, **values) != present.after:
            raise ChangeRefused("another change of the timing must finish first")
        return present.after
    wanted = replace(present, **values)
    for violation in wanted.violations() or (wanted.witness_violations() if config.witness else []):
        raise ChangeRefused(violation)
    return BridgeTiming.between(present, wanted)


def _next_links(config: ClusterConfig, addresses: Addresses) -> ClusterConfig:
    if config.link_change is None:
        try:
            return links.bridged(config, addresses)
        except ValueError as error:
            raise ChangeRefused(str(error)) from error
    if addresses not in (config.link_change.before, config.link_change.after):
        raise ChangeRefused("the change of the heartbeat links must finish first")
    return links.with_addresses(config, addresses)


def _next_fencing(config: ClusterConfig, settings: Mapping[str, str]) -> ClusterConfig:
    """Each node fences by the old or by the new levels. Only the watchdog is a level that other nodes rely on."""
    fencing = config.fencing
    try:
        given = {key: settings.get(f"fencing.{key}") for key in ("levels", "distrust")}
        table = {key: json.loads(text) if text else list(getattr(fencing, key)) for key, text in given.items()}
        read = read_table("fencing", {key: value for key, value in table.items() if value is not None})
    except (Wrong, ValueError) as error:
        raise ChangeRefused(f"[fencing]: {error}") from error
    fencing = replace(fencing, levels=read["levels"], distrust=tuple(sorted(set(read["distrust"]))))
    if (following := replace(config, fencing=fencing)).watchdog_fences != config.watchdog_fences:
        raise ChangeRefused("the fencing level watchdog needs a cluster-wide change")
    return following


def _with(nodes: tuple[NodeConfig, ...], new: NodeConfig) -> tuple[NodeConfig, ...]:
    for node in nodes:
        for name in ("number", "name"):
            if getattr(node, name) == getattr(new, name):
                raise ChangeRefused(f"a node with {name} {getattr(new, name)} already exists")
    return (*nodes, new)


def _without(nodes: tuple[NodeConfig, ...], number: int) -> tuple[NodeConfig, ...]:
    left = tuple(node for node in nodes if node.number != number)
    if len(left) == len(nodes):
        raise ChangeRefused(f"there is no node with number {number}")
    if not any(node.voter for node in left):
        raise ChangeRefused("the last voting node cannot be removed")
    return left


class AcceptedView(TypedDict):
    """`Accepted` as JSON. The change is not decoded, so that a view can be read even if the change cannot."""

    term: int
    digest: str
    change: dict[str, object]


@dataclass(frozen=True, slots=True, kw_only=True)
class Accepted(FromAnyRelease):
    """M3; part of what is on stable storage."""

    term: int
    change: Change
    digest: str
    """Of the configuration that the change leads to, in hex."""

    def to_plain(self) -> AcceptedView:
        return {"term": self.term, "digest": self.digest, "change": self.change.to_plain()}


class Membership:
    """One node's configuration, and what it knows of the next one. Changed in place.

    The leader's books (`accepted_by`, `chosen_ms`, `blocked`, `must_take`) are of its present term, made by `lead`."""

    def __init__(self, config: ClusterConfig, me: int, stored: Accepted | None) -> None:
        self._me = me
        self.term = 0
        self._take(config)
        if stored is not None and stored.change.previous == self.digest.hex():
            self._accept(stored)

    def _take(self, config: ClusterConfig) -> None:
        self.config = config
        self.digest = config.digest()
        self.previous = bytes.fromhex(config.previous) or NO_DIGEST
        self.accepted: Accepted | None = None
        self._members_next: frozenset[int] | None = None
        self.leaving = False
        """This node accepted a configuration without itself."""
        self._forget()

    def _forget(self) -> None:
        self.accepted_by: tuple[int, ...] = ()
        self.chosen_ms: int | None = None
        """My clock when I knew that the change which I accepted, and proposed, was chosen."""
        self.blocked = "this node is not the leader"
        """Why nothing can be proposed; "" = it can."""
        self.must_take: tuple[int, bytes] | None = None
        """(node, digest): a change that was accepted under an earlier leader and has to be proposed again (M2)."""

    def counts(self, status: NodeStatus) -> bool:
        """Does it matter here what that node says?"""
        if status.digest == self.digest:
            return True
        if status.config_version == self.config.version + 1:
            return status.previous == self.digest
        return self._older(status)

    def grants(self, number: int, status: NodeStatus) -> bool:
        """M4: may that node get an acknowledgement, a vote, obedience?"""
        if not self.counts(status):
            return False
        return self._members_next is None or (number in self._members_next and not self._older(status))

    def _older(self, status: NodeStatus) -> bool:
        has_one = bool(self.config.previous)
        return has_one and status.config_version == self.config.version - 1 and status.digest == self.previous

    def accept(self, term: int, change: Change, digest: str) -> None:
        """M3, for both the leader and its followers; the caller looked at the term. Raises ChangeRefused."""
        following = change.applied(self.config)
        if following.digest().hex() != digest:
            raise ChangeRefused(
                f"the change results in configuration {following.digest().hex()}, but {digest} was expected"
            )
        if self.accepted is not None:
            if self.accepted.term > term:
                raise ChangeRefused(f"a change from the later term {self.accepted.term} was already accepted")
            if self.accepted.term == term and self.accepted.digest != digest:
                raise ChangeRefused(f"another change was accepted in term {term}")
        self._accept(Accepted(term=term, change=change, digest=digest))

    def _accept(self, accepted: Accepted) -> None:
        self.accepted = accepted
        self._members_next = frozenset(node.number for node in accepted.change.applied(self.config).nodes)
        self.leaving = self._me not in self._members_next

    def move(self, change: Change) -> ClusterConfig:
        """M5; the caller made the next configuration durable. Raises ChangeRefused."""
        following = change.applied(self.config)
        if all(node.number != self._me for node in following.nodes):
            raise ChangeRefused("this node is not in the new configuration")
        self._take(following)
        return following

    # --- leading --------------------------------------------------------------------------------------------------

    def lead(
        self,
        now_ms: int,
        term: int,
        *,
        durable_term: int,
        durable: Accepted | None,
        heard: Mapping[int, NodeStatus],
        needed: int,
        revocations_settled: bool,
    ) -> None:
        """M2 and the first half of M5, from the newest heartbeats of the alive nodes that count (`heard`)."""
        if term != self.term:
            self.term = term
            self._forget()
        at_mine = {number: status for number, status in heard.items() if status.digest == self.digest}
        ahead = [number for number, status in heard.items() if status.config_version > self.config.version]
        self.must_take = self._to_be_taken_up(at_mine)
        own = self.accepted
        if own is not None and own.term == term:
            self.blocked = "another change is in progress"
            self._count(now_ms, own, durable, at_mine, ahead, needed)
            return
        ready = sum(status.term == status.durable_term == term for status in at_mine.values()) + (durable_term == term)
        if ahead:
            self.blocked = "another change was already chosen, and this node has not applied it yet"
        elif ready < needed:
            self.blocked = (
                f"only {ready} of {needed} required nodes are ready: they must have this configuration version and term"
            )
        else:
            self.blocked = "" if revocations_settled else "the revocation of a node is not confirmed yet"

    def forget(self, number: int) -> None:
        """That node lost its state (J1 of `rejoin.py`): what it accepted counts only if the change is chosen."""
        if self.chosen_ms is None:
            self.accepted_by = tuple(by for by in self.accepted_by if by != number)

    def follow(self) -> None:
        self.term = 0
        self._forget()

    def safe_in_ms(self, now_ms: int) -> int | None:
        """Until the chosen change may be made: 0 = now. None while it is not chosen."""
        return None if self.chosen_ms is None else max(0, self.chosen_ms + self.config.timing.guard_ms - now_ms)

    def may_propose(self, digest: str) -> str:
        """ "" or the reason why not."""
        if self.blocked:
            return self.blocked
        if self.must_take is not None and self.must_take[1].hex() != digest:
            return f"the change to {self.must_take[1].hex()} was started under an earlier leader and must finish first"
        return ""

    def _to_be_taken_up(self, at_mine: Mapping[int, NodeStatus]) -> tuple[int, bytes] | None:
        found = [(each.accepted_term, number, each.accepted) for number, each in at_mine.items() if each.accepted_term]
        if self.accepted is not None:
            found.append((self.accepted.term, self._me, bytes.fromhex(self.accepted.digest)))
        if not found:
            return None
        _, number, digest = max(found)
        return number, digest

    def _count(
        self,
        now_ms: int,
        own: Accepted,
        durable: Accepted | None,
        at_mine: Mapping[int, NodeStatus],
        ahead: list[int],
        needed: int,
    ) -> None:
        wanted = (own.term, bytes.fromhex(own.digest))
        by = {number for number, status in at_mine.items() if (status.accepted_term, status.accepted) == wanted}
        by.update(ahead)
        if durable == own:
            by.add(self._me)
        by.update(self.accepted_by)
        self.accepted_by = tuple(sorted(by))
        if self.chosen_ms is None and len(by) >= needed:
            self.chosen_ms = now_ms
