"""JSON fields of release e040837 that later releases name differently. Both names are sent. Pure.

`hactl/cli/aliases.py` has the command lines of that release.
docs/reference/compatibility.md lists what could not be kept.
"""

from __future__ import annotations

from dataclasses import replace

from hactl.protocol.codec import encode
from hactl.protocol.nodes import NodeDetail
from hactl.protocol.status import ClusterStatus


def of_status(status: ClusterStatus) -> ClusterStatus:
    """Adds the fields that moved into `nodes[]`."""
    evidence = {node.name: node.evidence for node in status.nodes}
    return replace(status, evidence=evidence, links={node.name: node.links for node in status.nodes})


def of_node(node: NodeDetail) -> NodeDetail:
    """Adds the field that is now named `revoke`."""
    bar = {"barred" if key == "revoked" else key: value for key, value in encode(node.revoke).items()}
    return replace(node, bar=bar)
