"""Applies and watches the quotas of a served volume, and answers the requests about its space."""

from __future__ import annotations

import asyncio
import pwd
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict, replace

from fencing.label import Label
from fs._service import VolumeService
from fs.errors import NotPossible
from fs.model import SpaceUse
from fs.mount._file_system import count_directory, user_quotas
from fs.mount.durability.mount_options import enforces_projects
from fs.rules.syntax import table_of
from hactl.background import in_pool
from hactl.errors import HaError, RequestRefused
from hactl.protocol.handling import handler
from hactl.usage.load import SERIES_MAX
from hactl.usage.problems import NAMED_MAX, NEAR, fullness, limits_users
from hactl.usage.requests import COUNT_MAX_S, GetUsage, PlanQuotas, QuotaSet, SetUserQuota, UsageRow, VolumeUsage
from hactl.volume.admin import as_ha_error
from hactl.volume.health.space import space_of
from hactl.volume.inventory import Inventory
from hactl.volume.local import Chore, LocalVolume
from hactl.volume.upkeep.chores import start_chores
from hactl.volume.upkeep.step import step

BUSY_LOOK_S, IDLE_LOOK_S = 10.0, 600.0
"""Reading the quotas can write to the journal, so that is rare while the free space stays the same."""
_STEP_S, _REST_S = 0.3, 0.1
"""The checks of the space and the snapshots begin only while no step runs."""


async def _apply(volume: LocalVolume) -> None:
    while not await step(volume, lambda service: service.apply_quotas()):
        pass


class Quotas:
    """All methods run on the event loop."""

    def __init__(self, volumes: Inventory) -> None:
        self._volumes = volumes
        self._looked: dict[str, tuple[float, object, object]] = {}
        """When the quotas of each volume were last read, and its settings and its free space at that time."""

        def projects(label: Label) -> bool:
            return enforces_projects(label.mount_options)

        def either(label: Label) -> bool:
            return projects(label) or limits_users(label.mount_options)

        volumes.node.chores += [
            Chore(purpose="applying the quotas", failure="its quotas are not in effect", applies=projects, run=_apply),
            Chore(purpose="watching the quotas", failure="its quotas cannot be read", applies=either, run=self._watch),
        ]

    async def _watch(self, volume: LocalVolume) -> None:
        label, usage, now_s = volume.label, volume.usage, volume.node.clock.monotonic_s()
        settings, free = (volume.epoch, label.exports), usage and (usage.used_bytes, usage.files_free)
        then_s, old_settings, old_free = self._looked.get(label.volume_uuid, (now_s, None, None))
        is_same = settings == old_settings and all(use.complete for use in volume.shares.exports.values())
        if is_same and now_s - then_s < (IDLE_LOOK_S if free == old_free else BUSY_LOOK_S):
            return
        exports, users = await step(volume, lambda service: _read(service, label))
        fullest = sorted(exports.items(), key=lambda each: (each[1].complete, -fullness(each[1])))[:SERIES_MAX]
        near = [uid for uid, use in users.items() if uid and fullness(use) >= NEAR]
        names = await in_pool(lambda: [_user_name(uid) for uid in near[:NAMED_MAX]])
        named = {name: users[uid] for name, uid in zip([*names, *map(str, near[NAMED_MAX:])], near, strict=True)}
        volume.shares = replace(volume.shares, exports=dict(fullest), users=named)
        self._looked[label.volume_uuid] = now_s, settings, free

    @handler
    async def usage(self, request: GetUsage) -> VolumeUsage:
        volume = self._volumes.served(request.volume)
        label, until_s = volume.label, time.monotonic() + min(request.count_s, COUNT_MAX_S)
        with as_ha_error(request.volume):
            exports, users = await step(volume, lambda service: _read(service, label))
            if (usage := await step(volume, lambda service: service.file_system.usage())) is None:
                raise volume.node.not_served(request.volume)
            space = space_of(usage, volume.pool)
            table = [each for each in table_of(label.clients, label.exports).exports if each.directory]
            counted = {each.directory: exports[each.path] for each in table if each.path in exports}
            counted.setdefault("/", SpaceUse(used_bytes=space.files_bytes, files=usage.files - usage.files_free))
            left = sorted({each.directory or "/" for each in table} - counted.keys())
            for number, directory in enumerate(left):
                within_s = (until_s - time.monotonic()) / (len(left) - number)
                counted[directory] = await _count(volume, directory, within_s)
        rows = [UsageRow(kind="export", name=each.path, **asdict(counted[each.directory])) for each in table]
        rows += [UsageRow(kind="user", name=str(uid), uid=uid, **asdict(use)) for uid, use in users.items()]
        return VolumeUsage(
            volume=request.volume,
            size_bytes=space.size_bytes,
            free_bytes=space.free_bytes,
            files_free=usage.files_free,
            limits_users=limits_users(label.mount_options),
            rows=tuple(rows),
        )

    @handler
    async def set_user_quota(self, request: SetUserQuota) -> QuotaSet:
        volume, limits = self._volumes.served(request.volume), (request.size_bytes, request.files)
        if not request.is_in_range:
            raise RequestRefused("the user or a limit is out of range. Nothing was changed")
        if not limits_users(options := volume.label.mount_options):
            command = f"hactl volume set {request.volume} --mount-options {','.join((*options, 'usrquota'))}"
            raise RequestRefused(f"the quota of a user needs `{command}`. Nothing was changed")
        try:
            changed = await step(volume, lambda service: service.file_system.limit_user(request.uid, *limits))
        except OSError as error:
            raise HaError(f"the limit may not be stored ({error}); see `hactl status`, and try again") from error
        self._looked.pop(volume.label.volume_uuid, None)
        start_chores(volume)
        return QuotaSet(changed=changed)

    @handler
    async def plan(self, request: PlanQuotas) -> Mapping[str, str]:
        volume = self._volumes.served(request.volume)
        try:
            await step(volume, lambda service: service.file_system.allow_options(request.mount_options))
        except NotPossible as error:
            cost = "; the other leg then gets a full copy" if volume.storage.disk.states() else ""
            raise RequestRefused(f"volume {error}. That reads every inode{cost}. Nothing was changed") from error
        added = set(request.mount_options) - set(volume.label.mount_options)
        is_checked = volume.label.fstype == "xfs" and any("quota" in each or "qno" in each for each in added)
        return {"note": "XFS reads every inode for the new quotas, and clients wait meanwhile"} if is_checked else {}


def _read(service: VolumeService, label: Label) -> tuple[dict[str, SpaceUse], dict[int, SpaceUse]]:
    """Returns the exports that have a quota, and the users."""
    table = table_of(label.clients, label.exports)
    uses = service.file_system.quotas.uses(table.quotas)
    exports = {each.path: uses[each.directory] for each in table.exports if each.directory and each.quota}
    return exports, user_quotas(service.spec.device)


async def _count(volume: LocalVolume, directory: str, within_s: float) -> SpaceUse:
    """It works in short steps, so that a planned move need not wait for it."""
    sums = count_directory(await step(volume, lambda service: service.file_system.export), directory)
    until_s = time.monotonic() + within_s

    def advance(_: VolumeService) -> SpaceUse:
        pause_s = min(until_s, time.monotonic() + _STEP_S)
        return next(use for use in sums if use.complete or time.monotonic() >= pause_s)

    while not (use := await step(volume, advance)).complete and time.monotonic() < until_s:
        await asyncio.sleep(_REST_S)
    return use


def _user_name(uid: int) -> str:
    with suppress(KeyError):
        return f"{pwd.getpwuid(uid).pw_name} ({uid})"
    return str(uid)
