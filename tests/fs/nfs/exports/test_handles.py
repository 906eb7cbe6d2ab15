"""Another handle generation shares no identity with the last. tests/lab/test_stale_handles.py has real clients."""

from dataclasses import replace

import pytest

from fs.nfs.exports import channel
from fs.nfs.exports.channel import ServedExports
from fs.nfs.exports.handles import in_generation, root_number
from fs.rules.syntax import table_of

TABLE = table_of((), ["/srv/a 10.0.0.1(rw)", "/b -fsid=7 10.0.0.1(rw)", f"/c -fsid={'ab' * 16} 10.0.0.1(rw)"])
TREE = ServedExports(table=TABLE, nodes={f"/t{node}": node for node in TABLE.nodes}, uuid=bytes(16), entrance="/in")
PLAIN = replace(TREE, table=table_of(["10.0.0.1,sec=krb5p,xprtsec=tls"], ()), nodes={"/t/": "/"}, generation=7)
V4ROOT_READ_ONLY_ALL_SQUASH = 0x10009


def content(served, path, address="10.0.0.1"):
    return channel.answer("nfsd.export", f"client@{address} {path}".encode(), served).content


def test_no_two_nodes_of_any_generations_have_the_same_identity():
    found = [replace(TREE, generation=generation).identity(node) for generation in range(200) for node in TABLE.nodes]
    assert len(set(found)) == len(found)


def test_the_identities_that_clients_keep_never_change():
    assert [in_generation(identity, 0) for identity in (0, 7, b"u" * 16)] == [0, 7, b"u" * 16]
    assert (root_number(7), in_generation(bytes(16), 7).hex()) == (0xF3A6BF20, "73a6bf206614cf26c03dab8d4f4c6e37")


@pytest.mark.parametrize("served", [PLAIN, replace(TREE, generation=7)])
def test_the_entrance_has_the_number_and_the_security_of_the_root_and_gives_nothing_away(served):
    entrance, root = content(served, "/in"), content(served, "/t/")
    assert entrance[0] == root[0] | V4ROOT_READ_ONLY_ALL_SQUASH and entrance[3] == root_number(7) - 2**32
    assert [entrance[0] if word == root[0] else word for word in root] == list(entrance)
    assert not content(served, "/in", "10.0.0.2") and not content(replace(served, generation=0), "/in")


def test_a_known_client_does_not_wait_for_the_entrance():
    asked = channel.answer("nfsd.export", b"client@10.0.0.1 /in", PLAIN).line()
    assert ("nfsd.export", asked) in channel.opening_lines(PLAIN, ["10.0.0.1"])
