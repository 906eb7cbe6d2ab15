"""Lets the relay connect to nfsd from a client's address, so that nfsd applies that client's export rule."""

from __future__ import annotations

import contextlib
import socket

from pyroute2.netlink import NLM_F_CREATE, NLM_F_EXCL, rtnl
from pyroute2.netlink.rtnl.fibmsg import FR_ACT_TO_TBL, fibmsg
from pyroute2.netlink.rtnl.rtmsg import rtmsg

from fs.kernel._netlink import NetlinkSocket, build

_TABLE, _LOCAL, _HOST_SCOPE, _LOOPBACK = 101, 2, 254, 1


def keep_replies_local(family: socket.AddressFamily) -> None:
    """Delivers all that is sent from the loopback address of the thread's namespace locally. It may be repeated."""
    source, length = ("127.0.0.1", 32) if family == socket.AF_INET else ("::1", 128)
    route = build(rtmsg, ("RTA_OIF", _LOOPBACK), family=family, table=_TABLE, type=_LOCAL, scope=_HOST_SCOPE)
    # The rule follows that of the local table, and precedes those of `address/links/_routes.py`.
    selection = ("FRA_PRIORITY", 0), ("FRA_TABLE", _TABLE), ("FRA_SRC", source)
    rule = build(fibmsg, *selection, family=family, action=FR_ACT_TO_TBL, src_len=length)
    with contextlib.closing(NetlinkSocket()) as netlink:
        for message, kind in ((route, rtnl.RTM_NEWROUTE), (rule, rtnl.RTM_NEWRULE)):
            with contextlib.suppress(FileExistsError):
                netlink.change(message, kind, NLM_F_CREATE | NLM_F_EXCL)
