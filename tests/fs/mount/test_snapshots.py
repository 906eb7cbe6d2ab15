"""Snapshots: which make room for another, what is refused, and how one is taken from those who read it. Real ones:
tests/lab/test_snapshots.py."""

from __future__ import annotations

import errno
import signal
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from fs.errors import FsError, NotPossible
from fs.kernel import _device
from fs.kernel.mountinfo import Mount
from fs.model import VolumeSpec
from fs.mount import _snapshots, snapshots
from fs.mount._snapshots import Snapshots
from fs.mount.snapshots import Group
from fs.stack import Stack

MIB = 1 << 20
OLD, MIDDLE, NEW = "20261221T000000Z", "20261222T000000Z", "20261223T000000Z"
PREFIX = "hactl_v1_12345678-"


def listed(data_mib: int = 800, kept: int = 20, **sizes: int) -> str:
    """What LVM prints of a volume group of 1000 MiB: `used` percent of each snapshot's 100 MiB."""
    free = 1000 - data_mib - 100 * len(sizes)
    group = f"{1000 * MIB}/{free * MIB}/{4 * MIB}/snapshots={kept}"
    rows = [f"  {name}/{100 * MIB}/{used}.00/{group}" for name, used in sizes.items()]
    return "\n".join([*reversed(rows), f"  data/{data_mib * MIB}//{group}", ""])


def group(**sizes: int) -> Group:
    return snapshots.parse(listed(**sizes))


def test_each_of_those_to_be_kept_gets_an_equal_share() -> None:
    assert group().make_room(1) == ((), 50)
    assert group().make_room(4) == ((), 12)
    assert group(**{NEW: 3}).make_room(2) == ((), 25)


def test_the_oldest_and_the_lost_ones_make_room() -> None:
    assert group(**{OLD: 1, NEW: 3}).make_room(2) == ((OLD,), 25)
    assert group(**{OLD: 1, NEW: 3}).make_room(1) == ((OLD, NEW), 50)
    assert group(**{OLD: 1, NEW: 100}).make_room(2) == ((NEW,), 25)


def test_there_is_none_without_space() -> None:
    assert group(data_mib=1000, kept=0).make_room(1) == ((), 0)
    assert group(**{OLD: 1, NEW: 3}).make_room(3) == ((), 0), "the other two have all of it"


def test_a_volume_that_grows_leaves_the_space_for_snapshots() -> None:
    assert group().extents_to_take == 0
    grown = replace(group(), size_bytes=2000 * MIB, free_bytes=1200 * MIB)
    assert grown.extents_to_take * grown.extent_bytes == 800 * MIB
    assert replace(grown, kept_percent=0).extents_to_take * grown.extent_bytes == 1200 * MIB
    assert group(data_mib=1000, kept=0).extents_to_take == 0


def test_a_name_is_the_time_when_it_was_made() -> None:
    assert snapshots.name_at(snapshots.made_unix_s(NEW)) == NEW


def test_what_is_half_made_or_lost_is_told_from_device_mappers_names_and_status() -> None:
    mapped = ["data", "data-real", NEW, f"{NEW}-cow", OLD, "other"]
    assert snapshots.sort_out(mapped) == ([NEW], [OLD])
    texts = {"snapshot Invalid": True, "snapshot 16/614400 16": False, "": False}
    assert {text: snapshots.is_lost(("/dev/dm-3", 819200, text)) for text in texts} == texts


