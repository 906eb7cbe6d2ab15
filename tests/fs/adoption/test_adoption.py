"""The layout of an adopted file system, its superblock, and the old server's list of clients."""

from __future__ import annotations

import contextlib
import json
import sqlite3
import subprocess
import uuid
from dataclasses import replace
from pathlib import Path

import pytest

from fs._service import VolumeService
from fs.adoption import _mapping, lvm_report
from fs.adoption._mapping import MappedData
from fs.adoption._old_server import OldClients
from fs.adoption.layout import DataLayout, LunPlace, MapSegment
from fs.errors import NotPossible
from fs.kernel._tools import installed
from fs.kernel.record import Room
from fs.model import VolumeSpec
from fs.mount import _mount, superblock
from fs.nfs.v3._monitor_record import MonitorRecord
from fs.peers import TcpPeer
from fs.shared import _dm

STRIPED = MapSegment(64, (LunPlace("b b", 100), LunPlace("a", 200)), 8)
LAYOUT = DataLayout((STRIPED, MapSegment(16, (LunPlace("a", 500),))))
ROW = {"lv_uuid": "u1", "lv_attr": "-wi-------", "vg_extent_size": "16", "segtype": "linear", "stripe_size": "0"}
SEGMENTS = [
    ROW | {"seg_start": "64", "seg_size": "16", "seg_pe_ranges": "/dev/sda1:20-20"},
    ROW | {"seg_start": "0", "seg_size": "64", "seg_pe_ranges": "/dev/sdb:0-1 /dev/sda1:1-2", "stripe_size": "8"},
]
EXTENTS = [
    {"pv_name": device, "pe_start": "100", "lv_uuid": lv_uuid, "lv_name": name}
    for device, lv_uuid, name in (
        ("/dev/sda1", "u1", "data"),
        ("/dev/sda1", "", ""),
        ("/dev/sdb", "u1", "data"),
        ("/dev/sdb", "u2", "swap"),
        ("/dev/sdc", "u3", "elsewhere"),
    )
]
STARTS = {"/dev/sda1": LunPlace("a", 80), "/dev/sdb": LunPlace("b b", 0)}
UUID = "0f1e2d3c-0000-4000-8000-000000000001"
TCP = """\
  sl  local_address rem_address   st
   0: 32014D0A:0801 15014D0A:0348 01
   1: 0E004D0A:0016 01004D0A:C000 01
  sl  local_address rem_address   st
"""


def test_a_layout_survives_the_label_and_becomes_a_table() -> None:
    assert DataLayout.decode(LAYOUT.wwids, LAYOUT.encode()) == LAYOUT
    table = LAYOUT.table({"a": "/dev/sda", "b b": "/dev/sdb"})
    assert table == [(64, "striped 2 8 /dev/sdb 100 /dev/sda 200"), (16, "linear /dev/sda 500")]
    assert (LAYOUT.size_bytes, LAYOUT.bytes_needed("a"), LAYOUT.bytes_needed("b b")) == (80 * 512, 516 * 512, 132 * 512)


@pytest.mark.parametrize("line", ["", "8 0", "8 0 2 0", "8 0 -1 0", "8 0 0", "8 0 x 0"])
def test_an_invalid_segment_is_refused(line: str) -> None:
    with pytest.raises(ValueError):
        DataLayout.decode(("a", "b"), [line])


def test_every_range_is_read_where_its_sectors_are() -> None:
    rows = [(wwid, start + 8 * row + at) for row in range(4) for wwid, start in STRIPED.stripes for at in range(8)]
    places = rows + [("a", 500 + at) for at in range(16)]
    for first in range(80):
        for count in range(1, 82 - first):
            pieces = LAYOUT.pieces(first, count)
            assert [(at.wwid, at.sector + n) for at, size in pieces for n in range(size)] == places[
                first : first + count
            ]


def test_the_layout_of_a_logical_volume_counts_from_the_start_of_each_lun() -> None:
    segments = lvm_report.rows(json.dumps({"report": [{"seg": SEGMENTS}]}))
    striped = STRIPED._replace(stripes=(LunPlace("b b", 100), LunPlace("a", 196)))
    assert lvm_report.layout_of(segments, EXTENTS, STARTS.__getitem__) == DataLayout((striped, LAYOUT.segments[1]))
    assert lvm_report.neighbours(segments, EXTENTS) == ["the logical volume swap"]


