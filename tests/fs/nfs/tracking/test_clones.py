"""Which histories of a client's address show that several hosts use its identity."""

import pytest

from fs.nfs.tracking.clones import CloneWatch


def cloned(history, every_s=2):
    """Each letter is the address in one list of the clients. A dot is a list without the client."""
    watch = CloneWatch(window_s=60)
    for number, address in enumerate(history):
        watch.observe({b"other": "z"} | ({} if address == "." else {b"c": address}), number * every_s)
    return watch.cloned()


@pytest.mark.parametrize(("history", "hosts"), [("abab", "ab"), ("aaabbb.aaa.bbb.", "ab"), ("abcab", "abc")])
def test_hosts_that_keep_replacing_each_other_are_named(history, hosts):
    assert cloned(history) == {b"c": tuple(hosts)}


@pytest.mark.parametrize(
    "history",
    ["aa..aa..aa", "aabb", "aabbaa", "abcdefgh", "a.b.a.b.a.b"],
    ids=["reboots", "new address", "and back", "container with new addresses", "unmounts in between"],
)
def test_one_host_is_no_clone(history):
    assert cloned(history) == {}


def test_a_host_that_moves_between_two_networks_now_and_then_is_no_clone():
    assert cloned("abababab", every_s=31) == {}


def test_the_report_ends_when_the_hosts_no_longer_take_turns():
    assert cloned("abab" + "b" * 30) == {}
