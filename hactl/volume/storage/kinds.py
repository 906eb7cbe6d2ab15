"""The kinds of storage, and what follows from a volume's label for each of them. Pure."""

from __future__ import annotations

from collections.abc import Collection

from fencing.errors import some
from fencing.label import ADOPTED, MIRROR, Label
from fencing.mirror import members


class StorageKind:
    """The owner takes all LUNs of the volume."""

    fixed_devices = True
    """A node needs all devices when it finds the volume, and keeps them. Otherwise they may come and go."""
    waits_for_luns = True
    """I/O waits for a LUN that does not answer. Otherwise the volume continues without that LUN."""
    uses_drained = True
    """The next owner need not wait for writes of the epoch in `Label.drained`."""
    offline_cancel_blocker: str | None = None
    """Why a change of the LUNs can be cancelled only while the volume is served."""

    def missing(self, label: Label, wwids: Collection[str]) -> str:
        """Returns why the volume cannot be served from these LUNs, or "" if it can."""
        missing = tuple(wwid for wwid in sorted(label.all_wwids) if wwid not in wwids)
        if not missing:
            return ""
        if len(label.all_wwids) == 1:
            return "its disk is not seen on this node"
        count = f"{len(missing)} of its {len(label.all_wwids)} disks"
        return f"{count} are not seen on this node, or cannot be used: {some(missing)}"


class MirrorKind(StorageKind):
    """The owner takes a majority of two legs and a mirror witness, with a complete leg among them."""

    fixed_devices = waits_for_luns = uses_drained = False
    offline_cancel_blocker = "is a mirror with a witness: start it first"

    def missing(self, label: Label, wwids: Collection[str]) -> str:
        return members.missing(label, wwids)


LUN_SET, ADOPTED_LUNS, MIRRORED = StorageKind(), StorageKind(), MirrorKind()


def kind_of(label: Label) -> StorageKind:
    return {ADOPTED: ADOPTED_LUNS, MIRROR: MIRRORED}.get(label.stack, LUN_SET)