@pytest.mark.parametrize(
    ("change", "why"),
    [
        ({"segtype": "thin"}, "type thin"),
        ({"lv_attr": "owi-a-s---"}, "snapshots"),
        ({"lv_attr": "-wi-----p-"}, "lacks"),
        ({"seg_pe_ranges": "pvmove0:0-0"}, "being moved"),
        ({"lv_uuid": "u2"}, "not one"),
    ],
)
def test_a_logical_volume_that_is_not_plainly_mapped_is_refused(change: dict[str, str], why: str) -> None:
    with pytest.raises(ValueError, match=why):
        lvm_report.layout_of([SEGMENTS[0] | change, SEGMENTS[1]], EXTENTS, STARTS.__getitem__)


@pytest.fixture
def image(tmp_path: Path) -> Path:
    if not installed("mkfs.ext4"):
        pytest.skip("mkfs.ext4 is not installed")
    subprocess.run(["mkfs.ext4", "-q", "-U", UUID, tmp_path / "image", "9M"], check=True)
    return tmp_path / "image"


def test_the_superblock_gives_identity_and_size(image: Path) -> None:
    found = superblock.parse(image.read_bytes()[: superblock.BYTES_NEEDED])
    assert found is not None
    assert (found.uuid, found.size_bytes, found.self_contained) == (uuid.UUID(UUID).bytes, 9 << 20, True)


def test_another_file_system_is_not_mapped(image: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_mapping, "LINKS", image.parent / "links")
    monkeypatch.setattr(_mapping, "load_modules", lambda *_: None)
    monkeypatch.setattr(_dm, "create", lambda *_: str(image))
    monkeypatch.setattr(_dm, "status", lambda _: None)
    devices, other = dict.fromkeys(LAYOUT.wwids, "disk"), MappedData("v1", "u", LAYOUT, str(uuid.uuid4()))
    with pytest.raises(NotPossible, match=UUID):
        other.assemble(devices)
    with MappedData("v1", "u", LAYOUT, UUID).mapped(devices) as path:
        assert Path(path).samefile(image)
    assert not Path(path).exists()


def test_the_first_primary_finds_the_clients_of_the_old_server(spec: VolumeSpec, tmp_path: Path) -> None:
    (tmp_path / "nfsdcld").mkdir()
    (tmp_path / "tcp").write_text(TCP)
    (tmp_path / "sm").mkdir()
    (tmp_path / "sm/c2").write_text("0100007f 000186b5 00000003 00000010 00 10.77.1.22 old\n")
    with contextlib.closing(sqlite3.connect(tmp_path / "nfsdcld/main.sqlite")) as database:
        database.executescript(
            """CREATE TABLE grace (current, recovery); INSERT INTO grace VALUES (3, 0);
            CREATE TABLE "rec-0000000000000003" (id, princhash);
            INSERT INTO "rec-0000000000000003" VALUES (x'6331', x'')"""
        )
    (tmp_path / "sdc1").write_bytes(bytes(1920 << 10))
    room, old = Room((str(tmp_path / "sdc1"),), 0, 1920 << 10), OldClients.read(tmp_path, ["10.77.1.50"])
    assert (old.write("v1", room, nfs3=True), old.warnings) == (0, ())
    service = VolumeService(replace(spec, room=room, versions=("3", "4.2")))
    assert MonitorRecord(room).read().awaited == {"10.77.1.22"}
    recorded = service.nfs.tracker.read()
    assert recorded is not None and recorded.may_reclaim == {b"c1": b""}
    assert service.address.peer_file.load().peers == {TcpPeer("10.77.1.21", 840)}


def test_missing_lists_are_reported_and_a_damaged_one_is_refused(tmp_path: Path) -> None:
    assert len(OldClients.read(tmp_path, ["10.77.1.50"]).warnings) == 2
    (tmp_path / "nfsdcld").mkdir()
    (tmp_path / "nfsdcld/main.sqlite").write_text("not a database" * 100)
    with pytest.raises(ValueError, match="unusable"):
        OldClients.read(tmp_path, ["10.77.1.50"])


def test_nothing_in_an_adopted_file_system_is_changed(
    spec: VolumeSpec, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_mount, "SRV", tmp_path)
    service, top = VolumeService(replace(spec, adopted=True)), tmp_path / spec.name / "export"
    (top / ".ha").mkdir(parents=True)
    top.chmod(0o751)
    service.file_system._make_directories()
    service.legacy_records.remove_source()
    assert service.file_system.path == top
    assert (top.stat().st_mode & 0o777, [each.name for each in top.iterdir()]) == (0o751, [".ha"])
