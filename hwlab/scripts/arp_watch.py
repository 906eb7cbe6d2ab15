"""Asks the service network all the time who has the served address: never may two have it.

Runs on the client's host in a network namespace of its own: its ARP cache must not help the client. The log has a line
per request and one per reply, with the MAC that sent it. Gratuitous ARP is no reply. For an IPv6 address the requests
are neighbour solicitations, and the replies are solicited neighbour advertisements (RFC 4861).

Reported are the first reply, a changed one, and now and then an unchanged one. `stop` on stdin ends it.
"""

import ipaddress
import json
import select
import socket
import struct
import sys
import time

from hwlab.scripts.events import open_log, report
from hwlab.scripts.netns_client import become_another_machine

ETH_ARP, ETH_IPV6 = 0x0806, 0x86DD
ICMPV6, SOLICITATION, ADVERTISEMENT, SOLICITED = 58, 135, 136, 0x40
PAUSE_NS = 100_000_000
REPORT_EVERY_NS = 500_000_000
LINK = "arpwatch0"
HEAD = b"\x00\x01\x08\x00\x06\x04"


def request(mac: bytes, own: bytes, address: bytes) -> bytes:
    """The Ethernet frame of one ARP request: who has `address`? Tell `own`."""
    head = b"\xff" * 6 + mac + struct.pack("!H", ETH_ARP) + HEAD + b"\x00\x01"
    return head + mac + own + b"\0" * 6 + address


def answered_by(frame: bytes, mac: bytes, address: bytes) -> str:
    """The MAC that replies to a request of `mac` in this frame, "" if it is no such reply."""
    if len(frame) < 42 or frame[12:14] != struct.pack("!H", ETH_ARP) or frame[14:20] != HEAD:
        return ""
    if frame[20:22] != b"\x00\x02" or frame[28:32] != address or frame[:6] != mac:
        return ""
    return frame[22:28].hex(":")


def solicitation(mac: bytes, own: bytes, address: bytes) -> bytes:
    """As `request`, for IPv6. It goes to the address's multicast group, so every host that has the address replies."""
    group = ipaddress.IPv6Address("ff02::1:ff00:0").packed[:13] + address[13:]
    body = bytes([SOLICITATION]) + bytes(7) + address + b"\1\1" + mac
    check = -int.from_bytes(own + group + struct.pack("!II", len(body), ICMPV6) + body) % 0xFFFF
    head = b"\x33\x33" + group[12:] + mac + struct.pack("!HIHBB", ETH_IPV6, 6 << 28, len(body), ICMPV6, 255)
    return head + own + group + body[:2] + check.to_bytes(2) + body[4:]


def advertised_by(frame: bytes, mac: bytes, address: bytes) -> str:
    """As `answered_by`, for IPv6."""
    if len(frame) < 78 or frame[:6] != mac or (frame[20], frame[54]) != (ICMPV6, ADVERTISEMENT):
        return ""
    return frame[6:12].hex(":") if frame[58] & SOLICITED and frame[62:78] == address else ""


def main(link: str, served: str, address: str, log: str) -> None:
    asked_for, own = ipaddress.ip_address(served).packed, ipaddress.ip_interface(address).ip.packed
    protocol, ask, read = (ETH_IPV6, solicitation, advertised_by) if ":" in served else (ETH_ARP, request, answered_by)
    become_another_machine(link, LINK, address, "hactl-arp-watch")
    packets = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(protocol))
    packets.bind((LINK, protocol))
    mac = packets.getsockname()[4]
    add_line = open_log(log)
    asked, last, reported_ns = 0, "", 0
    due_ns = time.monotonic_ns()
    report("started")
    while True:
        now_ns = time.monotonic_ns()
        if now_ns >= due_ns:
            asked += 1
            add_line(asked_ns=now_ns)
            packets.send(ask(mac, own, asked_for))
            due_ns = max(due_ns + PAUSE_NS, now_ns)
        left_s = max(0.0, (due_ns - time.monotonic_ns()) / 1e9)
        ready, _, _ = select.select([packets, sys.stdin], [], [], left_s)
        if sys.stdin in ready:
            if sys.stdin.readline().strip() == "stop":
                report("final")
            return
        if packets in ready and (sender := read(packets.recv(2048), mac, asked_for)):
            at_ns = time.monotonic_ns()
            add_line(ask=asked, at_ns=at_ns, mac=sender)
            if sender != last or at_ns - reported_ns > REPORT_EVERY_NS:
                last, reported_ns = sender, at_ns
                report("answer", mac=sender)


if __name__ == "__main__":
    main(**json.loads(sys.argv[1]))
