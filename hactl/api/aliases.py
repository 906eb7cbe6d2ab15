"""JSON fields of release e040837 that later releases name differently. Both names are sent. Pure.

`hactl/cli/aliases.py` has the command lines of that release. docs/upgrade.md lists what could not be kept.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any


def of_status(status: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the fields that moved into `nodes[]`."""
    return {key: {node["name"]: node[key] for node in status["nodes"]} for key in ("evidence", "links")}


def of_node(node: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the field that is now named `revoke`."""
    return {"bar": {"barred" if key == "revoked" else key: value for key, value in node["revoke"].items()}}
