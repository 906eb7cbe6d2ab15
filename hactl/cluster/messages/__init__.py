"""What the hactlds of a cluster send each other, as bodies of node watch's authenticated datagrams.

Each message states everything that its sender knows of the matter, so a lost one costs time and nothing else. `Report`
goes from every node to all, `Assign` from the leader to all, both as `updates.py` says.
"""

from hactl.cluster.messages.codec import Message, MessageError, decode, encode
from hactl.cluster.messages.reports import (
    DELAYED,
    ORDER_NONE,
    Assign,
    Assignment,
    ClientCounts,
    ClientLinkReport,
    ComparisonReport,
    HistoryState,
    LabelReport,
    LegTrouble,
    MirrorReport,
    NewLinksReport,
    OrderNumber,
    OrderReport,
    PlacementReport,
    PoolReport,
    ProblemReport,
    Report,
    Update,
    UpdateWanted,
    VolumeReport,
)
from hactl.cluster.messages.requests import (
    ChangeDetails,
    ChangeProposal,
    ChangeQuery,
    HistoryQuery,
    NodeReply,
    NodeRequest,
    Rescan,
    TakeoverFinished,
)

__all__ = [
    "DELAYED", "ORDER_NONE", "Assign", "Assignment", "ChangeDetails", "ChangeProposal",
    "ChangeQuery", "ClientCounts", "ClientLinkReport", "ComparisonReport", "HistoryQuery", "HistoryState",
    "LabelReport", "LegTrouble", "Message", "MessageError", "MirrorReport", "NewLinksReport", "NodeReply",
    "NodeRequest", "OrderNumber", "OrderReport", "PlacementReport", "PoolReport", "ProblemReport", "Report", "Rescan",
    "TakeoverFinished", "Update", "UpdateWanted", "VolumeReport", "decode", "encode",
]  # fmt: skip
