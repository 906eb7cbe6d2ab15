"""Checks this host before a volume is renamed."""

from __future__ import annotations

from fs._units import Units
from hactl.errors import RequestRefused


def require_same_services(name: str, new_name: str, *, force: bool) -> None:
    """Services follow a volume by its name, so they must be attached to the new name before a rename."""
    if (units := Units(name).wanted()) and Units(new_name).wanted() != units and not force:
        follow = f"run `systemctl add-wants {Units(new_name).target} {' '.join(units)}` on every node or use --force"
        raise RequestRefused(f"its services would not follow the new name: {follow}. Nothing was changed")
