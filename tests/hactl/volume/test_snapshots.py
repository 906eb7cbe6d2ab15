"""When a node does what an administrator wants with the snapshots of a volume."""

from __future__ import annotations

import asyncio
import json
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from fencing.label import ADAPTIVE, UNPROTECTED
from fs.errors import NotPossible
from fs.mount.snapshots import Group, Snapshot
from fs.shared.decode import structure
from hactl.errors import HaError, RequestRefused
from hactl.protocol.changes import ChangeSettings, VolumeChange, to_json
from hactl.protocol.codec import encode
from hactl.snapshots import actions
from hactl.snapshots.requests import ManageSnapshots
from hactl.snapshots.upkeep import protect_by_default
from hactl.volume import admin
from hactl.volume.timeline import HostClock
from tests.fencing.conftest import label_for
from tests.hactl.volume.fake_service import FakeService

NEW, OLD = "20261223T000000Z", "20261222T000000Z"


class Node:
    """Serves v1, whose snapshots it has. When clients' writes are flushed, the volume may have begun to leave."""

    def __init__(self, served_after_flush: bool = True) -> None:
        self.made: list[tuple[str, int]] = []
        self.noted: list[bool] = []
        own = SimpleNamespace(
            flush=lambda: setattr(self.volume, "served", served_after_flush),
            make=lambda name, keep, spare: self.made.append((name, keep)) or (name, (OLD,)),
            remove=self.remove,
            mounted=lambda: OLD,
            look=lambda: self.group,
            listed=lambda: self.group.snapshots,
        )
        self.group = Group(
            size_bytes=100,
            free_bytes=20,
            extent_bytes=1,
            kept_percent=20,
            snapshots=(Snapshot(name=OLD, size_bytes=20, used_percent=None),),
        )

        async def on_service(call: Any) -> Any:
            return call(FakeService(snapshots=own))

        async def on_snapshots(call: Any) -> Any:
            return call(own)

        async def on_disk(call: Any) -> Any:
            return call()

        clock = HostClock(monotonic_s=lambda: 0.0, unix_ms=lambda: 1_797_984_000_000.0, pause_s=lambda seconds: None)
        executor = SimpleNamespace(on_service=on_service, on_snapshots=on_snapshots, on_disk=on_disk)
        self.volume: Any = SimpleNamespace(
            node=SimpleNamespace(clock=clock, other_releases=dict, not_served=self.not_served),
            label=label_for("naa.1"),
            served=True,
            runtime=SimpleNamespace(executor=executor),
            storage=SimpleNamespace(disk=self),
            relabel=lambda label: setattr(self.volume, "label", label),
        )

    def note(self, change: Any) -> Any:
        label = change(self.volume.label)
        self.noted.append(label.snapshots)
        return label

    def not_served(self, volume: str) -> RequestRefused:
        return RequestRefused(f"n1 does not serve volume {volume}")

    def remove(self, name: str) -> int:
        if name != OLD:
            raise NotPossible("v1", f"there is no snapshot {name}", "see the list")
        return 0

    def do(self, verb: str, **more: Any) -> Any:
        """Returns the result as it is sent."""
        request = ManageSnapshots(volume="v1", verb=verb, **more)
        return encode(asyncio.run(actions.snapshot(self.volume, request)))


def test_one_is_called_after_the_time_when_it_is_made() -> None:
    node = Node()
    assert node.do("create", keep=2) == {"name": NEW, "removed": [OLD]}
    assert node.made == [(NEW, 2)]


def test_the_label_says_that_there_are_some_before_the_first_and_until_the_last_is_gone() -> None:
    node = Node()
    node.do("create")
    node.do("list")
    assert node.do("remove", name=OLD) == {"left": 0}
    assert node.noted == [True, False]


def test_a_volume_that_begins_to_leave_does_not_wait_for_one() -> None:
    node = Node(served_after_flush=False)
    with pytest.raises(RequestRefused, match="does not serve volume v1"):
        node.do("create", keep=2)
    assert node.made == []


def test_they_are_listed_with_the_one_that_is_mounted() -> None:
    row = {"name": OLD, "size_bytes": 20, "used_percent": None, "mounted": True}
    [listed] = Node().do("list")["snapshots"]
    assert row.items() <= listed.items() and not listed["protected"]


def test_what_cannot_be_done_is_an_error_that_says_so() -> None:
    with pytest.raises(HaError, match="volume v1: there is no snapshot x"):
        Node().do("remove", name="x")
    with pytest.raises(RequestRefused, match="'merge'"):
        Node().do("merge")


@pytest.mark.parametrize(
    ("before", "others", "after"),
    [(UNPROTECTED, {}, ADAPTIVE), (UNPROTECTED, {"n3": "0.5.0"}, UNPROTECTED), (0, {}, 0), (7, {}, 7)],
)
def test_only_a_volume_without_a_setting_gets_the_default_once_all_nodes_read_it(before, others, after):
    volume = Node().volume
    volume.label = replace(volume.label, thin=True, protect_days=before)
    volume.node.other_releases = lambda: others
    asyncio.run(protect_by_default(volume))
    assert volume.label.protect_days == after


def test_the_order_for_adaptive_protection_has_no_number_that_another_node_would_reject():
    sent = to_json(ChangeSettings(volume="v1", adaptive_protection=True))
    assert structure(VolumeChange, json.loads(sent)).request().settings() == {"protect_days": ADAPTIVE}


def test_adaptive_protection_is_refused_until_all_nodes_have_this_release():
    volume = Node().volume
    volume.label, volume.node.other_releases = replace(volume.label, thin=True), lambda: {"n2": "0.5.0", "n3": ""}
    with pytest.raises(RequestRefused, match=r"n2 has 0\.5\.0, n3 has not reported one"):
        asyncio.run(admin.change(volume, ChangeSettings(volume="v1", adaptive_protection=True)))
