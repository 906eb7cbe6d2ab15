"""Inventories as people write them."""

import pytest

from hwlab.errors import TopologyError
from hwlab.machines.topology import TOPOLOGY_DIR, load

RACK = (TOPOLOGY_DIR / "rack.toml").read_text()


def loaded(tmp_path, data):
    (tmp_path / "own.toml").write_bytes(data if isinstance(data, bytes) else data.encode())
    return load(str(tmp_path / "own.toml"))


def test_real_hosts_and_luns_may_have_their_usual_names(tmp_path):
    text = RACK.replace("[hosts.n1]", '[hosts."nfs-01.example.org"]').replace('"naa.6', '"36')
    topology = loaded(tmp_path, text.replace("\n", "\r\n").encode("utf-8-sig"))
    assert "nfs-01.example.org" in topology.hosts and topology.luns == load("rack").luns


@pytest.mark.parametrize(
    ("data", "cause"),
    [
        (b"# caf\xe9\n", "line 1: the byte 0xe9 is not valid UTF-8"),
        ('base = "own.toml"', "is its own base"),
        (RACK.replace("\noff =", "\nof ="), "power: 'of' is not one of"),
        (RACK.replace('{ lan = "lan"', '{ LAN = "lan"'), "interfaces: 'LAN'"),
        (RACK.replace('"ext4"', '"ext5"'), "'ext5' is not one of ext4, xfs"),
        (RACK.replace("10.77.1.50/24", "10.77.1.50"), "needs a prefix length"),
    ],
    ids=range(6),
)
def test_a_mistake_is_named_before_a_lab_starts(tmp_path, data, cause):
    with pytest.raises(TopologyError, match=cause):
        loaded(tmp_path, data)
