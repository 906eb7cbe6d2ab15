import errno
import os
import struct
import subprocess
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from itertools import groupby
from pathlib import Path
from typing import cast

import pytest
from pyroute2.netlink import NLM_F_CREATE, NLM_F_EXCL, rtnl
from pyroute2.netlink.rtnl.ifinfmsg import ifinfmsg

from fs.address import _namespace
from fs.address._floating_ip import FloatingAddress
from fs.address._namespace import Link, Namespace
from fs.address.links._kinds import mac_of
from fs.kernel import _netlink
from fs.kernel.threads._background import BackgroundThread
from fs.model import VolumeSpec


def gate_messages(spec: VolumeSpec) -> tuple[bytes, bytes]:
    namespace = Namespace("v1")
    networks = {network: tuple(group) for network, group in groupby(spec.interfaces, lambda each: each.network)}
    numbered = enumerate(networks.values(), 5)
    links = (Link(name="", index=index, parent=2, mac=b"", interfaces=each) for index, each in numbered)
    namespace.links = tuple(links)
    served = FloatingAddress(spec, namespace, cast(BackgroundThread, None))
    gate = served.gate()
    served.close()
    return gate.renew, gate.close


def attributes(message: bytes) -> dict[int, bytes]:
    found, at = {}, 24
    while at < len(message):
        length, kind = struct.unpack_from("=HH", message, at)
        found[kind] = message[at + 4 : at + length]
        at += (length + 3) & ~3
    return found


def test_renewal_gives_the_address_one_lifetime(spec: VolumeSpec) -> None:
    renew, _ = gate_messages(replace(spec, gate_lifetime_s=2))
    length, kind, flags = struct.unpack_from("=IHH", renew)
    assert (length, kind) == (len(renew), 20)
    assert flags == 0x1 | 0x4 | 0x100 | 0x400  # REQUEST, ACK, REPLACE, CREATE
    assert struct.unpack_from("=BBBBI", renew, 16) == (2, 24, 0, 0, 5)
    found = attributes(renew)
    assert found[1] == found[2] == bytes([10, 77, 1, 50])
    assert struct.unpack("=IIII", found[6]) == (2, 2, 0, 0)


def test_close_deletes_the_same_address(spec: VolumeSpec) -> None:
    _, close = gate_messages(spec)
    assert struct.unpack_from("=HH", close, 4) == (21, 0x1 | 0x4)
    assert attributes(close)[2] == bytes([10, 77, 1, 50])


def test_two_addresses_are_in_one_renewal_and_one_closing(spec: VolumeSpec) -> None:
    """So one lease holds for both."""
    alone = [gate_messages(replace(spec, address_cidr=each)) for each in ("10.77.1.52/24", "10.77.1.50/24")]
    both = gate_messages(replace(spec, address_cidr="10.77.1.52/24,10.77.1.50/24"))
    assert both == tuple(first + second for first, second in zip(*alone, strict=True))


def test_addresses_of_two_networks_are_on_two_links_and_in_the_same_messages(spec: VolumeSpec) -> None:
    renew, close = gate_messages(replace(spec, address_cidr="10.77.1.52/24,10.77.2.50/24"))
    length = struct.unpack_from("=I", renew)[0]
    both = renew[:length], renew[length:]
    assert [struct.unpack_from("=BBBBI", each, 16)[4] for each in both] == [5, 6]
    assert [attributes(each)[2][3] for each in both] == [52, 50] and len(close) == len(renew)


def test_ipv6_address_comes_without_duplicate_detection(spec: VolumeSpec) -> None:
    renew, _ = gate_messages(replace(spec, address_cidr="fd00:1::50/64"))
    assert struct.unpack_from("=BBBBI", renew, 16) == (10, 64, 2, 0, 5)


def test_kernels_refusal_is_an_oserror_with_its_number() -> None:
    netlink = _netlink.NetlinkSocket()
    message = ifinfmsg()
    message["attrs"] = [("IFLA_IFNAME", "lo"), ("IFLA_LINKINFO", {"attrs": [("IFLA_INFO_KIND", "no-such")]})]
    with pytest.raises(OSError) as refused:
        netlink.change(message, rtnl.RTM_NEWLINK, NLM_F_CREATE | NLM_F_EXCL)
    assert refused.value.errno in (errno.EEXIST, errno.EPERM, errno.EOPNOTSUPP)
    netlink.close()


def test_link_that_is_not_there_is_none() -> None:
    netlink = _netlink.NetlinkSocket()
    message = ifinfmsg()
    message["attrs"] = [("IFLA_IFNAME", "nolink")]
    assert netlink.get(message, rtnl.RTM_GETLINK) is None
    netlink.close()


def test_loopback_is_seen() -> None:
    netlink = _netlink.NetlinkSocket()
    names = [link.get_attr("IFLA_IFNAME") for link in netlink.dump(ifinfmsg(), rtnl.RTM_GETLINK)]
    assert "lo" in names
    netlink.close()


def test_mac_is_steady_and_differs_by_volume_and_by_node() -> None:
    first = mac_of("v1", "aa:bb:cc:dd:ee:01")
    assert first == mac_of("v1", "aa:bb:cc:dd:ee:01")
    assert len({first, mac_of("v2", "aa:bb:cc:dd:ee:01"), mac_of("v1", "aa:bb:cc:dd:ee:02")}) == 3
    assert int(first[:2], 16) & 3 == 2  # locally administered, unicast


@pytest.mark.skipif(os.geteuid() != 0, reason="a network namespace needs root")
def test_a_service_with_new_settings_still_sees_the_links_of_the_host(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It is made on the thread of the one before, which is in the volume's namespace. It found no gateway there."""
    monkeypatch.setattr(_namespace, "_RUN_NETNS", tmp_path)

    def links(netlink: _netlink.NetlinkSocket) -> list[tuple[str, int]]:
        return [(link.get_attr("IFLA_IFNAME"), link["flags"]) for link in netlink.dump(ifinfmsg(), rtnl.RTM_GETLINK)]

    def twice() -> list[list[tuple[str, int]]]:
        found = []
        for _ in range(2):
            namespace = Namespace("v1")
            namespace.enter()
            found += [links(namespace.host_netlink), links(namespace.netlink)]
            namespace.leave()
        return found

    host = _netlink.NetlinkSocket()
    with ThreadPoolExecutor(1) as thread:
        try:
            first_host, first, second_host, second = thread.submit(twice).result()
        except PermissionError as refused:
            pytest.skip(f"no network namespace here: {refused}")
        finally:
            subprocess.run(["umount", tmp_path / "hactl-v1"], check=False)
    assert first_host == second_host == links(host)
    assert first == second != first_host
    host.close()
