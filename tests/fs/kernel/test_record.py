"""Two copies of a record, on files in place of partitions."""

import errno
from pathlib import Path

import pytest

from fs.kernel import _record
from fs.kernel._record import Record
from fs.kernel.record import BLOCK_BYTES, Room, Written, decode, encode

OFFSET, SIZE = 4 * BLOCK_BYTES, 16 * BLOCK_BYTES
LONG = bytes(range(256)) * 60
"""Of four blocks."""


@pytest.fixture
def room(tmp_path: Path) -> Room:
    partitions = (tmp_path / "sda1", tmp_path / "sdb1")
    for each in partitions:
        each.write_bytes(b"x" * (OFFSET + SIZE + BLOCK_BYTES))
    return Room((str(partitions[0]),), OFFSET, SIZE)


def test_the_newest_content_is_read_by_whoever_comes_next(room: Room) -> None:
    first = Record(room)
    with pytest.raises(OSError, match="no copy"):
        first.read()
    for content in (LONG, b"", b"short", LONG + b"1"):
        first.write(content)
        assert Record(room).read() == content
    second = Record(room)
    second.write(b"of the second")  # which never read it
    assert first.read() == b"of the second"


def test_nothing_is_written_beside_the_room(room: Room) -> None:
    for part in room.split(4 * BLOCK_BYTES):
        for _ in range(3):
            Record(part).write(b"x" * 4000)
    data = Path(room.partitions[0]).read_bytes()
    assert {*data[:OFFSET], *data[OFFSET + SIZE :]} == {ord("x")}
    assert [Record(part).read() for part in room.split(4 * BLOCK_BYTES)] == [b"x" * 4000] * 2


def test_an_interrupted_write_leaves_what_was_there(room: Room, monkeypatch: pytest.MonkeyPatch) -> None:
    record, whole = Record(room), _record._write
    record.write(LONG)
    for blocks in range(len(encode(Written(1, LONG))) // BLOCK_BYTES):

        def torn(disk: int, offset: int, data: bytes, held: bool, blocks: int = blocks) -> None:
            if blocks:
                whole(disk, offset, data[: blocks * BLOCK_BYTES], held=held)
            raise OSError("power loss")

        with monkeypatch.context() as patched:
            patched.setattr(_record, "_write", torn)
            with pytest.raises(OSError, match="power loss"):
                record.write(LONG[::-1])
        assert Record(room).read() == LONG


def test_a_disk_that_does_not_answer_takes_no_record_for_lost(room: Room, monkeypatch: pytest.MonkeyPatch) -> None:
    Record(room).write(b"content")

    def silent(disk: int, offset: int, size: int, held: bool) -> None:
        raise OSError(errno.EIO, "no answer")

    with monkeypatch.context() as patched:
        patched.setattr(_record, "_read", silent)
        for attempt in (Record(room).read, lambda: Record(room).write(b"other")):
            with pytest.raises(OSError, match="no answer"):
                attempt()
    assert Record(room).read() == b"content"


def test_what_does_not_fit_changes_nothing(room: Room) -> None:
    record = Record(room)
    record.write(b"small")
    with pytest.raises(OSError, match="at most"):
        record.write(bytes(SIZE // 2))
    assert record.read() == b"small"


def test_one_of_two_mirrored_disks_is_enough(room: Room, tmp_path: Path) -> None:
    both = room._replace(partitions=(*room.partitions, str(tmp_path / "sdb1")))
    record = Record(both)
    record.write(b"both")
    record.hold()
    monkey = pytest.MonkeyPatch()
    with monkey.context() as patched:
        whole, first = _record._write, record._held[0]

        def refuses(disk: int, offset: int, data: bytes, held: bool) -> None:
            if disk == first:
                raise OSError("medium error")
            whole(disk, offset, data, held=held)

        patched.setattr(_record, "_write", refuses)
        record.write(b"the second alone")
    assert Record(room).read() == b"both"
    assert Record(both).read() == b"the second alone"


def test_any_damage_is_noticed() -> None:
    data = encode(Written(7, b"content"))
    assert decode(data) == Written(7, b"content")
    for at in range(71):
        damaged = bytearray(data)
        damaged[at] ^= 1
        assert decode(bytes(damaged)) is None
