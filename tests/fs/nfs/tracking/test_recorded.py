"""nfsd's questions, as the kernel lays them out, and the answers."""

import errno
import struct
from itertools import product
from typing import Any

import pytest

from fs.nfs.tracking.recorded import BYTES_MAX, Question, Recorded, answer, decode, encode, with_returned
from fs.nfs.tracking.registry import DEFER_S, Registry

A, B = b"Linux NFSv4.2 a", b"Linux NFSv4.2 b\0\xff"
HASH = bytes(range(32))
MESSAGE_BYTES = {1: 1034, 2: 1067}
"""sizeof(struct cld_msg), sizeof(struct cld_msg_v2)"""


def ask(command: int, name: bytes = b"", principal: bytes = b"", version: int = 2) -> bytes:
    body = struct.pack("=H1024sB32s", len(name), name, len(principal), principal)
    return (struct.pack("=BBhI", version, command, 0, 77) + body)[: MESSAGE_BYTES[version]]


def statuses(replies: list[bytes]) -> list[int]:
    for reply in replies:
        assert struct.unpack_from("=I", reply, 4) == (77,)
    return [struct.unpack_from("=h", reply, 2)[0] for reply in replies]


def play(recorded: Recorded, *questions: bytes) -> Recorded:
    for question in questions:
        recorded, replies = answer(recorded, question)
        assert statuses(replies)[-1] == 0 and {len(reply) for reply in replies} == {len(question)}
    return recorded


def test_the_longest_message_is_known() -> None:
    assert BYTES_MAX == MESSAGE_BYTES[2] == len(ask(Question.CREATE))


def test_the_second_version_is_offered_to_a_kernel_that_asks_in_the_first() -> None:
    _, [reply] = answer(Recorded(done={}), ask(Question.GET_VERSION, version=1))
    assert len(reply) == MESSAGE_BYTES[1] and reply[8] == 2


def test_clients_of_the_server_before_may_reclaim_until_grace_is_over() -> None:
    first = play(Recorded(done={}), ask(Question.CREATE, A), ask(Question.CREATE, B, HASH), ask(Question.CREATE, A))
    assert first == Recorded(done={A: b"", B: HASH})
    second, replies = answer(first, ask(Question.GRACE_START))
    assert statuses(replies) == [-errno.EINPROGRESS, -errno.EINPROGRESS, 0]
    assert [reply[8:] for reply in replies[:2]] == [ask(0, A)[8:], ask(0, B, HASH)[8:]]
    assert second.may_reclaim == first.done and not second.done
    second = play(second, ask(Question.CREATE, B, HASH))
    assert (second.may_reclaim, second.done) == (first.done, {B: HASH})
    assert play(second, ask(Question.GRACE_DONE)) == Recorded(done={B: HASH})


def test_a_server_that_ends_in_grace_takes_nobody_the_right_to_reclaim() -> None:
    first = Recorded(done={A: b"", B: b""})
    second = play(first, ask(Question.GRACE_START), ask(Question.CREATE, B))
    assert play(second, ask(Question.GRACE_START)) == Recorded(done={}, before=first.done)


def test_a_client_whose_lease_ran_out_is_forgotten() -> None:
    assert play(Recorded(done={A: b"", B: b""}), ask(Question.REMOVE, A)) == Recorded(done={B: b""})


def test_an_unknown_question_is_refused() -> None:
    before = Recorded(done={A: b""})
    after, replies = answer(before, ask(9))
    assert (after, statuses(replies)) == (before, [-errno.EOPNOTSUPP])


@pytest.mark.parametrize("before", [None, {}, {A: HASH, b"": b""}])
def test_what_is_written_is_read_back(before: dict[bytes, bytes] | None) -> None:
    recorded = Recorded(done={B: b"", bytes(range(256)): HASH}, before=before)
    assert decode(encode(recorded)) == recorded


class Disk:
    """In place of a `Record`."""

    def __init__(self, found: Recorded) -> None:
        self.has, self.writes, self.fails = found, 0, False

    def read(self) -> bytes:
        return encode(self.has)

    def write(self, content: bytes) -> None:
        self.has = decode(content)
        self.writes += 1
        if self.fails:
            raise OSError("the reply was lost")


BOTH = {A: b"", B: b""}


def registry_of(found: Recorded) -> tuple[Registry, Disk]:
    disk: Any = Disk(found)
    return Registry(disk, print), disk


def test_nfsd_hears_that_a_client_is_recorded_when_the_disk_has_it() -> None:
    registry, disk = registry_of(Recorded(done={}))
    assert statuses(registry.answer([ask(Question.CREATE, A), ask(Question.CREATE, B)], 0)) == [0, 0]
    assert (disk.has, disk.writes) == (Recorded(done=BOTH), 1)
    disk.fails = True
    assert statuses(registry.answer([ask(Question.REMOVE, A)], 0)) == [-errno.EREMOTEIO]


def test_clients_that_reclaim_do_not_wait_for_the_disk() -> None:
    registry, disk = registry_of(Recorded(done={}, before=BOTH))
    for name, now_s in ((A, 0), (B, DEFER_S / 2)):
        assert statuses(registry.answer([ask(Question.CREATE, name)], now_s)) == [0]
        assert (disk.writes, registry.wait_s(now_s)) == (0, DEFER_S - now_s)
    registry.answer([], DEFER_S)
    assert (disk.has, disk.writes, registry.wait_s(DEFER_S)) == (Recorded(done=BOTH, before=BOTH), 1, None)


def test_after_a_write_that_failed_nothing_is_deferred() -> None:
    """That one may have ended grace on the disk."""
    registry, disk = registry_of(Recorded(done={}, before=BOTH))
    disk.fails = True
    registry.answer([ask(Question.GRACE_DONE)], 0)
    disk.fails = False
    registry.answer([ask(Question.CREATE, A)], 0)
    assert A in disk.has.may_reclaim


def test_whenever_the_server_fails_the_next_one_finds_who_may_reclaim() -> None:
    questions = [ask(Question.GRACE_START), ask(Question.GRACE_DONE)]
    questions += [ask(kind, name) for kind in (Question.CREATE, Question.REMOVE) for name in (A, B)]
    for asked in product(questions, repeat=4):
        known = Recorded(done={A: b""})
        registry, disk = registry_of(known)
        for question in asked:
            known = play(known, question)
            registry.answer([question], 0)
            assert (disk.has.may_reclaim, disk.has.before) == (known.may_reclaim, known.before)
            assert disk.has.done.keys() <= known.done.keys()


def test_clients_that_came_back_before_the_recorder_was_killed_stay_on_the_record() -> None:
    on_disk = Recorded(done={b"a": b""}, before={b"a": b"", b"b": b"principal", b"gone": b""})
    restored = with_returned(on_disk, {b"a", b"b", b"new"})
    assert restored == Recorded(done={b"a": b"", b"b": b"principal"}, before=on_disk.before)
