"""The state machine of one volume on one node. `machine.py` has the rules; ARCHITECTURE.md has a diagram."""

from hactl.protocol.phases import VolumePhase
from hactl.volume.state_machine.events import (
    Assigned,
    CheckMoved,
    GateExpired,
    LeaseChanged,
    NetworkChanged,
    NoticeReceived,
    PatienceChanged,
    RepairWanted,
    RunStep,
    StepDone,
    StepFailed,
    TimePassed,
    VolumeEvent,
    VolumeStep,
)
from hactl.volume.state_machine.machine import (
    DOUBT_MS,
    GIVE_UP_MS,
    LISTEN_MS,
    OPEN_TRIES,
    SPACE_RETRY_MS,
    Volume,
    adopting,
    check,
)
from hactl.volume.state_machine.state import HOLDING, SERVED

__all__ = [
    "DOUBT_MS",
    "GIVE_UP_MS",
    "HOLDING",
    "LISTEN_MS",
    "OPEN_TRIES",
    "SERVED",
    "SPACE_RETRY_MS",
    "Assigned",
    "CheckMoved",
    "GateExpired",
    "LeaseChanged",
    "NetworkChanged",
    "NoticeReceived",
    "PatienceChanged",
    "RepairWanted",
    "RunStep",
    "StepDone",
    "StepFailed",
    "TimePassed",
    "Volume",
    "VolumeEvent",
    "VolumePhase",
    "VolumeStep",
    "adopting",
    "check",
]
