"""What counts as known while name services fail."""

import pytest

from fs.names import cache as limits
from fs.names.cache import NameCache
from fs.names.subjects import LookupResult

HOST, USER = "host.example", "groups 1000"
KNOWN, UNKNOWN, DOWN = LookupResult(("1", "2")), LookupResult(), LookupResult(failure="down")


def look_up(cache, subject, result, now_s=0.0):
    cache.request([subject], now_s, 0)
    assert cache.start() == [subject]
    return cache.finish(subject, result, now_s)


@pytest.mark.parametrize("subject", [HOST, USER])
@pytest.mark.parametrize(
    ("results", "fact", "valid_s", "passed_on"),
    [
        ([KNOWN], KNOWN.fact, limits.VALID_S, KNOWN.fact),
        ([KNOWN, DOWN, DOWN], KNOWN.fact, limits.OUTAGE_VALID_S, KNOWN.fact),
        ([KNOWN, LookupResult(("1",), "down")], KNOWN.fact, limits.OUTAGE_VALID_S, KNOWN.fact),
        ([KNOWN, DOWN, UNKNOWN], (), limits.UNKNOWN_VALID_S, ()),
        ([KNOWN, UNKNOWN, DOWN], (), limits.UNKNOWN_VALID_S, ()),
        ([LookupResult(("1",), "down")], ("1",), limits.UNKNOWN_VALID_S, ()),
        ([LookupResult(("1",), "down"), UNKNOWN], (), limits.UNKNOWN_VALID_S, ()),
    ],
)
def test_only_an_answer_replaces_an_answer(subject, results, fact, valid_s, passed_on):
    cache = NameCache()
    for result in results:
        look_up(cache, subject, result)
    assert (cache.fact(subject), cache.valid_s(subject), cache.answers().get(subject, ())) == (fact, valid_s, passed_on)
    assert bool(cache.outage(0)) == bool(results[-1].failure)


def test_hanging_lookups_of_users_leave_those_of_hosts_alone():
    cache, users = NameCache(), [f"groups {uid}" for uid in range(limits.PARALLEL_MAX + 1)]
    cache.request(users, 0, 0)
    assert cache.start() == users[:-1] and not cache.outage(0)
    cache.request([*users, HOST], 10, 0)
    assert cache.start() == [HOST] and cache.wait_s([HOST], 10) == limits.WAIT_S
    assert cache.wait_s(users, 10) == 0 and "no answer" in cache.outage(10)
    cache.finish(users[0], KNOWN, 10)
    assert cache.start() == users[-1:]


@pytest.mark.parametrize(
    ("slow", "has_fallback", "wait_s"),
    [(0, False, limits.WAIT_S), (0, True, limits.BRIEF_WAIT_S), (1, False, limits.BRIEF_WAIT_S), (1, True, 0)],
)
def test_a_request_waits_less_during_an_outage_or_with_an_older_answer(slow, has_fallback, wait_s):
    cache = NameCache()
    cache.request(["groups 1"] * slow, -10, 0)
    cache.request([USER], 0, 0)
    assert cache.wait_s([USER], 0, has_fallback=has_fallback) == wait_s


@pytest.mark.parametrize("watched", [True, False])
def test_a_failed_lookup_is_repeated_and_reported_while_somebody_needs_it(watched):
    cache, repeated = NameCache(), []
    cache.watched.update([HOST] * watched)
    look_up(cache, HOST, DOWN)
    for now_s in range(1000):
        cache.tick(now_s)
        for subject in cache.start():
            repeated.append(now_s)
            cache.finish(subject, DOWN, now_s)
    assert repeated[0] == limits.RETRY_S and len(repeated) < 40
    assert (repeated[-1] >= 1000 - limits.REFRESH_S, bool(cache.outage(1000)), cache.tick(1000)) == (watched,) * 3


def test_an_answer_of_the_previous_server_is_checked_at_its_first_use():
    cache = NameCache()
    cache.recall({USER: ("7",)})
    cache.request([USER], 0, limits.REFRESH_S)
    assert (cache.start(), cache.fact(USER), cache.valid_s(USER)) == ([USER], ("7",), limits.UNKNOWN_VALID_S)


def test_requests_for_many_users_do_not_displace_a_host(monkeypatch):
    monkeypatch.setattr(limits, "SUBJECTS_MAX", 4)
    cache = NameCache()
    look_up(cache, HOST, KNOWN)
    for uid in range(20):
        look_up(cache, f"groups {uid}", (KNOWN, DOWN)[uid % 2], uid)
    assert cache.fact(HOST) == KNOWN.fact and len(cache.untried(f"groups {uid}" for uid in range(20))) == 17
    cache.forget_hosts(lambda subject: False)
    assert not cache.fact(HOST) and cache.fact("groups 18")


def test_a_name_that_a_client_chose_is_escaped_in_the_report():
    cache = NameCache()
    look_up(cache, "uid \x1b[2J\n\udcff", DOWN)
    assert cache.outage(0) == r"cannot look up the user '\x1b[2J\n\udcff': down"
