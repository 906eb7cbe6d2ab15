"""The watch on image files, with labels that are written as the description of the disk format says."""

import hashlib
import json
import struct
from types import SimpleNamespace

import pytest

from hwlab.runner.judge import labels, tables
from hwlab.runner.judge.blocks import BLOCK_BYTES, encode
from hwlab.runner.judge.disks import Disk
from hwlab.runner.judge.rules import Complaint, Rule, Violation
from hwlab.runner.judge.tables import DiskState, Spot
from hwlab.runner.judge.watch import Watch


def write(disk, offset, data):
    with disk.image.open("r+b") as file:
        file.seek(offset)
        file.write(data)


def write_label(disk, seq, a, b, epoch=1):
    fields = {"epoch": epoch, "seq": seq, "owner": "n1", "wwids": ["a", "b", "w"], "states": [a, b, "witness"]}
    text = json.dumps(fields | {"member": "ab".index(disk.name)}).encode()
    header = struct.pack("<16sIIQ", b"HACTL-LABEL\r\n\x1a\n\0", 6, len(text), 0)
    write(disk, labels.COPY_OFFSETS[seq % 2], header + hashlib.sha256(header + text).digest() + text)


def write_block(disk, generation):
    write(disk, 4 << 20, encode(0, generation))


@pytest.fixture
def mirror(tmp_path):
    """Both legs are complete, and have the acknowledged generation 2 of the only block."""
    unused = {"host": None, "device": "", "address": "", "loses_cache": False}
    a, b = (Disk(name=name, image=tmp_path / name, state=DiskState(size_mb=5), **unused) for name in "ab")
    for disk in (a, b):
        disk.image.touch()
        write_label(disk, 1, "complete", "complete")
        write_block(disk, 2)
    load = SimpleNamespace(acknowledged=[2], complaints=[], check=lambda: None)
    return SimpleNamespace(a=a, b=b, load=load, watch=Watch([a, b], load, print))


def test_a_complete_leg_with_an_old_block_is_a_violation(mirror):
    mirror.watch.poll(thorough=True)
    write_block(mirror.b, 1)
    with pytest.raises(Violation, match=r"calls b complete.*block 0 has generation 1 instead of 2"):
        mirror.watch.poll(thorough=True)


def test_the_newest_label_counts_even_after_its_disk_has_lost_it(mirror):
    write_block(mirror.b, 1)
    write_label(mirror.a, 2, "complete", "stale")
    mirror.watch.poll(thorough=True)
    write(mirror.a, labels.COPY_OFFSETS[0] + 100, b"damage")
    mirror.watch.poll(thorough=True)
    assert mirror.a.label().seq == 1 and mirror.watch.having("complete") == [mirror.a]


def test_a_write_that_is_acknowledged_after_a_leg_was_dropped_during_the_check_is_not_demanded(mirror, monkeypatch):
    def read_while_the_leg_is_dropped(offset=0, size=None):
        if size is None:
            write_label(mirror.a, 2, "complete", "stale")
            write_block(mirror.a, 3)
            mirror.load.acknowledged[0] = 3
        return Disk.read(mirror.b, offset, size)

    monkeypatch.setattr(mirror.b, "read", read_while_the_leg_is_dropped)
    for _ in range(2):
        mirror.watch.poll(thorough=True)
    assert mirror.watch.state(mirror.b) == "stale"


def test_a_block_that_is_torn_in_one_reading_is_read_again(mirror, monkeypatch):
    torn = [mirror.b.read()[: -BLOCK_BYTES // 2]]
    monkeypatch.setattr(mirror.b, "read", lambda *at: torn.pop() if torn and not at else Disk.read(mirror.b, *at))
    mirror.watch.poll(thorough=True)
    assert not torn


def test_a_restored_leg_is_exempt_only_until_the_next_primary_writes_a_label(mirror):
    mirror.watch.note_restore(mirror.b)
    write_block(mirror.b, 1)
    mirror.watch.poll(thorough=True)
    write_label(mirror.a, 2, "complete", "complete", epoch=2)
    with pytest.raises(Violation, match="calls b complete"):
        mirror.watch.poll(thorough=True)


def test_a_copy_counts_when_its_leg_becomes_complete(mirror):
    for seq, state in enumerate(("copying", "stale", "copying", "complete"), start=2):
        write_label(mirror.a, seq, "complete", state)
        mirror.watch.poll()
    assert mirror.watch.copies == 1


def test_an_error_without_a_fault_is_a_violation(mirror):
    mirror.load.complaints.append(Complaint(blocks=range(1), began_s=0, ended_s=1e12, what="EIO", is_error=True))
    with pytest.raises(Violation) as raised:
        mirror.watch.poll(thorough=True)
    assert raised.value.rule is Rule.DELIVERED


def test_a_table_covers_the_disk_around_its_bad_sectors():
    state = DiskState(size_mb=1, delays_ms=(20, 80), spots=(Spot(16, heals=False), Spot(8, heals=False)))
    assert tables.table("a", "/dev/x", state) == [
        *("0 8 delay /dev/x 0 80", "8 8 error", "16 8 error", "24 2024 delay /dev/x 24 80"),
    ]
