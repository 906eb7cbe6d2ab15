"""The Ethernet frames with which `hactl doctor` tests a volume's link, and their answers. Pure.

No frame has a floating IP as its sender, and each pairs its IP source only with the MAC address that owns it. So the
frames take no address from anybody, and teach no neighbour anything false.

ARP probes: RFC 5227. Neighbour discovery: RFC 4861. Echo: RFC 792 and RFC 4443.
"""

from __future__ import annotations

from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address

from fs.address.frames import ADVERTISEMENT, IpAddress, arp_probe, icmp, neighbour_solicitation

_ECHO_REQUEST, _ECHO_REPLY = {4: 8, 6: 128}, {4: 0, 6: 129}
_HEADER_BYTES = {4: 20, 6: 40}
_ETHERNET_BYTES = 14


@dataclass(frozen=True, slots=True, kw_only=True)
class NeighbourQuery:
    """Asks who has `target`. The answer is sent to `mac`, so it proves that frames from and to `mac` pass."""

    mac: bytes
    target: IpAddress

    def frame(self) -> bytes:
        if isinstance(self.target, IPv4Address):
            return arp_probe(self.mac, self.target)
        # The answer to a solicitation from the unspecified address would be multicast, and would prove less.
        return neighbour_solicitation(self.mac, self.target, link_local(self.mac))

    def is_answer(self, frame: bytes) -> bool:
        if frame[:6] != self.mac:
            return False
        if isinstance(self.target, IPv4Address):
            return frame[20:22] == b"\0\2" and frame[28:32] == self.target.packed
        return frame[54:55] == bytes([ADVERTISEMENT]) and frame[62:78] == self.target.packed


@dataclass(frozen=True, slots=True, kw_only=True)
class EchoQuery:
    """A ping of `size` bytes, including the IP header, from the host's own addresses. `token` has four bytes."""

    mac: bytes
    source: IpAddress
    target_mac: bytes
    target: IpAddress
    size: int
    token: bytes

    def frame(self) -> bytes:
        version = self.target.version
        message = bytes([_ECHO_REQUEST[version], 0, 0, 0]) + self.token
        padded = message.ljust(self.size - _HEADER_BYTES[version], b"\0")
        return self.target_mac + self.mac + icmp(self.source, self.target, padded)

    def is_answer(self, frame: bytes) -> bool:
        """A reply in fragments does not count."""
        version = self.target.version
        sender = frame[26:30] if version == 4 else frame[22:38]
        message = frame[_ETHERNET_BYTES + _HEADER_BYTES[version] :]
        whole = len(frame) == _ETHERNET_BYTES + self.size
        return (
            whole and sender == self.target.packed and (message[0], message[4:8]) == (_ECHO_REPLY[version], self.token)
        )


def link_local(mac: bytes) -> IPv6Address:
    """The link-local address that belongs to a MAC address (RFC 4291, appendix A)."""
    return IPv6Address(b"\xfe\x80" + bytes(6) + bytes([mac[0] ^ 2]) + mac[1:3] + b"\xff\xfe" + mac[3:])
