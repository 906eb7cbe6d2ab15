"""Keeps the quotas of a served volume as its exports define them."""

from __future__ import annotations

from fs.mount.durability.mount_options import enforces_projects
from hactl.api.routing import Router
from hactl.feature import Feature
from hactl.volume.local import Chore, LocalVolume
from hactl.volume.upkeep.step import step


async def apply_quotas(volume: LocalVolume) -> None:
    while not await step(volume, lambda service: service.apply_quotas()):
        pass


APPLY_QUOTAS = Chore(
    purpose="applying the quotas",
    failure="its quotas are not in effect",
    applies=lambda label: enforces_projects(label.mount_options),
    run=apply_quotas,
)


class UsageFeature(Feature):
    def __init__(self, router: Router) -> None:
        router.node.volumes.node.chores.append(APPLY_QUOTAS)
