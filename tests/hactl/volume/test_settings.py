"""A floating IP is refused, with the reason, unless a node can serve it and nobody else uses it."""

from __future__ import annotations

import pytest

from hactl.cli.volume.export_list import mount_command
from hactl.errors import HaError
from hactl.protocol.changes import ChangeSettings
from hactl.protocol.volumes import NodeNetworks
from hactl.volume import settings


def networks(*addresses):
    return NodeNetworks(addresses=addresses, usable={f"eth{n}": (each,) for n, each in enumerate(addresses)})


NODES = {
    "n1": networks("127.0.0.1/8", "10.0.0.11/24", "10.0.1.11/24", "fe80::1/64"),
    "n2": networks("10.0.0.12/24", "10.0.1.12/24", "2001:db8::12/64"),
    "n3": NodeNetworks(answered=False, heartbeat_addresses=("10.0.0.13",)),
}
VOLUMES = {"v2": "10.0.1.50/255.255.255.0,10.0.1.51/24"}


def place(address: str, servers: tuple[str, ...] = ("n1", "n2", "n3")) -> tuple[str, list[str]]:
    given = ChangeSettings(volume="v1", address=address)
    typed = settings.checked_settings(given, NODES, lease_s=10, grace_s=10).address
    return settings.place_address(typed, VOLUMES, NODES, servers)


@pytest.mark.parametrize(
    ("address", "reason"),
    [
        ("10.0.1.12/24", "node n2"),
        ("10.0.0.13/24", "node n3"),
        ("10.0.1.50/32", "volume v2"),
        ("10.0.1.51/24", "volume v2"),
        ("10.0.1.0/24", "network address"),
        ("10.0.1.255/24", "broadcast"),
        ("10.0.1.255/32", "broadcast"),
        ("127.0.0.2/8", "loopback"),
        ("224.0.0.1/24", "multicast"),
        ("0.0.0.0/24", "unspecified"),
        ("fe80::50/64", "link-local"),
        ("10.9.0.5/24", "n1 has no address in 10.9.0.0/24 .*n3 did not answer"),
        ("10.9.0.5/32", "no node could serve"),
        ("10.0.1.61/30", "no node could serve"),
    ],
)
def test_an_address_that_cannot_be_used_is_refused(address: str, reason: str) -> None:
    with pytest.raises(HaError, match=reason):
        place(address)


@pytest.mark.parametrize(
    ("typed", "stored"),
    [
        ("10.0.1.61/32", "10.0.1.61/24"),
        ("10.0.1.61/255.255.255.0", "10.0.1.61/24"),
        ("2001:DB8:0:0::50/128", "2001:db8::50/64"),
    ],
)
def test_an_address_is_stored_in_one_form(typed: str, stored: str) -> None:
    assert place(typed)[0] == stored


def test_only_the_nodes_of_the_volume_count() -> None:
    assert "n1 cannot serve" in place("2001:db8::50/64")[1][0]
    with pytest.raises(HaError, match="no node could serve"):
        place("2001:db8::50/64", ("n1",))


def test_an_address_is_dropped_however_it_was_spelled() -> None:
    assert settings.without_address("v1", "2001:db8::60/64,2001:DB8:0:0::50/64", "2001:db8::50") == "2001:db8::60/64"


def test_the_mount_command_of_an_export_has_its_newest_version_and_a_quoted_path():
    command = mount_command("10.0.1.61/24", "/a $(b)", ["3"])
    assert command == "mount -t nfs -o vers=3,hard '10.0.1.61:/a $(b)' /mnt"
    assert "vers=4.1," in mount_command("10.0.1.61/24", "/", ["4.1", "3", "4.0"])
    assert "vers=4.2," in mount_command("10.0.1.61/24", "/", ())


def test_an_ipv6_mount_command_has_brackets() -> None:
    assert mount_command("2001:db8::50/64").endswith(" '[2001:db8::50]:/' /mnt")
    assert mount_command("10.0.1.61/24").endswith(" 10.0.1.61:/ /mnt")
