"""Activating a volume group without LVM. tests/lab/test_snapshots.py compares the result with LVM's own."""

import struct
from pathlib import Path

import pytest

from fs.mount.lvm import on_disk, tables
from fs.mount.lvm.on_disk import PhysicalVolume

TEXT = Path(__file__).with_name("two_snapshots.txt").read_text()
GROUP = "hactl_lvm_f5f36e46"
UUIDS = {"/dev/a": "QlhjMR1GwiwtF5WdKZI0CyUbeC0UCJKk", "/dev/b": "GzfvxKd2n8PR1Ic1tm7UVD4KtMOBrRRJ"}
# As LVM 2.03.16 wrote it. The metadata area begins at 4096.
LABEL = bytes.fromhex(
    "4c4142454c4f4e450100000000000000e257aeea200000004c564d3220303031516c686a4d52314777697774463557644b5a"
    "49304379556265433055434a4b6b0000b03f0000000000701100000000000000000000000000000000000000000000000000"
    "0000000000100000000000000060110000000000000000000000000000000000000000000200000001"
)
AREA_BYTES = 8192


def disk(at=512, pending=0):
    text = TEXT.encode() + b"\0"
    place = struct.pack("<IQQQQIIQ", 1, 4096, AREA_BYTES, at, len(text), on_disk.checksum(text), 0, pending)
    header = (b" LVM2 x[5A%r0N*>" + place).ljust(508, b"\0")
    ring = text.ljust(AREA_BYTES - 512, b"\0")
    ring = ring[AREA_BYTES - at :] + ring[: AREA_BYTES - at]
    area = struct.pack("<I", on_disk.checksum(header)) + header + ring
    return bytearray(bytes(512) + LABEL.ljust(3584, b"\0") + area)


def read(content):
    return on_disk.physical_volume(lambda at, length: bytes(content[at : at + length]))


def devices(text=TEXT, name=GROUP, uuids=UUIDS):
    found = tables.devices(name, {path: PhysicalVolume(uuid, text) for path, uuid in uuids.items()})
    return {device.name.removeprefix(f"{GROUP}-"): device for device in found}


@pytest.mark.parametrize("at", [512, AREA_BYTES - 512])
def test_the_committed_metadata_are_read_also_if_they_wrap_around(at):
    assert read(disk(at)) == (UUIDS["/dev/a"], TEXT)


@pytest.mark.parametrize("at", [512, 512 + 40, 4096 + 41, 4096 + 600])
def test_damaged_metadata_are_left_to_lvm(at):
    content = disk()
    content[at] ^= 1
    with pytest.raises(ValueError):
        read(content)


def test_an_interrupted_change_is_left_to_lvm():
    with pytest.raises(ValueError, match="interrupted"):
        read(disk(pending=4096))


def test_the_origin_comes_after_its_snapshots_and_only_these_are_read_only():
    found = devices()
    first, second = "20261230T234409Z", "20261230T234411Z"
    assert list(found) == ["data-real", f"{first}-cow", first, f"{second}-cow", second, "data"]
    assert [name for name, device in found.items() if device.read_only] == [first, second]
    assert found["data-real"].targets == ((254 * 8192, "linear /dev/a 2232"), (101 * 8192, "linear /dev/b 2232"))
    assert found[f"{second}-cow"].targets == ((51 * 8192, f"linear /dev/b {2232 + 152 * 8192}"),)
    assert found[first].targets == ((355 * 8192, f"snapshot {{{GROUP}-data-real}} {{{GROUP}-{first}-cow}} P 128"),)
    assert found["data"].targets == ((355 * 8192, f"snapshot-origin {{{GROUP}-data-real}}"),)


def test_stripes_keep_their_order():
    striped = TEXT.replace('stripes = [\n"pv0", 0\n]', 'stripe_size = 128\nstripes = [\n"pv1", 1,\n"pv0", 0\n]')
    assert devices(striped)["data-real"].targets[0][1] == "striped 2 128 /dev/b 10424 /dev/a 2232"


def test_members_with_different_metadata_are_left_to_lvm():
    texts = {"/dev/a": TEXT, "/dev/b": TEXT.replace("seqno = 7", "seqno = 6")}
    with pytest.raises(ValueError, match="different metadata"):
        tables.devices(GROUP, {path: PhysicalVolume(UUIDS[path], text) for path, text in texts.items()})


@pytest.mark.parametrize(
    "unusual",
    [
        {"name": "hactl_renamed_f5f36e46"},
        {"uuids": {"/dev/a": UUIDS["/dev/a"]}},
        {"uuids": UUIDS | {"/dev/c": "joining"}},
        {"text": TEXT.replace('"READ", "VISIBLE"', '"READ", "VISIBLE", "LOCKED"', 1)},
        {"text": TEXT.replace("flags = []", 'flags = ["MISSING"]', 1)},
        {"text": TEXT.replace('"striped"', '"mirror"', 1)},
        {"text": TEXT.replace("cow_store", "merging_store", 1)},
        {"text": TEXT.replace("start_extent = 254", "start_extent = 255")},
        {"text": TEXT[:1000]},
    ],
    ids=["renamed", "absent", "joining", "moving", "missing", "mirrored", "merging", "gap", "truncated"],
)
def test_anything_unusual_is_left_to_lvm(unusual):
    with pytest.raises(ValueError):
        devices(**unusual)
