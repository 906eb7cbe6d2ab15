"""What the kernel drops on a volume's link: netlink messages for its traffic control.

One filter holds requests back (`fs/nfs/load/requests.py`). One drops everything, in both directions, once the gate's
deadline has passed; node watch has its program, and the only way to its deadline. The last one withholds the replies to
lease renewals (`fs/nfs/load/renewals.py`).
"""

from __future__ import annotations

import contextlib
import struct

from pyroute2.netlink import NLM_F_ACK, NLM_F_CREATE, NLM_F_REPLACE, nla, nlmsg, rtnl
from pyroute2.netlink.rtnl.tcmsg import tcmsg

from fs.kernel._netlink import NetlinkSocket, build, encode
from fs.peers import NFS_PORT, RENEWAL_REPLY_BYTES

_CLSACT_HANDLE = 0xFFFF0000
INGRESS, EGRESS = 0xFFFFFFF2, 0xFFFFFFF3
_ALL_PROTOCOLS = 0x0300  # ETH_P_ALL in network byte order
REQUESTS, DEADLINE, RENEWALS = 1 << 16, 2 << 16, 3 << 16
_HANDLE = 1
"""Named, so that the kernel replaces the deadline's filter by a new one without a gap."""
_DIRECT_ACTION = ("TCA_BPF_FLAGS", 1)

_INSTRUCTION = struct.Struct("=HBBI")
_NETWORK = 0xFFF00000  # SKF_NET_OFF: offsets from the beginning of the IP header
_PROTOCOL = 0xFFFFF000  # SKF_AD_OFF + SKF_AD_PROTOCOL: the packet's EtherType
_LD_B, _LD_H, _LDX_IHL, _LD_B_X = 0x30, 0x28, 0xB1, 0x50
_AND, _SHIFT, _ADD_X, _TO_X, _GOTO, _IF_EQUAL, _IF_ABOVE_X, _RETURN = 0x54, 0x74, 0x0C, 0x07, 0x05, 0x15, 0x2D, 0x06
_PASS, _DROP = 0xFFFFFFFF, 2  # TC_ACT_UNSPEC, TC_ACT_SHOT

_PROGRAM = (
    (_LD_H, 0, 0, _PROTOCOL),
    (_IF_EQUAL, 0, 10, 0x0800),
    # IPv4: X = length of both headers, A = length of the packet
    (_LD_B, 0, 0, _NETWORK + 9),
    (_IF_EQUAL, 0, 17, 6),
    (_LDX_IHL, 0, 0, _NETWORK),
    (_LD_B_X, 0, 0, _NETWORK + 12),
    (_AND, 0, 0, 0xF0),
    (_SHIFT, 0, 0, 2),
    (_ADD_X, 0, 0, 0),
    (_TO_X, 0, 0, 0),
    (_LD_H, 0, 0, _NETWORK + 2),
    (_GOTO, 0, 0, 8),
    # IPv6: X = length of the TCP header, A = length of the payload
    (_IF_EQUAL, 0, 8, 0x86DD),
    (_LD_B, 0, 0, _NETWORK + 6),
    (_IF_EQUAL, 0, 6, 6),
    (_LD_B, 0, 0, _NETWORK + 40 + 12),
    (_AND, 0, 0, 0xF0),
    (_SHIFT, 0, 0, 2),
    (_TO_X, 0, 0, 0),
    (_LD_H, 0, 0, _NETWORK + 4),
    (_IF_ABOVE_X, 1, 0, 0),
    (_RETURN, 0, 0, _PASS),
    (_RETURN, 0, 0, _DROP),
)
PROGRAM = b"".join(_INSTRUCTION.pack(*instruction) for instruction in _PROGRAM)
"""Drops TCP segments with data. It is classic BPF, which needs neither a compiler nor bpf(2)."""

_LD_W_X, _LD_H_X, _LD_LENGTH, _LDX, _SUB_X = 0x40, 0x48, 0x80, 0x01, 0x1C
_IP_AT = 14
"""The payload lies in pages, which only offsets from the Ethernet header can reach."""
_ELSE_PASS = -1
_RENEWAL_WORDS = {0: 0x80000000 | RENEWAL_REPLY_BYTES - 4, 8: 1, 20: 0, 28: 0, 32: 0, 36: 1, 40: 53}
"""By offset: the record marker, REPLY, an empty verifier, NFS4_OK, an empty tag, one operation, and SEQUENCE."""
_RENEWAL_PROGRAM = (
    (_LD_H, 0, 0, _PROTOCOL),
    (_IF_EQUAL, 0, 3, 0x0800),
    # A = the protocol, X = the length of the IP header
    (_LD_B, 0, 0, _IP_AT + 9),
    (_LDX_IHL, 0, 0, _IP_AT),
    (_GOTO, 0, 0, 3),
    (_IF_EQUAL, 0, _ELSE_PASS, 0x86DD),
    (_LD_B, 0, 0, _IP_AT + 6),
    (_LDX, 0, 0, 40),
    (_IF_EQUAL, 0, _ELSE_PASS, 6),
    (_LD_H_X, 0, 0, _IP_AT),
    (_IF_EQUAL, 0, _ELSE_PASS, NFS_PORT),
    # X = the length of both headers
    (_LD_B_X, 0, 0, _IP_AT + 12),
    (_AND, 0, 0, 0xF0),
    (_SHIFT, 0, 0, 2),
    (_ADD_X, 0, 0, 0),
    (_TO_X, 0, 0, 0),
    (_LD_LENGTH, 0, 0, 0),
    (_SUB_X, 0, 0, 0),
    (_IF_EQUAL, 0, _ELSE_PASS, _IP_AT + RENEWAL_REPLY_BYTES),
    *(
        instruction
        for at, word in _RENEWAL_WORDS.items()
        for instruction in ((_LD_W_X, 0, 0, _IP_AT + at), (_IF_EQUAL, 0, _ELSE_PASS, word))
    ),
    (_RETURN, 0, 0, _DROP),
    (_RETURN, 0, 0, _PASS),
)
RENEWAL_PROGRAM = b"".join(
    _INSTRUCTION.pack(code, true, len(_RENEWAL_PROGRAM) - at - 2 if false == _ELSE_PASS else false, value)
    for at, (code, true, false, value) in enumerate(_RENEWAL_PROGRAM)
)
"""Drops a TCP segment that contains nothing but the reply to a lease renewal."""


