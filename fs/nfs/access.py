"""Which hosts may mount a volume, and with which rights (pure).

A label has `NETWORK[,OPTION...]` for each, in exports(5)'s words. Without an option it means what it meant before there
were any: root of such a host has root's rights. So the label of a new volume says `root_squash`, unless somebody chose
otherwise.
"""

from __future__ import annotations

import ipaddress
from dataclasses import dataclass

Network = ipaddress.IPv4Network | ipaddress.IPv6Network
ROOT_SQUASH, READ_ONLY = "root_squash", "ro"
FLAGS = {READ_ONLY: 0x0001, ROOT_SQUASH: 0x0004}
"""NFSEXP_... of Linux."""
FLAVORS = {"sec=krb5p": 390005, "sec=krb5i": 390004, "sec=krb5": 390003, "sec=sys": 1}
"""How clients may prove who their users are, by the numbers of RFC 2623, the best one first. Without any: sec=sys."""
TLS = "xprtsec=tls"
"""Connections must be encrypted."""
MANAGE_GIDS = "manage_gids"
"""The nodes know which groups users are in. It counts for all clients, since the kernel asks without naming one."""
ASYNC_HOLES = "async_holes"
"""A crash may undo the edges of a hole that was just punched (`fs/durability/policy.py`). It takes effect only if every
network that may write has it."""
NO_DORMANCY = "no_dormancy"
"""Idle clients stay on the record (`tracking/dormancy.py`). It counts for all clients of the volume."""
_PLAIN = (*FLAVORS, TLS, MANAGE_GIDS, ASYNC_HOLES, NO_DORMANCY)
"""Options that a label has just as the administrator writes them."""


@dataclass(frozen=True, slots=True)
class Access:
    network: Network
    options: tuple[str, ...] = ()

    @classmethod
    def parse(cls, text: str) -> Access:
        """From a label. ValueError if it is none."""
        network, *options = text.split(",")
        unknown = set(options) - {*FLAGS, *_PLAIN}
        if unknown:
            raise ValueError(f"unknown option {min(unknown)!r}")
        return cls(ipaddress.ip_network(network, strict=False), tuple(options))

    @property
    def flags(self) -> int:
        return sum(FLAGS[option] for option in self.options if option in FLAGS)

    @property
    def flavors(self) -> tuple[int, ...]:
        return tuple(FLAVORS[option] for option in self.options if option in FLAVORS)

    @property
    def kerberos(self) -> bool:
        return any(flavor != FLAVORS["sec=sys"] for flavor in self.flavors)


def chosen(text: str) -> str:
    """What an administrator writes, `NETWORK[,OPTION...]`, as a label has it. ValueError if it is wrong."""
    network, *options = text.split(",")
    known = (READ_ONLY, f"no_{ROOT_SQUASH}", *_PLAIN)
    unknown = set(options) - set(known)
    if unknown:
        raise ValueError(f"{text!r}: unknown option {min(unknown)!r}; valid options are {', '.join(known)}")
    kept = [option for option in (READ_ONLY, *_PLAIN) if option in options]
    squash = [] if f"no_{ROOT_SQUASH}" in options else [ROOT_SQUASH]
    return ",".join([str(ipaddress.ip_network(network)), *kept, *squash])
