"""What hactl.toml says, as values. `parser.py` reads it.

The same file lies on every node. What must be equal everywhere for the cluster to be safe is in `digest()`;
nodes whose digests differ do not count for each other.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from dataclasses import astuple, dataclass, field, fields

from nodewatch.config import options
from nodewatch.config.quorum import majority
from nodewatch.config.timing import BridgeTiming, Timing

BUILTIN, COROSYNC = ENGINES = ("builtin", "corosync")
IPVLAN, MACVLAN = LINK_KINDS = ("ipvlan", "macvlan")
STORAGE_PAUSE_S = 60
STORAGE_MARGIN_S = 3
"""The storage may have gone a second before the first unanswered check, and closing the floating IP takes time."""
VOTERS = 7
"""They survive the loss of three. More would add heartbeats, and little else."""


class StartError(Exception):
    """Node watch cannot start; the text says what to do."""


class ConfigError(Exception):
    """The operator can mend it. `line` counts from 1, 0 = the file as a whole; `action` says what to do."""

    def __init__(self, *, line: int, field: str, problem: str, action: str) -> None:
        where = f"line {line}: " if line else ""
        super().__init__(f"{where}{field}: {problem}; {action}")
        self.line = line
        self.field = field
        self.problem = problem
        self.action = action


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConfig:
    name: str
    number: int
    """1..4095, permanent, part of the reservation key."""
    address: str
    """On the first heartbeat link."""
    further: tuple[str, ...] = ()
    """On the second link, the third ...; every node has as many."""

    @property
    def addresses(self) -> tuple[str, ...]:
        """One per heartbeat link, in the order of the links."""
        return (self.address, *self.further)

    votes_only: bool = False
    """Runs node watch alone: it votes, acknowledges and promises, and never has a volume."""

    voter: bool = True
    """False: it may serve, on a lease of the voters, but is part of no majority and never leads."""

    domain: str = ""
    """What fails as a whole, as a rack or a power circuit. Only placement asks for it: not part of the digest."""


Addresses = Mapping[str, tuple[str, ...]]
"""The address of each node on each heartbeat link, by the node's name."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkChange:
    before: Addresses
    after: Addresses


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterConfig:
    name: str
    uuid: str
    key_file: str
    this: str | None
    nodes: tuple[NodeConfig, ...]
    timing: Timing
    port: int
    metrics_listen: str | None
    floating_ip_link: str = MACVLAN
    """Nodes may differ in it, so it is not part of the digest."""
    storage_pause_s: int = STORAGE_PAUSE_S
    """How long this node keeps clients connected while its storage does not answer. Not part of the digest."""
    version: int = 1
    """Counts the changes made while the cluster ran, see `membership.py`."""
    previous: str = ""
    """Digest, in hex, of the configuration that this one came from by one change; "" = by none."""
    keys: tuple[str, ...] = ()
    """Ids of the cluster keys that are accepted; frames are sealed under the first. () = the key file's first key."""
    watchdog: str | None = None
    """The device; None = no watchdog. A matter of each host: not part of the digest."""

    witness: tuple[str, ...] = ()
    """WWIDs of the LUNs that have one vote together, ascending: `witness/rules.py`."""
    engine: str = BUILTIN
    """What carries heartbeats and says who is there: `nodewatch/engines/_interface.py`."""
    fencing: options.Fencing = field(default_factory=options.Fencing)
    exercise: options.Exercise | None = None
    """None = what is not in use is not exercised."""
    link_change: LinkChange | None = None
    """While it is set, the nodes have both the old and the new heartbeat links (`links.py`)."""

    @property
    def addresses(self) -> Addresses:
        return {node.name: node.addresses for node in self.nodes}

    @property
    def watchdog_fences(self) -> bool:
        """Others may count on it that a node without lease is reset: D5 of `watchdog.py`."""
        return options.WATCHDOG in self.fencing.levels

    @property
    def non_voters(self) -> frozenset[str]:
        return frozenset(node.name for node in self.nodes if not node.voter)

    @property
    def votes(self) -> int:
        return len(self.nodes) - len(self.non_voters) + bool(self.witness)

    @property
    def has_all_voters(self) -> bool:
        """A further node is a non-voter."""
        return self.votes >= VOTERS and self.engine == BUILTIN and not self.witness

    def node(self, name: str) -> NodeConfig | None:
        return next((node for node in self.nodes if node.name == name), None)

    def me(self, host_name: str) -> NodeConfig:
        """The node that this host is: [cluster] this, else the one named like the host (with or without its
        domain, in any case)."""
        for candidate in (self.this,) if self.this else (host_name, host_name.partition(".")[0]):
            found = self.node(candidate)
            if found is not None:
                return found
        short = host_name.partition(".")[0].lower()
        spellings = {short, host_name.lower()}
        alike = [node for node in self.nodes if spellings & {node.name.lower(), _short_name(node, host_name)}]
        if len(alike) == 1:
            return alike[0]
        names = ", ".join(node.name for node in self.nodes)
        raise ConfigError(
            line=0,
            field="[[node]] name",
            problem=f"no [[node]] has this host's name, {host_name!r}",
            action=f"add a [[node]] with that name, or set `this` in [cluster] to one of {names}",
        )

    def digest(self) -> bytes:
        """8 bytes over everything that must be equal on all nodes: cluster, nodes, timing, port, engine, keys ..."""
        nodes = sorted((node.number, node.name, *node.addresses) for node in self.nodes)
        timing = [(entry.name, getattr(self.timing, entry.name)) for entry in fields(Timing)]
        if isinstance(self.timing, BridgeTiming):
            timing += [("before", astuple(self.timing.before)), ("after", astuple(self.timing.after))]
        history: tuple[object, ...] = (self.version, self.previous, self.keys)
        if self.link_change is not None:
            history += (sorted(self.link_change.before.items()), sorted(self.link_change.after.items()))
        votes = (self.witness, sorted(node.number for node in self.nodes if node.votes_only), *sorted(self.non_voters))
        parts = (self.name, self.uuid, nodes, timing, self.port, self.engine, history, votes, *self.fencing.essence)
        return hashlib.sha256(repr(parts).encode()).digest()[:8]

    @property
    def silence_ms(self) -> int:
        """Silence that makes a node overdue. Where the engine itself knows who is there, only one that lasts as long
        as a lease does."""
        return self.timing.overdue_ms if self.engine == BUILTIN else self.timing.lease_ms

    @property
    def links(self) -> int:
        """How many heartbeat links node watch itself looks after."""
        return len(self.nodes[0].addresses) if self.engine == BUILTIN else 1

    def warnings(self) -> list[str]:
        """What is allowed but worth a sentence."""
        count = len(self.nodes) - len(self.non_voters)
        if self.witness and count % 2:
            return [
                f"{count} nodes and a quorum witness have {count + 1} votes and need {majority(count + 1)} for a "
                f"majority. The nodes alone need {majority(count)} and survive as many failures; with an odd number "
                "of nodes, remove [witness]"
            ]
        if count % 2 == 0 and not self.witness:
            return [
                f"{count} nodes survive the loss of {count - count // 2 - 1}, no more than {count - 1} would: a "
                f"majority of {count} is {count // 2 + 1}; add a [witness], or use an odd number of nodes"
            ]
        return []


def _short_name(node: NodeConfig, host_name: str) -> str:
    """A host with a domain of its own is not the node of the same short name in another domain."""
    return (node.name if "." in host_name else node.name.partition(".")[0]).lower()
