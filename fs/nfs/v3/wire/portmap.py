"""The port mapper of a volume, versions 2 to 4 (RFC 1833), and the question to that of a client (pure).

All ports are fixed, so the table is constant and nothing is lost when the process restarts. The kernel does not start
NFSv3 unless its registrations succeed, so they are acknowledged and otherwise ignored. Indirect calls are not offered.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Callable, Collection, Iterator
from typing import NamedTuple

from fs.kernel.host_settings import NLM_PORT as NLM_PORT
from fs.nfs.v3.wire import rpc
from fs.nfs.v3.wire.rpc import MalformedXdr, RpcCall, RpcCaller, RpcProgram, XdrReader
from fs.peers import NFS_PORT

PORTMAP, NFS, MOUNT, NLM, NSM, NFS_ACL = 100000, 100003, 100005, 100021, 100024, 100227
PORTMAP_PORT, NSM_PORT, MOUNT_PORT = 111, 662, 20048
_PROTOCOLS = {"tcp": 6, "udp": 17}
_SET, _UNSET, _GET, _DUMP, _GET_VERSION, _GET_LIST = 1, 2, 3, 4, 9, 11
_CONNECTIONLESS, _ORDERLY_RELEASE = 1, 3


class PortMapping(NamedTuple):
    program: int
    version: int
    protocol: str
    port: int


def mappings(nfs_versions: Collection[str]) -> Iterator[PortMapping]:
    """NFS itself is not offered over UDP, because a planned move can drain only TCP."""
    for program, versions, port in (
        (PORTMAP, (4, 3, 2), PORTMAP_PORT),
        (MOUNT, (1, 3), MOUNT_PORT),
        (NLM, (1, 3, 4), NLM_PORT),
        (NSM, (1,), NSM_PORT),
    ):
        yield from (PortMapping(program, version, protocol, port) for protocol in _PROTOCOLS for version in versions)
    yield from (PortMapping(NFS, major, "tcp", NFS_PORT) for major in sorted({int(each[0]) for each in nfs_versions}))
    yield PortMapping(NFS_ACL, 3, "tcp", NFS_PORT)


def is_local(caller: RpcCaller) -> bool:
    """Whether the call came from the volume's kernel, or from root in its namespace."""
    return ipaddress.ip_address(caller.host).is_loopback and caller.port < 1024


class PortMapper:
    def __init__(self, nfs_versions: Collection[str], lockd_stopped: Callable[[], None]) -> None:
        self._table = tuple(mappings(nfs_versions))
        self._lockd_stopped = lockd_stopped
        changes = {_SET: self._set, _UNSET: self._unset}
        by_address = {**changes, _GET: self._address, _DUMP: self._addresses}
        self.program = RpcProgram(
            PORTMAP,
            {
                2: {**changes, _GET: self._port, _DUMP: self._ports},
                3: by_address,
                4: {**by_address, _GET_VERSION: self._address, _GET_LIST: self._address_list},
            },
        )

    def _find(self, program: int, protocol: str) -> int:
        """The version is ignored, as by rpcbind: the service itself tells a client which versions it has."""
        return next((each.port for each in self._table if (each.program, each.protocol) == (program, protocol)), 0)

    async def _set(self, arguments: XdrReader, caller: RpcCaller) -> bytes:
        return rpc.numbers(is_local(caller))

    async def _unset(self, arguments: XdrReader, caller: RpcCaller) -> bytes:
        if arguments.number() == NLM and is_local(caller):
            self._lockd_stopped()
        return rpc.numbers(is_local(caller))

    async def _port(self, arguments: XdrReader, caller: RpcCaller) -> bytes:
        program, _, wanted = (arguments.number() for _ in range(3))
        protocol = next((name for name, number in _PROTOCOLS.items() if number == wanted), "")
        return rpc.numbers(self._find(program, protocol))

    async def _ports(self, arguments: XdrReader, caller: RpcCaller) -> bytes:
        return rpc.linked_list(
            rpc.numbers(each.program, each.version, _PROTOCOLS[each.protocol], each.port) for each in self._table
        )

    async def _address(self, arguments: XdrReader, caller: RpcCaller) -> bytes:
        program, _, netid = arguments.number(), arguments.number(), arguments.text()
        port = self._find(program, netid.removesuffix("6") or caller.protocol)
        return rpc.text(_universal(caller.own, port) if port else "")

    async def _address_list(self, arguments: XdrReader, caller: RpcCaller) -> bytes:
        """Lists the transports of exactly this version in the caller's address family, as rpcbind does."""
        wanted, suffix = (arguments.number(), arguments.number()), "6" if ":" in caller.own else ""
        return rpc.linked_list(
            rpc.text(_universal(caller.own, each.port))
            + rpc.text(each.protocol + suffix)
            + rpc.numbers(_ORDERLY_RELEASE if each.protocol == "tcp" else _CONNECTIONLESS)
            + rpc.text(f"inet{suffix}")
            + rpc.text(each.protocol)
            for each in self._table
            if (each.program, each.version) == wanted
        )

    async def _addresses(self, arguments: XdrReader, caller: RpcCaller) -> bytes:
        suffix = "6" if ":" in caller.own else ""
        return rpc.linked_list(
            rpc.numbers(each.program, each.version)
            + b"".join(map(rpc.text, (each.protocol + suffix, _universal(caller.own, each.port), "superuser")))
            for each in self._table
        )


def _universal(address: str, port: int) -> str:
    return f"{address}.{port >> 8}.{port & 0xFF}"


def statd_question(host: str) -> RpcCall:
    """Asks for the UDP port of a client's status monitor. Version 2 knows only IPv4."""
    if ":" in host:
        return RpcCall(PORTMAP, 3, _GET, rpc.numbers(NSM, 1) + b"".join(map(rpc.text, ("udp6", "", ""))))
    return RpcCall(PORTMAP, 2, _GET, rpc.numbers(NSM, 1, _PROTOCOLS["udp"], 0))


def statd_port(host: str, result: XdrReader) -> int | None:
    """Decodes the result of `statd_question`. None: the client has no status monitor, or its answer is malformed."""
    try:
        if ":" in host:
            found = re.search(r"\.([0-9]{1,3})\.([0-9]{1,3})$", result.text())
            port = int(found[1]) << 8 | int(found[2]) if found else 0
        else:
            port = result.number()
    except MalformedXdr:
        return None
    return port if 0 < port <= 0xFFFF else None
