"""Who had the served address: the rules of check_answers, broken one at a time."""

import socket
from dataclasses import replace
from ipaddress import IPv6Address

import pytest

from fs.address.frames import checksum, neighbour_advertisement
from hwlab.checker.gather import arp_log
from hwlab.checker.history import ArpReply, RunVerdict
from hwlab.checker.judge import judge
from hwlab.scripts import arp_watch
from tests.hwlab.histories import BACK_MS, Histories, answers

OLD, NEW = "02:00:00:00:00:01", "02:00:00:00:00:02"


def with_answer(ask: int, at_ms: float, mac: str) -> object:
    seen = answers()
    return replace(seen, answers=(*seen.answers, ArpReply(ask=ask, at_ms=at_ms, mac=mac)))


def whats(history: object) -> str:
    return " | ".join(reason.what for reason in judge(history).reasons)  # type: ignore[arg-type]


def test_a_handover_is_told_with_names_and_times(history: Histories) -> None:
    judgement = judge(history())
    assert judgement.verdict is RunVerdict.VALID, judgement.reasons
    assert [(each.node, each.mac) for each in judgement.served] == [("n1", OLD), ("n2", NEW)]
    assert judgement.served[0].last_ms < BACK_MS - 100 <= judgement.served[1].first_ms


def test_one_question_that_two_kernels_answer_is_invalid(history: Histories) -> None:
    last = answers().answers[-1]
    seen = with_answer(last.ask, last.at_ms + 0.2, OLD)
    assert "two kernels had the served address" in whats(history(answers=seen))


def test_a_thawed_server_that_answers_once_more_is_invalid(history: Histories) -> None:
    seen = with_answer(10_000, 16_000.7, OLD)
    judgement = judge(history(answers=seen))
    assert judgement.verdict is RunVerdict.INVALID
    assert "changed hands 3 times in 1 takeovers" in whats(history(answers=seen))


def test_an_address_that_moved_without_any_takeover_is_invalid(history: Histories) -> None:
    held = history().reservations[:1]
    assert "changed hands 1 times in 0 takeovers" in whats(history(reservations=held))


@pytest.mark.parametrize(
    ("seen", "doubt"),
    [
        (None, "no ARP request was sent"),
        (
            replace(answers(), asked_ms=(-9000.0, 0.0, 20_000.0)),
            "no ARP request was sent for the served address for 20000 ms",
        ),
        (answers(old_until=-1e9), "nobody answered for the served address before the fault"),
    ],
)
def test_without_a_steady_arp_watch_nothing_is_known(history: Histories, seen: object, doubt: str) -> None:
    judgement = judge(history(answers=seen))
    assert judgement.verdict is RunVerdict.UNKNOWN
    assert doubt in " | ".join(reason.what for reason in judgement.reasons)


def test_more_moves_than_the_drill_allows_are_invalid(history: Histories) -> None:
    good = history()
    assert judge(replace(good, wanted=replace(good.wanted, moves_max=1))).verdict is RunVerdict.VALID
    assert "moved 1 times, 0 allowed" in whats(replace(good, wanted=replace(good.wanted, moves_max=0)))


def test_the_arp_watch_s_log_is_read_as_it_is_written(history: Histories) -> None:
    from hwlab.checker.clocks import BootClock

    clock = BootClock(host="c1", boot="b", mono_offset_ms=1000, wall_offset_ms=0, uncertainty_ms=1)
    answer = f'{{"ask": 1, "at_ns": 2000500000, "mac": "{OLD}"}}'
    seen = arp_log(f'{{"asked_ns": 2000000000}}\n{answer}\n{{"asked_ns": 2100000000}}\n{{"asked', clock)
    assert seen is not None
    assert seen.asked_ms == (1000.0, 1100.0)
    assert seen.answers == (ArpReply(ask=1, at_ms=1000.5, mac=OLD),)


def test_the_arp_watch_believes_answers_to_itself_about_the_served_address_only() -> None:
    mac, own, served = bytes.fromhex("020000000009"), socket.inet_aton("10.77.1.24"), socket.inet_aton("10.77.1.50")
    question = arp_watch.request(mac, own, served)
    assert arp_watch.answered_by(question, mac, served) == ""
    head = mac + bytes.fromhex("020000000002") + b"\x08\x06" + arp_watch.HEAD
    said = bytes.fromhex("020000000002") + served + mac + own
    answer = head + b"\0\2" + said
    assert arp_watch.answered_by(answer, mac, served) == NEW
    gratuitous = b"\xff" * 6 + answer[6:]
    for other in (gratuitous, answer[:30], answer.replace(served, own), head + b"\0\1" + said):
        assert arp_watch.answered_by(other, mac, served) == ""


def test_with_ipv6_the_watch_believes_solicited_advertisements_to_itself_only() -> None:
    mac, served = bytes.fromhex("020000000009"), IPv6Address("fd77:1::50")
    unsolicited = neighbour_advertisement(bytes.fromhex("020000000002"), served)
    answer = mac + unsolicited[6:58] + b"\x60" + unsolicited[59:]
    assert arp_watch.advertised_by(answer, mac, served.packed) == NEW
    question = arp_watch.solicitation(mac, (served + 1).packed, served.packed)
    assert checksum(question[22:54] + bytes([0, 32, 0, 58]) + question[54:]) == 0
    for other in (unsolicited, mac + unsolicited[6:], answer[:70], mac + question[6:]):
        assert arp_watch.advertised_by(other, mac, served.packed) == ""
    assert arp_watch.advertised_by(answer, mac, (served + 1).packed) == ""
