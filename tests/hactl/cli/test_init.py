"""`hactl init` and `hactl corosync-conf`: files that the rest of hactl accepts."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest
from click.testing import Result

from hactl.config.timing_profiles import PROFILES
from nodewatch.config.parser import parse_config
from nodewatch.config.timing import LIVE_SETTINGS, Timing
from nodewatch.engines.corosync import recommended, violations
from tests.hactl.cli.examples import INIT, run


def test_init_writes_a_configuration_that_is_accepted_and_a_secret_key(tmp_path: Path) -> None:
    result = run(*INIT, "--metrics-port", "9747", "--dir", str(tmp_path / "etc"))
    assert result.exit_code == 0, result.output
    config = parse_config((tmp_path / "etc/hactl.toml").read_text())
    assert [(node.name, node.number, node.address) for node in config.nodes] == [
        ("n1", 1, "192.0.2.11"),
        ("n2", 2, "192.0.2.12"),
    ]
    key = tmp_path / "etc/cluster.key"
    assert key.stat().st_mode & 0o777 == 0o600
    assert len(bytes.fromhex(key.read_text().strip())) == 32


def test_init_names_the_luns_of_the_witness_and_refuses_two(tmp_path: Path) -> None:
    result = run(*INIT, "--witness", "naa.6001", "--dir", str(tmp_path))
    assert result.exit_code == 0, result.output
    assert "hactl witness add" in result.output
    assert parse_config((tmp_path / "hactl.toml").read_text()).witness == ("naa.6001",)
    result = run(*INIT, "--witness", "naa.1", "--witness", "naa.2", "--dir", str(tmp_path / "other"))
    assert result.exit_code == 2
    assert "could each claim half" in result.output
    assert not (tmp_path / "other").exists()


@pytest.mark.parametrize("profile", PROFILES)
def test_init_writes_the_chosen_timing(tmp_path: Path, profile: str) -> None:
    words = (*INIT, "--timing", profile, "--dir", str(tmp_path))
    assert run(*words, "--engine", "corosync").exit_code == 2
    assert "virtual machine" not in run(*words, "--witness", "naa.6001").output
    assert parse_config((tmp_path / "hactl.toml").read_text()).timing == Timing(**PROFILES[profile])


@pytest.mark.parametrize(
    ("virtual", "options", "profile"),
    [
        (True, (), "virtual"),
        (True, ("--witness", "naa.6001"), "virtual"),
        (False, (), "physical"),
        (True, ("--timing", "physical"), "physical"),
        (False, ("--timing", "virtual"), "virtual"),
    ],
)
def test_virtual_machines_get_their_timing_unless_another_is_named(tmp_path, monkeypatch, virtual, options, profile):
    (tmp_path / "systemd-detect-virt").symlink_to("/bin/true" if virtual else "/bin/false")
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    output = run(*INIT, *options, "--dir", str(tmp_path)).output
    assert parse_config((tmp_path / "hactl.toml").read_text()).timing == Timing(**PROFILES[profile])
    assert ("the timing is `virtual`" in output) == (virtual and "--timing" not in options)


def test_a_running_cluster_can_change_to_the_timing_of_virtual_machines() -> None:
    assert PROFILES["virtual"].keys() <= set(LIVE_SETTINGS)


def test_init_takes_an_address_for_each_link(tmp_path: Path) -> None:
    nodes = ("--node", "n1=1,192.0.2.11,198.51.100.11", "--node", "n2=2,192.0.2.12,198.51.100.12")
    result = run("init", "demo", *nodes, "--dir", str(tmp_path))
    assert result.exit_code == 0, result.output
    config = parse_config((tmp_path / "hactl.toml").read_text())
    assert [node.addresses for node in config.nodes] == [
        ("192.0.2.11", "198.51.100.11"),
        ("192.0.2.12", "198.51.100.12"),
    ]


def test_init_never_overwrites(tmp_path: Path) -> None:
    assert run(*INIT, "--dir", str(tmp_path)).exit_code == 0
    before = [path.read_text() for path in sorted(tmp_path.iterdir())]
    result = run("init", "other", *INIT[2:], "--dir", str(tmp_path))
    assert result.exit_code == 2
    assert "Nothing was written" in result.output
    assert [path.read_text() for path in sorted(tmp_path.iterdir())] == before


@pytest.mark.parametrize(
    "nodes",
    [["n1"], ["n1=x,192.0.2.1"], ["n1=1,192.0.2.1", "n1=2,192.0.2.2"], ["n1=0,192.0.2.1"], ["n1=1,no"], ['"=1,a']],
)
def test_init_refuses_wrong_nodes_and_writes_nothing(tmp_path: Path, nodes: list[str]) -> None:
    options = [part for each in nodes for part in ("--node", each)]
    result = run("init", "demo", *options, "--dir", str(tmp_path / "etc"))
    assert result.exit_code == 2
    assert not (tmp_path / "etc").exists()


@pytest.fixture
def corosync(tmp_path: Path) -> Callable[..., Result]:
    """`hactl corosync-conf` in a directory where `hactl init --engine corosync` was run, with its further options."""

    def conf(*options: str, init: tuple[str, ...] = ()) -> Result:
        if not (tmp_path / "hactl.toml").exists():
            made = run(*INIT, "--node", "n3=7,192.0.2.13", "--engine", "corosync", "--dir", str(tmp_path), *init)
            assert made.exit_code == 0 and "hactl corosync-conf" in made.output
        return run("corosync-conf", "--config", str(tmp_path / "hactl.toml"), "--dir", str(tmp_path), *options)

    return conf


def test_the_files_for_corosync_fit_hactls_own(tmp_path: Path, corosync: Callable[..., Result]) -> None:
    assert corosync().exit_code == 0
    config = parse_config((tmp_path / "hactl.toml").read_text())
    assert config.engine == "corosync" and violations(config.timing, recommended()) == []
    text = (tmp_path / "corosync.conf").read_text()
    assert "nodeid: 7\n        name: n3\n        ring0_addr: 192.0.2.13" in text and "token_coefficient: 0" in text
    key = (tmp_path / "authkey").read_bytes()
    assert len(key) == 128 and (tmp_path / "authkey").stat().st_mode & 0o777 == 0o400
    assert corosync().exit_code == 0 and (tmp_path / "authkey").read_bytes() == key


def test_a_longer_token_gets_a_longer_lease(tmp_path: Path, corosync: Callable[..., Result]) -> None:
    assert corosync(init=("--token", "1000")).exit_code == 0
    assert parse_config((tmp_path / "hactl.toml").read_text()).timing.lease_ms == 3350
    assert "token: 1000" in (tmp_path / "corosync.conf").read_text()


def test_a_foreign_corosync_conf_is_kept(tmp_path: Path, corosync: Callable[..., Result]) -> None:
    conf = tmp_path / "corosync.conf"
    conf.write_text("totem {\n  cluster_name: other\n}\n")
    refused = corosync()
    assert refused.exit_code == 2 and "was not written by hactl" in refused.output
    assert "other" in conf.read_text() and not (tmp_path / "authkey").exists()
    assert corosync("--force").exit_code == 0 and "Written by hactl" in conf.read_text()


def test_a_token_that_the_lease_cannot_bridge_is_refused(tmp_path: Path, corosync: Callable[..., Result]) -> None:
    refused = corosync("--token", "1000")
    assert refused.exit_code == 2 and "1000 + 1200 + 100" in refused.output
    assert not (tmp_path / "corosync.conf").exists()


def test_a_new_cluster_gets_ipvlan_and_an_old_configuration_keeps_macvlan(tmp_path: Path) -> None:
    assert run("init", "demo", "--node", "n1=1,192.0.2.11", "--dir", str(tmp_path)).exit_code == 0
    text = (tmp_path / "hactl.toml").read_text()
    new, old = parse_config(text), parse_config(text.replace("floating_ip_link", "#"))
    assert (new.floating_ip_link, old.floating_ip_link) == ("ipvlan", "macvlan")
    assert new.digest() == old.digest()
