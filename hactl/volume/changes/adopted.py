"""Refuses every change of the LUNs of an adopted volume."""

from __future__ import annotations

from dataclasses import replace
from typing import NoReturn

from fencing.label import Label
from hactl.errors import RequestRefused
from hactl.protocol.changes import LunEdit
from hactl.volume.changes.interface import LunChanges


class AdoptedChanges(LunChanges):
    async def begin(self, request: LunEdit) -> NoReturn:
        raise RequestRefused(self.growth_blocker(self.storage.luns.label))

    def require_possible(self, label: Label, edit: LunEdit) -> NoReturn:
        raise RequestRefused(self.growth_blocker(label))

    def growth_blocker(self, label: Label) -> str:
        what = f"volume {self.storage.disk.volume} was adopted, so hactl cannot grow it or change its LUNs"
        return f"{what} (docs/manual/migrate.md). Nothing was changed"

    async def _continue(self, label: Label) -> None:
        """After the first grace period, every client that may reclaim has this volume's own NFS lease."""
        ask = self.executor.on_service
        if label.old_lease_s and await ask(lambda service: service.nfs.grace_status().active) is False:
            await self.update_label(lambda label: replace(label, old_lease_s=0))
