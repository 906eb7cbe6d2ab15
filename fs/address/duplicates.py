"""The packets of duplicate address detection (pure bytes). IPv4: RFC 5227. IPv6: RFC 4861, 4.3 and 4.4."""

from __future__ import annotations

import struct
from ipaddress import IPv4Address, IPv6Address

from fs.address.frames import checksum, claimed_by_other

_ETH_IPV6, _ICMPV6 = 0x86DD, 58
_SOLICITATION, _ADVERTISEMENT = 135, 136
_TARGET_MAC_OPTION = b"\2\1"
_SOLICITED_NODES = IPv6Address("ff02::1:ff00:0").packed[:13]


def arp_sender(frame: bytes, address: IPv4Address) -> str | None:
    """The sender's MAC address if this Ethernet frame is an ARP packet from the address."""
    return frame[22:28].hex(":") if claimed_by_other(frame, (), address) else None


def neighbour_solicitation(mac: bytes, address: IPv6Address) -> bytes:
    """An Ethernet frame from the unspecified address. A host that has the address answers to all nodes."""
    group = _SOLICITED_NODES + address.packed[13:]
    ends = bytes(16) + group
    body = struct.pack("!BBHI", _SOLICITATION, 0, 0, 0) + address.packed
    check = checksum(ends + struct.pack("!II", len(body), _ICMPV6) + body)
    header = struct.pack("!IHBB", 6 << 28, len(body), _ICMPV6, 255) + ends
    ethernet = struct.pack("!6s6sH", b"\x33\x33" + group[12:], mac, _ETH_IPV6)
    return ethernet + header + body[:2] + struct.pack("!H", check) + body[4:]


def advertiser(message: bytes, address: IPv6Address) -> str | None:
    """The sender's MAC address if this ICMPv6 message is a neighbour advertisement for the address."""
    if message[:1] != bytes([_ADVERTISEMENT]) or message[8:24] != address.packed:
        return None
    return message[26:32].hex(":") if message[24:26] == _TARGET_MAC_OPTION else "unknown"
