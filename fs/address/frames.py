"""The frames and segments that probe for a floating IP, announce it, and wake its clients (pure bytes).

ARP: RFC 826, gratuitous forms as in RFC 5227. Neighbour discovery: RFC 4861. TCP: RFC 9293.
"""

from __future__ import annotations

import struct
from collections.abc import Collection, Iterable
from ipaddress import IPv4Address, IPv6Address

_BROADCAST = b"\xff" * 6
_ALL_NODES_MAC = bytes.fromhex("333300000001")
_ALL_NODES = IPv6Address("ff02::1")
_SOLICITED_NODES = IPv6Address("ff02::1:ff00:0").packed[:13]
ETH_IPV4, ETH_ARP, ETH_IPV6 = 0x0800, 0x0806, 0x86DD
ICMP, ICMPV6, _TCP = 1, 58, 6
_SOLICITATION, ADVERTISEMENT = 135, 136
_SOURCE_MAC_OPTION, _TARGET_MAC_OPTION = b"\1\1", b"\2\1"
_DO_NOT_FRAGMENT = 0x4000
_REQUEST, _REPLY = 1, 2
_ACK = 0x10
_LOAD_WORD, _IF_EQUAL, _RETURN = 0x20, 0x15, 0x06

FRAME_BYTES = 128
ANSWERED_AT = {4: slice(28, 32), 6: slice(62, 78)}
"""Where an ARP reply and a neighbour advertisement have the address for which they answer."""

IpAddress = IPv4Address | IPv6Address


def _arp(operation: int, mac: bytes, sender: bytes, target_mac: bytes, target: bytes) -> bytes:
    head = struct.pack("!6s6sHHHBBH", _BROADCAST, mac, ETH_ARP, 1, 0x0800, 6, 4, operation)
    return head + mac + sender + target_mac + target


def gratuitous_arp(mac: bytes, address: IPv4Address) -> tuple[bytes, bytes]:
    """(request, reply), both broadcast: some neighbours heed only the one, some only the other."""
    own = address.packed
    return _arp(_REQUEST, mac, own, b"\0" * 6, own), _arp(_REPLY, mac, own, mac, own)


def arp_probe(mac: bytes, address: IPv4Address) -> bytes:
    """RFC 5227, 1.1: asks who has the address without claiming it, so no neighbour's table changes."""
    return _arp(_REQUEST, mac, b"\0" * 4, b"\0" * 6, address.packed)


def claimed_by_other(frame: bytes, macs: Collection[bytes], address: IPv4Address) -> bool:
    """Does this Ethernet frame show that another station, none of `macs`, has the address? Any ARP packet that it sends
    does."""
    if len(frame) < 42 or frame[12:14] != struct.pack("!H", ETH_ARP) or frame[14:20] != b"\0\1\x08\0\6\4":
        return False
    return frame[28:32] == address.packed and frame[22:28] not in macs


def arp_sender(frame: bytes, address: IPv4Address) -> str | None:
    """The sender's MAC address if this Ethernet frame is an ARP packet from the address."""
    return frame[22:28].hex(":") if claimed_by_other(frame, (), address) else None


def neighbour_solicitation(mac: bytes, address: IPv6Address, source: IPv6Address | None = None) -> bytes:
    """Without a `source`, this is duplicate address detection, and a host that has the address answers to all nodes."""
    group = IPv6Address(_SOLICITED_NODES + address.packed[13:])
    message = bytes([_SOLICITATION]) + bytes(7) + address.packed + (_SOURCE_MAC_OPTION + mac if source else b"")
    return b"\x33\x33" + group.packed[12:] + mac + icmp(source or IPv6Address(0), group, message)


def neighbour_query(link_mac: bytes, sender: tuple[bytes, IpAddress], target: tuple[bytes | None, IpAddress]) -> bytes:
    """An ordinary ARP request or neighbour solicitation in a frame from `link_mac`. `sender` and `target` are each a
    MAC address and an IP address. The answer goes to the sender. Without a target MAC, all hosts are asked."""
    (own_mac, own), (target_mac, address) = sender, target
    if isinstance(address, IPv4Address):
        request = _arp(_REQUEST, own_mac, own.packed, bytes(6), address.packed)
        return (target_mac or _BROADCAST) + link_mac + request[12:]
    group = IPv6Address(_SOLICITED_NODES + address.packed[13:])
    message = bytes([_SOLICITATION]) + bytes(7) + address.packed + _SOURCE_MAC_OPTION + own_mac
    if target_mac:
        return target_mac + link_mac + icmp(own, address, message)
    return b"\x33\x33" + group.packed[12:] + link_mac + icmp(own, group, message)