class Node:
    """Stands in for LVM and the kernel. The volume and one snapshot are there."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, kind: str = "lvm") -> None:
        self.ran: list[str] = []
        self.fails = ""
        self.listed = listed(**{NEW: 5})
        self.mapped = dict.fromkeys([f"{PREFIX}data", f"{PREFIX}{NEW}", f"{PREFIX}{NEW}-cow"], False)
        self.mounts = {str(tmp_path / "v1"): "data"}
        self.reader: subprocess.Popen[bytes] | None = None
        monkeypatch.setattr(_snapshots, "SRV", tmp_path)
        (tmp_path / "v1").mkdir()
        monkeypatch.setattr(_snapshots, "run", self.run)
        self.status = "snapshot 16/614400 16"
        monkeypatch.setattr(_snapshots._dm, "status", lambda name: ("/dev/dm-3", 819200, self.status))
        monkeypatch.setattr(_snapshots._dm, "resume", lambda name: self.ran.append(f"resume {name}"))
        monkeypatch.setattr(_device, "mapped", lambda prefix: self.mapped)
        monkeypatch.setattr(_device, "device_number", lambda device: device.removeprefix(f"/dev/mapper/{PREFIX}"))
        monkeypatch.setattr(_device, "mounts", self.see_mounts)
        monkeypatch.setattr(
            _device, "users_of", lambda device, path, mounts: {self.reader.pid: "tar"} if self.reader else {}
        )
        monkeypatch.setattr(_snapshots._libc, "mount", lambda device, path, *how: self.mounts.update({path: NEW}))
        monkeypatch.setattr(_snapshots._libc, "umount", self.unmount)
        stack = Stack.of(kind, "v1", "12345678-9abc-4000-8000-0123456789ab", ("/dev/sdb2", "/dev/sdc2"))
        spec = VolumeSpec(name="v1", device="/dev/null", fstype="ext4", address_cidr="10.77.1.50/24", clients=())
        self.snapshots = Snapshots(spec, stack)

    def find_reader(self, device: str, path: Path, *, mounts: bool) -> dict[int, str]:
        assert not mounts, "others only have a copy of the mount, which goes with it"
        return {self.reader.pid: "tar"} if self.reader else {}

    def see_mounts(self) -> tuple[Mount, ...]:
        return tuple(
            Mount(device=device, path=path, fstype="ext4", options=frozenset()) for path, device in self.mounts.items()
        )

    def run(self, volume: str, *command: str, within_s: float = 0) -> str:
        self.ran.append(" ".join(command[:2]))
        if self.fails and self.fails in command:
            raise FsError(volume, f"{self.fails} failed", "look")
        return self.listed if "lvs" in command else ""

    def unmount(self, path: str) -> None:
        if self.reader is not None and self.reader.poll() is None:
            raise OSError(errno.EBUSY, "busy")
        del self.mounts[path]


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Node:
    return Node(monkeypatch, tmp_path)


def test_nothing_but_a_snapshot_is_removed(node: Node) -> None:
    for name in ("data", "", OLD):
        with pytest.raises(NotPossible, match="there is no snapshot"):
            node.snapshots.remove(name)
    assert "lvm lvremove" not in node.ran


def test_one_that_is_mounted_makes_no_room(node: Node) -> None:
    assert node.snapshots.mount("") == NEW
    with pytest.raises(NotPossible, match="unmount v1"):
        node.snapshots.make("20261224T000000Z", keep=1)
    assert not {"lvm lvremove", "lvm lvcreate"} & set(node.ran)
    node.snapshots.unmount()
    assert node.snapshots.make("20261224T000000Z", keep=1) == ("20261224T000000Z", (NEW,))
    assert node.ran[-2:] == ["lvm lvremove", "lvm lvcreate"]


def test_what_somebody_else_mounted_there_does_not_keep_the_volume(node: Node) -> None:
    node.mounts[str(node.snapshots.path)] = "8:1"
    assert node.snapshots.release(0) == ""
    assert str(node.snapshots.path) in node.mounts


def test_a_volume_that_left_the_node_gets_none(node: Node) -> None:
    node.mounts.clear()
    with pytest.raises(NotPossible, match="no longer mounted"):
        node.snapshots.make(NEW, keep=1)
    assert node.ran == []


def test_clients_can_write_again_after_a_command_that_failed(node: Node) -> None:
    node.fails = "lvcreate"
    node.mapped[f"{PREFIX}data"] = True
    with pytest.raises(FsError, match="lvcreate failed"):
        node.snapshots.make("20261224T000000Z", keep=2)
    assert node.ran[-1] == f"resume {PREFIX}data"


def test_what_a_failed_node_left_is_removed_and_what_is_lost_is_reported(node: Node) -> None:
    assert node.snapshots.watch() == (snapshots.made_unix_s(NEW), "")
    node.status = "snapshot Invalid"
    assert node.snapshots.watch()[1].startswith(f"snapshot {NEW} ran full")
    del node.mapped[f"{PREFIX}{NEW}-cow"]
    assert node.snapshots.watch() == (0, "")
    assert node.ran[-1] == "lvm lvremove"


def test_a_volume_without_snapshots_runs_no_program(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    node = Node(monkeypatch, tmp_path, kind="md")
    assert node.snapshots.watch() == (0, "") and node.snapshots.release(0) == ""
    node.snapshots.refuse_growth()
    with pytest.raises(NotPossible, match="snapshots need LVM"):
        node.snapshots.refuse_growth(kept_percent=20)
    assert node.ran == []
    with pytest.raises(NotPossible, match="snapshots need LVM"):
        node.snapshots.make(NEW, keep=1)


def test_a_volume_with_snapshots_does_not_grow(node: Node) -> None:
    with pytest.raises(NotPossible, match="remove them first"):
        node.snapshots.refuse_growth()


@pytest.mark.parametrize(
    ("ignored", "within_s", "ended_by"),
    [
        ("SIGUSR1", 30, signal.SIGTERM),
        ("SIGTERM", 0.3, signal.SIGKILL),
        ("SIGUSR1", 0, signal.SIGKILL),
    ],
)
def test_who_reads_a_snapshot_is_ended_before_the_volume_leaves(
    node: Node, ignored: str, within_s: float, ended_by: signal.Signals
) -> None:
    node.snapshots.mount("")
    program = f"import signal, time; signal.signal(signal.{ignored}, signal.SIG_IGN); print(flush=True); time.sleep(60)"
    with subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE) as node.reader:
        assert node.reader.stdout is not None and node.reader.stdout.readline()
        assert node.snapshots.release(within_s) == "ended tar"
        assert node.reader.wait() == -ended_by
    assert node.snapshots.mounted() == "" and not node.snapshots.path.exists()
