"""A host stays the same node when its host name changes."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from nodewatch.config._identity import FILE, record_node, this_node
from nodewatch.config.cluster import ConfigError
from nodewatch.config.parser import parse_config

TEXT = """
node = [
    {name = "n1", number = 1, address = "198.51.100.11"},
    {name = "n2", number = 2, address = "198.51.100.12"},
    {name = "n3", number = 3, address = "198.51.100.13"},
]
[cluster]
name = "demo"
key_file = "/etc/hactl/cluster.key"
uuid = "7b0e2d0c-54f1-4a0b-9c55-0d6c1f1a2b3c"
"""
CONFIG = parse_config(TEXT)


@pytest.fixture
def node_named(tmp_path, monkeypatch):
    """Returns the node for a host name, on a host that last ran as n2."""

    def find(host_name, config=CONFIG):
        monkeypatch.setattr("os.uname", lambda: SimpleNamespace(nodename=host_name))
        return this_node(config, tmp_path).name

    record_node(CONFIG, CONFIG.node("n2"), tmp_path)
    return find


@pytest.mark.parametrize("host_name", ["n2", "localhost", "ip-10-0-0-7.internal", "n1"])
def test_a_renamed_host_remains_its_node(node_named, host_name):
    assert node_named(host_name) == "n2"


def test_a_clone_becomes_another_node_only_with_its_name_and_its_address(node_named):
    with_address = parse_config(TEXT.replace("198.51.100.13", "127.0.0.1"))
    assert [node_named(name, with_address) for name in ("n3", "clone")] == ["n3", "n2"]


def test_the_setting_overrules_the_record(node_named):
    assert node_named("n2", replace(CONFIG, this="n1")) == "n1"


def test_a_record_of_another_cluster_or_a_damaged_one_does_not_count(node_named, tmp_path):
    assert node_named("n1", replace(CONFIG, uuid="another")) == "n1"
    (tmp_path / FILE).write_bytes(b"\xff")
    with pytest.raises(ConfigError, match="set `this`"):
        node_named("localhost")
