"""How a server stops accepting requests without losing a reply (pure).

A client that got no reply repeats its request, and the next server does not know that it was carried out: it replies
that the directory exists already, or that the file to remove is not there. (NFSv4.1 has a reply cache for this, but
only in the memory of the server that ends.) So a planned move waits for clients that are briefly cut off, and then:

1. The links drop TCP segments that carry data (`address/_filters.py`). Bare ACKs pass, so long replies can leave.
2. nfsd reads what was received before: no connection has unread data.
3. nfsd is reduced to one thread; the kernel returns from that when the others have replied.
4. The last thread replies to a NULL call of ours, which it can do only after it has finished everything else.
5. No connection has bytes that were never sent, or unacknowledged ones while TCP recovers from a loss. (The
   acknowledgement of other bytes may have come with data, and was dropped with it.) A withheld reply to a lease
   renewal does not count (`renewals.py`).

Only then may the address be removed. Sources: Linux net/sched/cls_bpf.c, net/sunrpc/svc.c,
include/uapi/linux/inet_diag.h.
"""

from __future__ import annotations

import ipaddress
import struct
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import NamedTuple

from fs.nfs.v3.wire.rpc import RpcCall, record
from fs.peers import RENEWAL_REPLY_BYTES

# -- 4: the call ---------------------------------------------------------------------------------------------------

_NFS, _NULL, _XID = 100003, 0, 1
NULL_REPLY_BYTES = 28
"""Of an accepted call: fragment header, xid, and five words."""


def null_call(version: int = 4) -> bytes:
    return record(RpcCall(_NFS, version, _NULL).encode(_XID))


# -- 2 and 5: the queues ---------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class Queues:
    """Bytes on all connections that nfsd has not read, and that have not left for the client."""

    unread: int
    unsent: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientConnection:
    host: str
    silent_s: float
    """The time since the client last sent data."""
    withheld: bool
    """Only the reply to a lease renewal is waiting to be sent."""
    retransmits: bool = False
    """TCP has sent a reply again, and it is still not acknowledged."""
    overdue: bool = False
    """A reply is not acknowledged, and TCP recovers from a loss, or nothing has arrived for longer than a delayed
    acknowledgement takes."""


class Segments(NamedTuple):
    """The segments with data on one connection. Both counters wrap at 32 bits."""

    host: str
    received: int
    sent: int
    size_bytes: int


def stalled(connections: Iterable[ClientConnection]) -> dict[str, float]:
    """Returns the hosts that replies do not reach, and for how long each has been silent. A host that has connected
    again may have left such a connection behind, so it must not have sent anything later."""
    found: dict[str, ClientConnection] = {}
    for each in sorted(connections, key=lambda each: each.silent_s):
        latest = found.setdefault(each.host, each)
        if each.retransmits and each.silent_s - latest.silent_s < _TOGETHER_S:
            found[each.host] = each
    return {host: each.silent_s for host, each in found.items() if each.retransmits}


def unreached(connections: Collection[ClientConnection], earlier: Collection[str] | None) -> set[str]:
    """Returns the hosts for which a planned move waits, so that they get their replies from this server.

    A host of the `earlier` result that has no connection is about to make a new one, and to repeat its requests. TCP
    needs 0.4 s to retransmit, so overdue replies count too. A slow disk causes those all the time, so they add hosts
    only at the first look, when `earlier` is None."""
    waiting = {host for host, silent_s in stalled(connections).items() if silent_s < UNREACHED_S}
    overdue = {each.host for each in connections if each.overdue and not each.retransmits}
    if earlier is None:
        return waiting | overdue
    return waiting | overdue.intersection(earlier) | (set(earlier) - {each.host for each in connections})


UNREACHED_S = 20.0
"""A host that is silent for longer is probably switched off."""
_TOGETHER_S = 1.0
_HEADER_BYTES = 16
_MESSAGE_BYTES = 72
_RETRANSMITS_AT = _HEADER_BYTES + 3
_PEER_AT = _HEADER_BYTES + 24
_COOKIE = slice(_HEADER_BYTES + 44, _HEADER_BYTES + 52)
_QUEUES_AT = _HEADER_BYTES + 56
_TCP_INFO = _AF_INET = 2
_IN_FLIGHT_AT, _SILENT_AT, _LAST_ACK_AT = 24, 52, 56  # tcpi_unacked, tcpi_last_data_recv, tcpi_last_ack_recv
_STATES_AT = 0  # tcpi_state, tcpi_ca_state, tcpi_retransmits, tcpi_probes
_AFTER_LOSS = (1, 3, 4)  # TCP_CA_Disorder, TCP_CA_Recovery, TCP_CA_Loss
_UNSENT_AT = 144  # tcpi_notsent_bytes
_SEGMENT_FIELDS = (152, 156, 16)  # tcpi_data_segs_in, tcpi_data_segs_out, tcpi_snd_mss
_DELAYED_ACK_MS = 50


def queues(messages: Iterable[bytes], *, withholding: bool) -> Queues:
    """From the netlink messages of an inet_diag dump that asked for tcp_info. The end of a long reply can have the
    size of a renewal's reply, but it waits behind bytes that are not acknowledged yet."""
    unread = unsent = 0
    for message in messages:
        received, unacknowledged = struct.unpack_from("=II", message, _QUEUES_AT)
        unread += received
        never_sent = _tcp_info(message, _UNSENT_AT)
        if not (withholding and never_sent == unacknowledged == RENEWAL_REPLY_BYTES):
            unsent += unacknowledged if _has_lost_segments(message) else never_sent
    return Queues(unread=unread, unsent=unsent)


def connection(message: bytes) -> ClientConnection:
    """From one message of the same dump."""
    is_late = _has_lost_segments(message) or _tcp_info(message, _LAST_ACK_AT) >= _DELAYED_ACK_MS
    return ClientConnection(
        host=str(_peer(message)),
        silent_s=_tcp_info(message, _SILENT_AT) / 1000,
        withheld=_tcp_info(message, _UNSENT_AT) == RENEWAL_REPLY_BYTES,
        retransmits=bool(message[_RETRANSMITS_AT]),
        overdue=_tcp_info(message, _IN_FLIGHT_AT) > 0 and is_late,
    )


def segments(messages: Iterable[bytes]) -> dict[bytes, Segments]:
    """Returns them by the socket's cookie, which is never used again. The health check's connection is left out."""
    return {
        message[_COOKIE]: Segments(str(peer), *(_tcp_info(message, at) for at in _SEGMENT_FIELDS))
        for message in messages
        if not (peer := _peer(message)).is_loopback
    }


def _peer(message: bytes) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    address_bytes = 4 if message[_HEADER_BYTES] == _AF_INET else 16
    return ipaddress.ip_address(message[_PEER_AT : _PEER_AT + address_bytes])


def _has_lost_segments(message: bytes) -> bool:
    """The first acknowledgement after an outage resets the count of retransmissions, although later segments are still
    missing (`tcp_ack` in net/ipv4/tcp_input.c). The congestion state lasts until all of them have arrived."""
    _, congestion_state, retransmits, _ = struct.pack("=I", _tcp_info(message, _STATES_AT))
    return bool(retransmits) or congestion_state in _AFTER_LOSS


def _tcp_info(message: bytes, field_at: int) -> int:
    at = _HEADER_BYTES + _MESSAGE_BYTES
    while at + 4 <= len(message):
        length, kind = struct.unpack_from("=HH", message, at)
        if kind == _TCP_INFO and length >= 4 + field_at + 4:
            return int(struct.unpack_from("=I", message, at + 4 + field_at)[0])
        at += max(4, (length + 3) & ~3)
    return 0
