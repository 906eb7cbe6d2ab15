"""Requests about the disks, the address and the NFS clients of volumes."""

from __future__ import annotations

import json
import shlex
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from hactl.protocol.codec import DaemonRequest, Payload, Place, RootRequest, command_line

RECORD_STOP_S = 45.0
"""Includes the 15 s that the disks may need to finish the writes of an earlier primary."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RescanDisks(RootRequest[None]):
    """Has all nodes read the labels again."""

    VERB = "rescan"
    volume: str = ""
    after: str = field(default="", repr=False)
    """The command that changed the disks of `volume` without hactld, for the history."""
    removed: str = field(default="", repr=False)
    """The UUID of a volume that was removed."""
    released: tuple[str, ...] = field(default=(), repr=False)
    """The local disks from which that volume was removed. They are no longer shared afterwards."""

    def history_text(self) -> str:
        return self.after and command_line(self.after, self.shown_args())


@dataclass(frozen=True, slots=True, kw_only=True)
class SetVolume(RootRequest[Mapping[str, object]]):
    """Has the primary, `node`, change a volume. `changes.py` has the forms of `change` and of the reply."""

    VERB = "set-volume"
    RUNS_ON = Place.NODE
    node: str = ""
    change: str
    then_move: bool = False
    """hactld also moves the volume, so that new settings take effect."""

    def __post_init__(self) -> None:
        if not isinstance(json.loads(self.change), dict):
            raise ValueError("the change is not a JSON object")

    def time_limit_s(self) -> float:
        return 600.0 if any(map(json.loads(self.change).get, ("grow", "joins", "cancel"))) else 15.0

    def history_text(self) -> str:
        shown = {"node": self.node}
        for name, value in json.loads(self.change).items():
            shown[name] = ",".join(map(str, value)) if isinstance(value, list) else str(value or "")
        # `volume compare` asks for its progress every second.
        return "" if shown.get("compare") == "show" else command_line(self.VERB, shown)


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyRow(Payload):
    volume: str
    device: str
    wwid: str
    key: str
    holder: bool
    generation: int
    meaning: str


@dataclass(frozen=True, slots=True, kw_only=True)
class GetKeys(DaemonRequest[tuple[KeyRow, ...]]):
    """Returns the reservation keys of one volume, or those of all volumes and of the quorum witness."""

    VERB = "keys"
    volume: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class StopState(Payload):
    """How far the stop of one volume has come."""

    uuid: str = ""
    """Empty if no node reports the volume."""
    stopped: bool = True
    """The leader or the label wants it stopped, and no node can serve it."""
    holders: tuple[str, ...] = ()
    """Nodes that still have it mounted and can write to it."""
    doubt: str | None = None
    """Why a label that says "started" must not be overruled now."""
    recorded: bool = False
    """The nodes have read the stop from the label, so a new leader keeps it."""
    epoch: int = 0
    """The epoch of the newest label that a node has read."""
    epoch_meant: int = 0
    """The highest epoch that a node began to use."""
    nodes: tuple[str, ...] = ()
    """The nodes that know the volume. Those that could serve it come first."""
    ready: tuple[str, ...] = ()
    removed: bool = False
    """No node reports the volume, and one of this name was removed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GetStopState(DaemonRequest[StopState]):
    VERB = "stop-state"
    volume: str


@dataclass(frozen=True, slots=True, kw_only=True)
class WriteStop(RootRequest[None]):
    """Has `node` write "stopped" to the label of a volume that no node holds."""

    VERB = "record-stop"
    RUNS_ON = Place.NODE
    WITHIN_S = RECORD_STOP_S + 5
    IN_HISTORY = False
    volume: str
    node: str = ""
    force: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeNetworks(Payload):
    """What one node reports about a floating IP that an administrator wants to use."""

    addresses: tuple[str, ...] = ()
    """The addresses of its interfaces, with their prefixes."""
    usable: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """The same by interface, for those that can carry a floating IP."""
    heartbeat_addresses: tuple[str, ...] = ()
    """From hactl.toml, so they are also known for a node that does not answer."""
    answered: bool = True
    probed: bool = False
    answered_by: str | None = None
    """The MAC address of the host that answered its probe."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProbeAddress(DaemonRequest[Mapping[str, NodeNetworks]]):
    """Has every node answer a `ProbeFromNode`."""

    VERB = "probe-address"
    address: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ProbeFromNode(DaemonRequest[NodeNetworks]):
    """Asks a node for its addresses, and whether a host on its networks uses this one."""

    VERB = "probe-from-node"
    RUNS_ON = Place.NODE
    WITHIN_S = 5.0
    node: str = ""
    address: str


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeClient(Payload):
    """`fs.nfs.clients.ClientRow` explains the fields."""

    volume: str
    id: str
    name: str
    address: str | None
    nfs: str | None
    opens: int | None
    locks: int | None
    silent_s: int | None
    state: str
    dormant: bool = False
    clones: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class GetClients(DaemonRequest[tuple[VolumeClient, ...]]):
    VERB = "clients"
    RUNS_ON = Place.PRIMARY
    WITHIN_S = 15.0
    volume: str

    def reply_in(self, result: Mapping[str, Any]) -> object:
        return [{"volume": self.volume, **row} for row in result["clients"]]


@dataclass(frozen=True, slots=True, kw_only=True)
class EvictClient(RootRequest[tuple[VolumeClient, ...]]):
    """Evicts a client by its id, unless it has sent something within `silent_s`. Returns the other clients."""

    VERB = "evict"
    RUNS_ON = Place.PRIMARY
    WITHIN_S = 15.0
    volume: str
    client: str
    name: str = ""
    """As the administrator named it, for the history."""
    silent_s: float

    def reply_in(self, result: Mapping[str, Any]) -> object:
        return [{"volume": self.volume, **row} for row in result["clients"]]


RELAYED = "HACTL_RELAYED"
"""This variable is set for a command that runs for another node, so that it is not passed on again."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CommandOutput(Payload):
    job: int
    stderr: str
    offset: int
    """The number of bytes of stderr up to the end of this reply."""
    stdout: str
    status: int | None
    """It is None while the command runs."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RelayCommand(RootRequest[CommandOutput]):
    """Starts `hactl volume WORDS` on a node, or asks for more output of a `job`. `words` are quoted as for a shell."""

    VERB = "relay-command"
    RUNS_ON = Place.NODE
    WITHIN_S = 15.0
    IN_HISTORY = False
    node: str = ""
    words: str = ""
    job: int = 0
    offset: int = 0

    def __post_init__(self) -> None:
        shlex.split(self.words)
