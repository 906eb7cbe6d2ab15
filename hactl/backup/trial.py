"""Decides from what the servers of a volume find at a destination whether it is accepted, created or refused. Pure.

Nothing is created unless every server that answers has seen that the destination is missing. A server that cannot tell
that from a wrong password or a wrong path reports a failure.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field

from hactl.errors import RequestRefused
from hactl.protocol.codec import Payload, Place, RootRequest

PROBE_S = 60.0


@dataclass(frozen=True, slots=True, kw_only=True)
class ProbeResult(Payload):
    """The destination works unless there is an error, or it is missing."""

    error: str = ""
    warning: str = ""
    is_missing: bool = False
    is_on_system_disk: bool = False
    repository_id: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProbeDestination(RootRequest[ProbeResult]):
    """Has a node use the encoded `BackupSettings` in `private`, without storing them."""

    VERB = "probe-backup"
    RUNS_ON = Place.NODE
    WITHIN_S = PROBE_S + 15
    IN_HISTORY = False
    node: str = ""
    volume: str
    kind: str
    private: str = field(default="", repr=False)
    create: bool = False
    """The node creates the destination if it is missing."""


def must_create(findings: Mapping[str, ProbeResult], *, is_shared: bool) -> bool:
    """`is_shared` says that the volume has several servers. Raises RequestRefused."""
    if errors := _by_text({node: found.error for node, found in findings.items()}):
        raise RequestRefused("; ".join(errors))
    missing = [node for node, found in findings.items() if found.is_missing]
    if missing and (others := [node for node in findings if node not in missing]):
        seen = f"it exists on {', '.join(others)}, but not on {', '.join(missing)}"
        raise RequestRefused(f"{seen}; mount the same file system there on all servers")
    if is_shared and (local := [node for node in missing if findings[node].is_on_system_disk]):
        seen = f"it would be on the system disk of {', '.join(local)}, where the other servers cannot use it"
        raise RequestRefused(f"{seen}; mount the same file system there on all servers")
    return bool(missing)


def warnings(findings: Mapping[str, ProbeResult]) -> list[str]:
    texts = _by_text({node: found.warning for node, found in findings.items()})
    if len({found.repository_id for found in findings.values()}) > 1:
        texts.append("the servers have different repositories there, so each has only the backups that it has made")
    return texts


def _by_text(texts: Mapping[str, str]) -> list[str]:
    nodes = defaultdict(list)
    for node, text in texts.items():
        nodes[text].append(node)
    return [f"on {', '.join(names)}: {text}" for text, names in nodes.items() if text]