def neighbour_answer(frame: bytes, own_mac: bytes) -> tuple[IpAddress, bytes] | None:
    """Returns the IP and MAC address of the sender, if this frame is an ARP reply or advertisement for `own_mac`."""
    kind = int.from_bytes(frame[12:14]) if frame[:6] == own_mac else 0
    if kind == ETH_ARP and len(frame) >= 42 and frame[20:22] == _REPLY.to_bytes(2):
        return IPv4Address(frame[ANSWERED_AT[4]]), frame[22:28]
    if kind == ETH_IPV6 and len(frame) >= 78 and (frame[20], frame[54]) == (ICMPV6, ADVERTISEMENT):
        return IPv6Address(frame[ANSWERED_AT[6]]), frame[6:12]
    return None


def only_from(senders: Iterable[IpAddress]) -> list[tuple[int, int, int, int]]:
    """Returns a socket filter for ARP packets or advertisements, which compares the last four bytes of the address.
    Other traffic then neither wakes the reader nor crowds a frame out."""
    program: list[tuple[int, int, int, int]] = []
    for sender in senders:
        last_word_at = ANSWERED_AT[sender.version].stop - 4
        program += [(_LOAD_WORD, 0, 0, last_word_at), (_IF_EQUAL, 0, 1, int(sender) & 0xFFFFFFFF)]
        program += [(_RETURN, 0, 0, FRAME_BYTES)]
    return [*program, (_RETURN, 0, 0, 0)]


def neighbour_advertisement(mac: bytes, address: IPv6Address) -> bytes:
    """Unsolicited, with the override flag, to all nodes."""
    message = struct.pack("!BBHI", ADVERTISEMENT, 0, 0, 0x20000000) + address.packed + _TARGET_MAC_OPTION + mac
    return _ALL_NODES_MAC + mac + icmp(address, _ALL_NODES, message)


def advertiser(message: bytes, address: IPv6Address) -> str | None:
    """The sender's MAC address if this ICMPv6 message is a neighbour advertisement for the address."""
    if message[:1] != bytes([ADVERTISEMENT]) or message[8:24] != address.packed:
        return None
    return message[26:32].hex(":") if message[24:26] == _TARGET_MAC_OPTION else "unknown"


def icmp(source: IpAddress, target: IpAddress, message: bytes) -> bytes:
    """Returns the EtherType, the IP header and the message with its checksum."""
    ends = source.packed + target.packed
    if target.version == 4:
        header = struct.pack("!BBHHHBBH", 0x45, 0, 20 + len(message), 0, _DO_NOT_FRAGMENT, 64, ICMP, 0) + ends
        return ETH_IPV4.to_bytes(2) + _summed(header, 10) + _summed(message, 2)
    header = struct.pack("!IHBB", 6 << 28, len(message), ICMPV6, 255) + ends
    return ETH_IPV6.to_bytes(2) + header + _summed(message, 2, ends + struct.pack("!II", len(message), ICMPV6))


def tickle(source: tuple[IpAddress, int], target: tuple[IpAddress, int]) -> bytes:
    """A bare TCP ACK with sequence and acknowledgement 0, as an IP packet. The client answers with the numbers that it
    expects, gets an RST from a kernel that does not know the connection, and connects anew at once."""
    (from_address, from_port), (to_address, to_port) = source, target
    segment = struct.pack("!HHIIBBHHH", from_port, to_port, 0, 0, 5 << 4, _ACK, 0, 0, 0)
    ends = from_address.packed + to_address.packed
    segment = _summed(segment, 16, ends + struct.pack("!II", len(segment), _TCP))  # IPv4's form has the same sum.
    if from_address.version == 6:
        return struct.pack("!IHBB", 6 << 28, len(segment), _TCP, 64) + ends + segment
    # The kernel fills in length, identification and header checksum (raw(7)).
    return struct.pack("!BBHHHBBH", 0x45, 0, 20 + len(segment), 0, 0, 64, _TCP, 0) + ends + segment


def _summed(data: bytes, at: int, pseudo_header: bytes = b"") -> bytes:
    return data[:at] + checksum(pseudo_header + data).to_bytes(2) + data[at + 2 :]


def checksum(data: bytes) -> int:
    """The Internet checksum (RFC 1071)."""
    if len(data) % 2:
        data += b"\0"
    total: int = sum(struct.unpack(f"!{len(data) // 2}H", data))
    while total >> 16:
        total = (total & 0xFFFF) + (total >> 16)
    return ~total & 0xFFFF
