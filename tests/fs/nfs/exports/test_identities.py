"""The kernel's requests about users and groups, with fake channels and a name service that the test controls."""

import os
import queue
import socket
import time
from collections import defaultdict
from types import SimpleNamespace

import pytest

from fs import peers
from fs.kernel.threads._background import BackgroundThread
from fs.names import _lookups, cache
from fs.names._resolver import Resolver
from fs.names.subjects import LookupResult
from fs.nfs.exports import _identities
from fs.nfs.exports.identities import GROUPS, ID_TO_NAME, NAME_TO_ID, OWNERS, reply, subject_of

WITHIN_S = 60


@pytest.fixture
def server(monkeypatch):
    """A lookup hangs until the test puts its result into `results`."""
    kernel, channel = socket.socketpair(type=socket.SOCK_SEQPACKET)
    kernel.settimeout(WITHIN_S)
    results, background = defaultdict(queue.Queue), BackgroundThread("v1")
    monkeypatch.setattr(_identities, "os", SimpleNamespace(**{**vars(os), "open": lambda *_: channel.detach()}))
    monkeypatch.setattr(_lookups, "look_up", lambda subject: results[subject].get())
    monkeypatch.setattr(cache, "WAIT_S", 10 * WITHIN_S)
    names = Resolver("v1", background)
    responder = _identities.IdentityResponder((GROUPS,), background, names)
    responder.prepare()

    def read():
        uid, expiry, _, *groups = map(int, kernel.recv(4096).split())
        return uid, groups, expiry - time.time()

    yield SimpleNamespace(ask=kernel.send, read=read, results=results, names=names)
    responder.close()
    background.close()
    kernel.close()


def test_a_lookup_that_hangs_delays_no_other_user(server):
    server.results["groups 2"].put(LookupResult(("20", "21")))
    for request in (b"\n", b"1\n", b"2\n"):
        server.ask(request)
    uid, groups, valid_s = server.read()
    assert (uid, groups) == (2, [20, 21]) and valid_s > cache.OUTAGE_VALID_S


@pytest.mark.parametrize("result", [LookupResult(), LookupResult(failure="down"), None], ids=str)
def test_a_user_is_without_groups_for_seconds_only(server, monkeypatch, result):
    if result is None:
        monkeypatch.setattr(cache, "WAIT_S", 0.01)
    else:
        server.results["groups 1"].put(result)
    server.ask(b"1\n")
    _, groups, valid_s = server.read()
    assert groups == [] and valid_s <= cache.UNKNOWN_VALID_S
    assert ("the groups of the user '1'" in server.names.trouble()) == (result != LookupResult())


def test_the_next_server_knows_the_groups_of_a_user_while_the_lookup_hangs(server):
    server.names.recall(peers.decode(peers.encode(peers.Seen(names={"groups 1": ("10", "11")}))).names)
    server.ask(b"1\n")
    assert server.read()[:2] == (1, [10, 11])


def test_the_facts_about_users_leave_room_for_those_about_hosts():
    users = {f"groups {uid}": tuple(map(str, range(100))) for uid in range(1000)}
    kept = peers.decode(peers.encode(peers.Seen(names={**users, "host.example": ("10.0.0.1",)}))).names
    assert "host.example" in kept and len(kept) < len(users)


@pytest.mark.parametrize(
    ("name", "key", "subject", "fact", "content"),
    [
        (NAME_TO_ID, b"client@10.0.0.1 user anna@lab", "uid anna@lab", ("2001",), b" 2001"),
        (NAME_TO_ID, b"gss/krb5 group domain\\040users@lab", "gid domain users@lab", ("513",), b" 513"),
        (NAME_TO_ID, b"gss/krb5 user \\134x41\\0401\\0400\xff", "uid \\x41 1 0\udcff", (), b""),
        (ID_TO_NAME, b"gss/krb5 user 2001", "user 2001", ("a b@lab",), b" \\x" + b"a b@lab".hex().encode()),
        (ID_TO_NAME, b"gss/krb5 group 7", "group 7", (), b" \\x" + b"nobody".hex().encode()),
    ],
)
def test_names_and_ids_are_mapped(name, key, subject, fact, content):
    assert name in OWNERS and subject_of(name, key + b"\n") == subject
    assert reply(name, key + b"\n", fact, 99) == key + b" 99" + content + b"\n"
