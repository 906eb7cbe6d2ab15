"""Reports a volume whose restore has not finished. This is the only part of a restore that hactld loads."""

from __future__ import annotations

from collections.abc import Iterator

from fencing.label import Label
from hactl.api.routing import Router
from hactl.backup.restore.problems import RESTORE_UNFINISHED
from hactl.feature import Feature
from hactl.problems import Problem
from hactl.volume.local import Chore, LocalVolume
from hactl.volume.upkeep.step import step


def _is_closed(label: Label) -> bool:
    return not (label.clients or label.exports)


class RestoreWatch(Feature):
    def __init__(self, router: Router) -> None:
        self._unfinished: set[str] = set()
        """The UUIDs of these volumes."""
        context = router.node.volumes.node
        failure = "it is unknown whether a restore is unfinished"
        context.chores.append(
            Chore(purpose="looking for a restore", failure=failure, applies=_is_closed, run=self._look)
        )
        context.checks = (*context.checks, self._problems)

    async def _look(self, volume: LocalVolume) -> None:
        label = volume.label
        is_unfinished = await step(volume, lambda service: service.units.awaits_restore())
        if is_unfinished != (label.volume_uuid in self._unfinished):
            self._unfinished ^= {label.volume_uuid}
            volume.node.changed()

    def _problems(self, volume: LocalVolume) -> Iterator[Problem]:
        if volume.served and _is_closed(volume.label) and volume.label.volume_uuid in self._unfinished:
            yield RESTORE_UNFINISHED("it is closed to clients and services until its restore has finished")
