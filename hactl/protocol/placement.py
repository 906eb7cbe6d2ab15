"""Requests that the leader answers, whichever node receives them: where volumes are, and which nodes may serve."""

from __future__ import annotations

from dataclasses import dataclass, field

from hactl.protocol.codec import DaemonRequest, Payload, Place, RootRequest


@dataclass(frozen=True, slots=True, kw_only=True)
class PlacementReply(Payload):
    target: str = ""
    """The node to which the volume is being moved, or ""."""
    unchanged: bool = False
    """The node was already fenced, unfenced or confirmed as requested."""
    withdrawn: bool = False
    """The stop replaced an order to start the volume."""
    subject: str = ""
    term: int = 0
    number: int = 0
    """These three identify the directive that keeps the order."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MoveVolume(RootRequest[PlacementReply]):
    VERB = "move"
    RUNS_ON = Place.LEADER
    volume: str
    node: str = ""
    """The leader chooses the node if this is empty."""
    cause: str = field(default="planned move", repr=False)
    now: bool = False
    """The move does not wait for idle lock holders."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StartVolume(RootRequest[PlacementReply]):
    VERB = "start"
    RUNS_ON = Place.LEADER
    volume: str


@dataclass(frozen=True, slots=True, kw_only=True)
class StopVolume(RootRequest[PlacementReply]):
    VERB = "stop"
    RUNS_ON = Place.LEADER
    volume: str


@dataclass(frozen=True, slots=True, kw_only=True)
class FenceNode(RootRequest[PlacementReply]):
    VERB = "fence"
    RUNS_ON = Place.LEADER
    node: str
    level: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class UnfenceNode(RootRequest[PlacementReply]):
    VERB = "unfence"
    RUNS_ON = Place.LEADER
    node: str
    level: str = ""
    """With "power", the fence agent also switches the node on."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ConfirmOff(RootRequest[PlacementReply]):
    """An administrator has seen that the node has no power."""

    VERB = "confirm-off"
    RUNS_ON = Place.LEADER
    node: str


PlacementRequest = MoveVolume | StartVolume | StopVolume | FenceNode | UnfenceNode | ConfirmOff


@dataclass(frozen=True, slots=True, kw_only=True)
class Successor(Payload):
    node: str
    cannot: str = ""
    """Why the node could not take the volume now."""
    before: str = ""
    """Why it comes before the next node that could."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Succession(Payload):
    volume: str
    server: str
    others: tuple[Successor, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class PredictedMove(Payload):
    volume: str
    from_: str
    to: str
    """Empty if no node would take the volume."""
    waits: str
    """What the failover would have to wait for."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Explanation(Payload):
    volumes: tuple[Succession, ...]
    after_loss: tuple[PredictedMove, ...]
    votes_left: int
    votes_needed: int
    cannot_vote: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Explain(DaemonRequest[Explanation]):
    """Asks what would happen if the nodes in `lost` lost their power at the same time. Only the leader knows what
    was tried."""

    VERB = "explain"
    RUNS_ON = Place.LEADER_OR_HERE
    lost: tuple[str, ...] = ()
