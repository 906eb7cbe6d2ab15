"""What the status says about the space of a pool, and what the administrator can do. Pure."""

from __future__ import annotations

from dataclasses import dataclass

from fs.mount.thin.catalog import Catalog
from fs.mount.thin.protection import Notes
from fs.mount.thin.space import rules
from fs.mount.thin.space.rules import Space, reserve_blocks

REPAIR = "see docs/manual/snapshots.md#a-damaged-pool"


@dataclass(frozen=True, slots=True, kw_only=True)
class Advice:
    """`available_bytes` is what clients can still write, if protected snapshots have made that little."""

    volume: str
    catalog: Catalog
    notes: Notes
    space: Space
    refusing: bool
    available_bytes: int | None

    @property
    def is_exhausted(self) -> bool:
        layout, left = self.space.layout, self.available_bytes
        return self.refusing or (left is not None and left < reserve_blocks(layout) * layout.block_bytes // 2)

    def problem(self) -> str:
        """Describes what affects clients or their data now."""
        if self.notes.damaged:
            return f"the metadata of its snapshot pool is damaged; make a backup now, and {REPAIR}"
        if self.refusing:
            lacking = "metadata" if self.space.state.metadata_percent >= rules.METADATA_RESUME else "space"
            return f"it is read-only, because its protected snapshots leave no {lacking}; {self._ways_out()}"
        if self.is_exhausted:
            return f"it is full, because its protected snapshots use the remaining space; {self._ways_out()}"
        return ""

    def warning(self) -> str:
        layout, state = self.space.layout, self.space.state
        then = "writes will fail" if self.space.protects else "snapshots will be removed"
        if self.problem():
            return ""
        if self.available_bytes is not None:
            return f"its snapshots leave only {self.available_bytes >> 20} MiB, and then {then}; {self._ways_out()}"
        if state.metadata_percent >= rules.METADATA_WARNING:
            used = f"its snapshots use {state.metadata_percent} % of the pool's metadata"
            return f"{used}, so {then} soon; keep fewer with `hactl volume snapshot schedule`, or remove some"
        protect = f"`hactl volume snapshot protect {self.volume} --days DAYS` keeps them"
        holds_much = self.space.held > reserve_blocks(layout) // 4
        if not self.space.protects and holds_much and state.free_blocks < layout.volume_blocks // 8:
            return f"{then} after another {state.free_blocks * layout.block_bytes >> 20} MiB of writes; {protect}"
        return ""

    def _ways_out(self) -> str:
        volume, names = self.volume, {device: name for name, device in self.catalog.devices.items()}
        room = (
            f"make room with `hactl volume grow {volume}`, or see `hactl volume snapshot list {volume}` and remove some"
        )
        if discarded := [name for device, name in names.items() if device in self.notes.discarded]:
            remove = f"`hactl volume snapshot remove {volume} {discarded[-1]}`"
            return f"{remove} removes the contents that the restore has replaced; otherwise {room}"
        sharing = self.space.sharing
        if sharing is None or (before := rules.before_largest_change(sharing.data, tuple(names))) is None:
            return room
        name = names[before]
        steps = f"`hactl volume stop {volume}`, `hactl volume snapshot restore {volume} {name}`"
        return (
            f"{room}. Most data was lost or changed after snapshot {name}: copy files from it to another place, or "
            f"return to it with {steps} and `hactl volume start {volume}`"
        )