class _Filter(nlmsg):  # type: ignore[misc]
    """A `tcmsg` for one kind of filter: pyroute2's own does not take a program in classic BPF. (It cannot be a
    subclass: pyroute2 caches the first `nla_map` for all subclasses.)"""

    fields = tcmsg.fields
    nla_map = (("TCA_UNSPEC", "none"), ("TCA_KIND", "asciiz"), ("TCA_OPTIONS", "program"))

    class program(nla):  # type: ignore[misc]
        nla_map = (
            ("TCA_BPF_UNSPEC", "none"),
            ("TCA_BPF_ACT", "none"),
            ("TCA_BPF_POLICE", "none"),
            ("TCA_BPF_CLASSID", "uint32"),
            ("TCA_BPF_OPS_LEN", "uint16"),
            ("TCA_BPF_OPS", "cdata"),
            ("TCA_BPF_FD", "uint32"),
            ("TCA_BPF_NAME", "asciiz"),
            ("TCA_BPF_FLAGS", "uint32"),
        )


def hook(link: int | None) -> tcmsg:
    """The place for filters, for RTM_NEWQDISC."""
    return build(tcmsg, ("TCA_KIND", "clsact"), index=link, parent=rtnl.TC_H_CLSACT, handle=_CLSACT_HANDLE)


def refusal(link: int | None) -> nlmsg:
    """For RTM_NEWTFILTER: from then on the kernel drops data from clients, and lets replies and acknowledgements
    pass."""
    return _classic(link, INGRESS, REQUESTS, "no-requests", PROGRAM)


def withholding(link: int) -> nlmsg:
    """For RTM_NEWTFILTER. It runs after the deadline's filter, so that no result of it can let a late packet pass."""
    return _classic(link, EGRESS, RENEWALS, "no-renewals", RENEWAL_PROGRAM)


def _classic(link: int | None, direction: int, priority: int, name: str, program: bytes) -> nlmsg:
    code = ("TCA_BPF_OPS_LEN", len(program) // _INSTRUCTION.size), ("TCA_BPF_OPS", program)
    return _filter(link, direction, priority, *code, ("TCA_BPF_NAME", name), _DIRECT_ACTION)


def _filter(link: int | None, direction: int, priority: int, *options: tuple[str, object], handle: int = 0) -> nlmsg:
    attributes = ("TCA_KIND", "bpf"), ("TCA_OPTIONS", {"attrs": list(options)})
    return build(_Filter, *attributes, index=link, parent=direction, info=priority | _ALL_PROTOCOLS, handle=handle)


def admission(link: int | None) -> tcmsg:
    """For RTM_DELTFILTER: undoes every `refusal`. ENOENT: there was none."""
    return every_one(link, INGRESS, REQUESTS)


def release(link: int) -> tcmsg:
    """For RTM_DELTFILTER: undoes `withholding`. ENOENT: there was none."""
    return every_one(link, EGRESS, RENEWALS)


def every_one(link: int | None, direction: int, priority: int) -> tcmsg:
    """For RTM_DELTFILTER."""
    return build(tcmsg, index=link, parent=direction, info=priority | _ALL_PROTOCOLS)


def deadline_filters(link: int) -> bytes:
    """Each message ends with the descriptor of the program: whoever sends it puts that there."""
    options = ("TCA_BPF_NAME", "hactl-lease"), _DIRECT_ACTION, ("TCA_BPF_FD", 0)
    filters = (_filter(link, direction, DEADLINE, *options, handle=_HANDLE) for direction in (INGRESS, EGRESS))
    return b"".join(encode(each, rtnl.RTM_NEWTFILTER, NLM_F_ACK | NLM_F_CREATE | NLM_F_REPLACE) for each in filters)


def remove_deadline(netlink: NetlinkSocket, link: int) -> None:
    """Only when the address is gone. A hactld of a release that knows no such filter may serve the volume next."""
    for direction in (INGRESS, EGRESS):
        with contextlib.suppress(OSError):  # there is none, or no hook for it
            netlink.change(every_one(link, direction, DEADLINE), rtnl.RTM_DELTFILTER)
