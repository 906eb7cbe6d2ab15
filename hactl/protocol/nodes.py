"""Requests about nodes: standby, and changes of the membership and of the cluster key."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from hactl.errors import RequestRefused
from hactl.protocol.codec import DaemonRequest, Payload, Place, RootRequest, command_line


class GetOtherReleases(DaemonRequest[Mapping[str, str]]):
    """Returns the nodes that keep new features from being used, as `hactl/cluster/releases.py` describes them."""

    VERB = "other-releases"


def refuse_mixed_releases(others: Mapping[str, str], feature: str) -> None:
    """`others` is the reply to `GetOtherReleases`."""
    if others:
        nodes = ", ".join(f"{node} has {version or 'not reported one'}" for node, version in others.items())
        what = f"{feature} needs the same release on all nodes, but {nodes}"
        raise RequestRefused(f"{what}; see `hactl upgrade --check`. Nothing was changed")


class DrainNode(RootRequest[None]):
    """Has the leader move this node's volumes away and assign none to it, until `ResumeNode` or a restart of hactld."""

    VERB = "drain"


class StopNode(RootRequest[None]):
    """Like `DrainNode`, but the volumes that cannot be served without this host are released as well."""

    VERB = "stop-node"


class ResumeNode(RootRequest[None]):
    VERB = "resume"


@dataclass(frozen=True, slots=True, kw_only=True)
class DirectiveIssued(Payload):
    """`hactl/config/directives.py` explains the fields."""

    changed: bool
    subject: str
    term: int
    number: int


@dataclass(frozen=True, slots=True, kw_only=True)
class SetDrained(RootRequest[DirectiveIssued]):
    """Drains any node, or ends that. Unlike `DrainNode`, it outlasts restarts."""

    VERB = "set-drained"
    RUNS_ON = Place.LEADER
    node: str
    on: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class SetMaintenance(RootRequest[DirectiveIssued]):
    VERB = "maintenance"
    RUNS_ON = Place.LEADER
    on: bool
    for_s: int = 0
    """0 means that it does not expire."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ShareDisk(RootRequest[DirectiveIssued]):
    """Has a node export a disk that it has claimed, and the servers log in to it; or ends that."""

    VERB = "share-disk"
    RUNS_ON = Place.LEADER
    wwid: str
    on: bool
    node: str = ""
    address: str = ""
    network: str = ""
    leg: bool = False
    relocate: bool = False
    """A disk that is already shared gets this node, address and network."""


DirectiveRequest = SetDrained | SetMaintenance | ShareDisk


class ForceWitness(RootRequest[None]):
    """Takes the quorum witness over, whichever node used it."""

    VERB = "force-witness"


@dataclass(frozen=True, slots=True, kw_only=True)
class StartWithout(RootRequest[None]):
    """Declares that the nodes for which this node waits without state are off."""

    VERB = "start-without"
    nodes: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class RunTrial(RootRequest[Mapping[str, object]]):
    """Runs one action of a preflight on a node (`storage_checks/relay.py`). The reply depends on the action."""

    VERB = "trial"
    RUNS_ON = Place.NODE
    IN_HISTORY = False
    node: str = ""
    session: str
    act: str
    wwid: str
    args: Mapping[str, str]
    timeout_s: float = 0.0

    def time_limit_s(self) -> float:
        return self.timeout_s


@dataclass(frozen=True, slots=True, kw_only=True)
class ConfigChangeBegun(Payload):
    version: str
    """The number of the version that results, in decimal."""
    what: str


@dataclass(frozen=True, slots=True, kw_only=True)
class AddNode(RootRequest[ConfigChangeBegun]):
    """The history shows a flag that is False, and leaves out one that is None."""

    VERB = "node-add"
    RUNS_ON = Place.LEADER
    node: str
    number: int = 0
    addresses: tuple[str, ...]
    votes_only: bool | None = None
    domain: str = ""
    force: bool | None = None
    settings: Mapping[str, str] | None = None
    """Those of the node's fence agent, as in `SetSettings`."""

    def history_text(self) -> str:
        return _without_values(self)


@dataclass(frozen=True, slots=True, kw_only=True)
class RemoveNode(RootRequest[ConfigChangeBegun]):
    VERB = "node-remove"
    RUNS_ON = Place.LEADER
    node: str
    force: bool | None = None


class RotateKey(RootRequest[ConfigChangeBegun]):
    VERB = "key-rotate"
    RUNS_ON = Place.LEADER


@dataclass(frozen=True, slots=True, kw_only=True)
class SetTiming(RootRequest[ConfigChangeBegun]):
    VERB = "set-timing"
    RUNS_ON = Place.LEADER
    values: Mapping[str, int]


@dataclass(frozen=True, slots=True, kw_only=True)
class SetAddresses(RootRequest[ConfigChangeBegun]):
    """Changes the heartbeat links. A node that is not named keeps its addresses."""

    VERB = "set-addresses"
    RUNS_ON = Place.LEADER
    addresses: Mapping[str, tuple[str, ...]]


@dataclass(frozen=True, slots=True, kw_only=True)
class SetSettings(RootRequest[ConfigChangeBegun]):
    """`settings` has the JSON of each value (`hactl/config/editable.py`). A null restores the default."""

    VERB = "set-settings"
    RUNS_ON = Place.LEADER
    settings: Mapping[str, str]

    def history_text(self) -> str:
        return _without_values(self)


def _without_values(request: AddNode | SetSettings) -> str:
    """The options of a fence agent are not for every reader."""
    return command_line(request.VERB, request.shown_args() | {"settings": ",".join(request.settings or ())})


ConfigRequest = AddNode | RemoveNode | RotateKey | SetTiming | SetAddresses | SetSettings
