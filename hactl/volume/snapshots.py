"""What an administrator wants done with the snapshots of a volume, on the node that serves it."""

from __future__ import annotations

import asyncio
from dataclasses import asdict
from typing import Any

from fencing.errors import FencingError
from fs.errors import FsError
from fs.mount import snapshots
from fs.mount._snapshots import Snapshots
from hactl.cluster.messages import SnapshotRequest
from hactl.errors import HaError, RequestRefused
from hactl.volume.inventory import Inventory
from hactl.volume.storage.fenced_disk import HandleLost


async def carry_out(wanted: SnapshotRequest, volumes: Inventory) -> dict[str, Any]:
    """Refused unless the volume is served here: one that leaves does not wait for it."""
    served = volumes.served(wanted.volume)
    executor = served.runtime.executor
    try:
        if wanted.verb == "create":
            await volumes.note_snapshots(served, True)
            own = await executor.on_service(lambda service: service.snapshots)
            await asyncio.to_thread(own.flush)
            volumes.served(wanted.volume)
        new = snapshots.name_at(volumes.clock.unix_ms() / 1000)
        done = await executor.on_snapshots(lambda own: _do(wanted, own, new))
        if wanted.verb == "remove" and not done["left"]:
            await volumes.note_snapshots(served, False)
    except FsError as failed:
        raise HaError(f"volume {failed}") from failed
    except (FencingError, HandleLost) as failed:
        raise HaError(f"volume {wanted.volume}: {failed}") from failed
    return done


def _do(wanted: SnapshotRequest, own: Snapshots, new: str) -> dict[str, Any]:
    match wanted.verb:
        case "create":
            return {"name": new, "removed": own.make(new, wanted.keep)}
        case "remove":
            return {"left": own.remove(wanted.name)}
        case "mount":
            return {"name": own.mount(wanted.name), "path": str(own.path)}
        case "unmount":
            own.unmount()
        case "list":
            mounted = own.mounted()
            return {"snapshots": [asdict(each) | {"mounted": each.name == mounted} for each in own.look().snapshots]}
        case _:
            raise RequestRefused(f"this release does not know how to {wanted.verb!r} a snapshot")
    return {}
