"""A disk that has left its volume, and that the primary does not see."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest

from hactl.config.local_disks import WWID_PREFIX
from hactl.volume.changes.mirror import MirrorChanges
from tests.fencing.mirror.test_members import mirror


@pytest.mark.parametrize(("wwid", "is_awaited"), [(WWID_PREFIX + "a" * 20, False), ("naa.9", True)])
def test_only_the_lun_of_an_array_is_awaited_because_a_local_disk_may_be_withdrawn(wwid, is_awaited):
    labels = [replace(mirror(a="complete", b="complete"), loose=(wwid,))]
    disk = SimpleNamespace(identity=SimpleNamespace(node_name="n1"))
    disk.update = lambda change: labels.append(change(labels[0]))

    async def on_disk(work):
        work()

    changes = object.__new__(MirrorChanges)
    changes.storage, changes.listed = SimpleNamespace(taken=frozenset(), disk=disk), dict
    changes.executor = SimpleNamespace(on_disk=on_disk)
    trouble = asyncio.run(changes._release_loose(labels[0]))
    assert bool(trouble) == bool(labels[-1].loose) == is_awaited
