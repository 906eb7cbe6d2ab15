"""The verdicts on blocks, client errors and service."""

import struct

import pytest

from hwlab.runner.judge import blocks, rules
from hwlab.runner.judge.blocks import BLOCK_BYTES, Found, encode
from hwlab.runner.judge.rules import Complaint, Damage

EMPTY = bytes(BLOCK_BYTES)
TORN = encode(1, 5)[:2048] + encode(1, 6)[2048:]
BOTH, ONLY_A = frozenset("ab"), frozenset("a")


def test_a_scan_finds_the_newest_intact_generation_of_each_block():
    image = EMPTY + encode(0, 9) + encode(0, 4) + TORN + encode(2, 1)
    assert blocks.scan(image) == {0: Found(9, BLOCK_BYTES), 2: Found(1, 4 * BLOCK_BYTES)}


def test_the_metadata_of_a_pool_is_found_by_the_kernels_own_headers():
    def metadata(place, magic=0):
        return struct.pack("<8xQ16xQ", place, magic).ljust(BLOCK_BYTES, b"\0")

    image = EMPTY + metadata(0, 27022010) + metadata(1) + EMPTY + metadata(3) + encode(1, 1)
    assert blocks.pool_metadata(image) == [BLOCK_BYTES, 2 * BLOCK_BYTES, 4 * BLOCK_BYTES]
    assert blocks.pool_metadata(EMPTY * 3) == []


@pytest.mark.parametrize(
    ("block", "overwritten", "wrong"),
    [
        (encode(1, 5), False, None),
        (encode(1, 6), True, None),
        (TORN, True, None),
        (TORN, False, "garbage"),
        (EMPTY, True, "zeros"),
        (encode(2, 5), True, "block 2"),
        (encode(1, 4), True, "generation 4 instead of 5"),
    ],
    ids=range(7),
)
def test_a_read_returns_the_acknowledged_generation_or_a_later_one(block, overwritten, wrong):
    assert blocks.wrong_content(block, 1, 5, overwritten=overwritten) == wrong


def test_a_disk_lacks_the_blocks_that_are_older_or_absent_unless_they_were_given_up():
    on_disk = {0: Found(3, 0), 1: Found(4, 0), 2: Found(2, 0)}
    assert rules.missing_writes([3, 3, 3, 3, 3], on_disk, given_up={4}) == {2, 3}


def complaint(what="read: Input/output error"):
    return Complaint(blocks=range(5000, 5008), began_s=100, ended_s=101, what=what, is_error=":" in what)


def damage(disk, number=5000, began_s=50, ended_s=200):
    return Damage(disk=disk, blocks=rules.around(number), began_s=began_s, ended_s=ended_s)


@pytest.mark.parametrize(
    ("complete", "unreadable", "excused"),
    [
        ([(0, ONLY_A)], [damage("a")], True),
        ([(0, BOTH)], [damage("a"), damage("b")], True),
        ([(0, BOTH), (105, ONLY_A)], [damage("a")], True),
        ([(0, ONLY_A)], [], False),
        ([(0, ONLY_A)], [damage("b")], False),
        ([(0, BOTH)], [damage("a")], False),
        ([(0, ONLY_A), (60, BOTH)], [damage("a")], False),
        ([(0, ONLY_A)], [damage("a", number=6000)], False),
        ([(0, ONLY_A)], [damage("a", ended_s=80)], False),
        ([(0, ONLY_A)], [damage("a", began_s=102)], False),
    ],
)
def test_an_error_is_excused_only_while_no_complete_leg_can_read_the_block(complete, unreadable, excused):
    assert rules.is_excused(complaint(), complete, unreadable, []) is excused


def test_wrong_data_is_excused_only_as_zeros_that_were_ordered():
    complete, everywhere = [(0, ONLY_A)], [damage("a")]
    assert rules.is_excused(complaint("zeros"), complete, [], everywhere)
    assert not rules.is_excused(complaint("zeros"), complete, everywhere, [])
    assert not rules.is_excused(complaint("generation 1 instead of 2"), complete, everywhere, everywhere)


@pytest.mark.parametrize(
    ("members", "complete", "healthy", "witness_is_up", "served"),
    [
        (3, "a", "a", True, True),
        (3, "ab", "ab", False, True),
        (3, "a", "b", True, False),
        (3, "a", "ab", False, False),
        (4, "ab", "a", True, False),
        (4, "ab", "ab", True, True),
    ],
)
def test_service_is_demanded_with_a_healthy_complete_leg_and_a_majority(
    members, complete, healthy, witness_is_up, served
):
    assert rules.must_be_served(members, complete, healthy, witness_is_up=witness_is_up) is served
