"""Client rules: which hosts may use an export, and with which rights (pure).

A rule has three spellings, which differ in their defaults:

- A label's `clients` have `CLIENT[,OPTION...]`. Without options, the client may write and root keeps its rights.
- `--clients` has the same syntax. The client may write, but root is squashed.
- exports(5) has `CLIENT(OPTION,...)`. The client may only read, and root is squashed.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import NamedTuple

Network = ipaddress.IPv4Network | ipaddress.IPv6Network
ROOT_SQUASH, ALL_SQUASH, READ_ONLY, INSECURE = "root_squash", "all_squash", "ro", "insecure"
FLAGS = {
    READ_ONLY: 0x0001,
    INSECURE: 0x0002,
    ROOT_SQUASH: 0x0004,
    ALL_SQUASH: 0x0008,
    "nordirplus": 0x0040,
    "insecure_locks": 0x0800,
}
"""NFSEXP_... of Linux."""
FLAVORS = {"sec=krb5p": 390005, "sec=krb5i": 390004, "sec=krb5": 390003, "sec=sys": 1}
"""How clients may prove who their users are, by the numbers of RFC 2623, the best one first. Without any: sec=sys."""
TRANSPORTS = {
    "xprtsec=none": (1,),
    "xprtsec=tls": (2, 4),
    "xprtsec=mtls": (4,),
    "xprtsec=none:tls": (1, 2, 4),
    "xprtsec=none:mtls": (1, 4),
}
"""NFSEXP_XPRTSEC_... of Linux. `tls` also admits a client that presents a certificate."""
MANAGE_GIDS = "manage_gids"
"""The nodes know which groups users are in. It counts for all clients, since the kernel asks without naming one."""
ASYNC_HOLES = "async_holes"
"""A crash may undo the edges of a hole that was just punched (`fs/mount/durability/policy.py`). It takes effect
only if every network that may write has it."""
NO_DORMANCY = "no_dormancy"
"""Idle clients stay on the record (`tracking/dormancy.py`). It counts for all clients of the volume."""
NOBODY = 65534
_INVALID_ID = 2**32 - 1

_SWITCHES = (MANAGE_GIDS, ASYNC_HOLES, NO_DORMANCY, INSECURE, "insecure_locks", "nordirplus", ALL_SQUASH, ROOT_SQUASH)
"""In the order of a label."""
_OPPOSITES = {
    "rw": READ_ONLY,
    "secure": INSECURE,
    "no_root_squash": ROOT_SQUASH,
    "no_all_squash": ALL_SQUASH,
    "secure_locks": "insecure_locks",
    "auth_nlm": "insecure_locks",
}
_BY_FLAVOR = frozenset((READ_ONLY, INSECURE, ROOT_SQUASH, ALL_SQUASH))
"""In exports(5), these apply only to the flavors of the `sec=` before them."""
_WITHOUT_EFFECT = re.compile(
    r"sync|no_subtree_check|(no_)?wdelay|hide|nocrossmnt|acl|no_pnfs|reexport=none|(mp|mountpoint)(=.*)?"
)
IGNORED = {
    "async": "changes are on the disk before the reply, because a failover would lose them otherwise",
    **dict.fromkeys(("crossmnt", "nohide"), "a volume is one file system, and other ones below it are not exported"),
    **dict.fromkeys(("no_acl", "squash_uids", "squash_gids"), "Linux does not implement it"),
    "replicas": "clients are told of no other server",
    "pnfs": "all data passes through the primary",
}
"""Options of exports(5) that hactl does not honour, but without which no client gains access or loses data."""
_REFUSED = {
    **{name: f"{reason}; remove the option" for name, reason in IGNORED.items()},
    "subtree_check": "it makes the file handles of renamed files stale; use no_subtree_check",
    **dict.fromkeys(("refer", "reexport", "security_label"), "remove the option"),
}
_IDS = ("anonuid", "anongid")
_ID = re.compile(r"(anon[ug]id)=([-+]?[0-9]{1,10})")
_NAME = re.compile(r"[a-z0-9_*?\[][a-z0-9_.*?\[\]!-]{0,252}")
_NETGROUP = re.compile(r"@[A-Za-z0-9_][A-Za-z0-9_.+-]{0,252}")


class ClientKind(IntEnum):
    """If several rules match a client, exportfs uses the first one of the lowest kind."""

    HOST = 0
    NETWORK = 1
    WILDCARD = 2
    NETGROUP = 3
    ANYONE = 4


class Credential(NamedTuple):
    uid: int
    gid: int
    groups: tuple[int, ...] = ()


@dataclass(frozen=True, slots=True)
class Access:
    client: str
    options: tuple[str, ...]
    """As a label's `clients` have them."""
    kind: ClientKind
    network: Network | None
    """None unless `client` is an address or a network."""

    @classmethod
    def of(cls, client: str, options: Iterable[str]) -> Access:
        """Raises ValueError if `client` is none of the forms of exports(5)."""
        if client == "*" or _NETGROUP.fullmatch(client):
            return cls(client, tuple(options), ClientKind.ANYONE if client == "*" else ClientKind.NETGROUP, None)
        if client.startswith("gss/"):
            raise ValueError(f"the client {client!r} is not supported; use the option sec=")
        if re.fullmatch(r"[.*?]*[0-9][0-9.*?]*", client) and set(client) & set("*?"):
            raise ValueError(f"{client!r}: wildcards match only names; write a network such as 192.0.2.0/24")
        if re.search(r"[/:]|^[0-9.]*$", client) and re.fullmatch(r"[\w.:/%-]*", client, re.ASCII):
            network = ipaddress.ip_network(client, strict=False)
            if "/" in client:
                return cls(str(network), tuple(options), ClientKind.NETWORK, network)
            return cls(str(network.network_address), tuple(options), ClientKind.HOST, network)
        if not (client.isascii() and _NAME.fullmatch(name := client.lower())) or ".." in name:
            raise ValueError(f"{client[:255]!r} is not an address, a network, a host name, a wildcard or a @netgroup")
        return cls(name, tuple(options), ClientKind.WILDCARD if set(name) & set("*?[") else ClientKind.HOST, None)

    @classmethod
    def parse(cls, text: str) -> Access:
        """From a label's `clients`. ValueError if it is none."""
        client, *options = text.split(",")
        known = {READ_ONLY, *_SWITCHES, *FLAVORS, *TRANSPORTS}
        if unknown := [option for option in options if option not in known and not _ID.fullmatch(option)]:
            raise ValueError(f"unknown option {unknown[0]!r}")
        return cls.of(client, options)

    @property
    def stored(self) -> str:
        """The reverse of `parse`."""
        return ",".join((self.client, *self.options))

    @property
    def spelled_out(self) -> tuple[str, ...]:
        """The options in words that mean the same to `--clients` and to exports(5)."""
        flavors = [option.removeprefix("sec=") for option in self.options if option in FLAVORS]
        return (
            READ_ONLY if READ_ONLY in self.options else "rw",
            ROOT_SQUASH if ROOT_SQUASH in self.options else f"no_{ROOT_SQUASH}",
            *(option for option in self.options if option not in (READ_ONLY, ROOT_SQUASH, *FLAVORS)),
            *([f"sec={':'.join(flavors)}"] if flavors else []),
        )

    @property
    def flags(self) -> int:
        return sum(FLAGS[option] for option in self.options if option in FLAGS)

    @property
    def flavors(self) -> tuple[int, ...]:
        return tuple(FLAVORS[option] for option in self.options if option in FLAVORS)

    @property
    def kerberos(self) -> bool:
        return any(flavor != FLAVORS["sec=sys"] for flavor in self.flavors)

    @property
    def transports(self) -> tuple[int, ...]:
        return next((TRANSPORTS[option] for option in self.options if option in TRANSPORTS), ())

    @property
    def tls(self) -> bool:
        return bool(set(self.transports) - set(TRANSPORTS["xprtsec=none"]))

    @property
    def insecure(self) -> bool:
        return INSECURE in self.options

    @property
    def keeps_root(self) -> bool:
        """Whether root on a client can act as root. With Kerberos, it is an unknown user."""
        is_squashed = {ROOT_SQUASH, ALL_SQUASH} & set(self.options) and self.anonymous[0] != 0
        return not is_squashed and FLAVORS["sec=sys"] in (self.flavors or FLAVORS.values())

    @property
    def allows_dormancy(self) -> bool:
        """`insecure` is the sign of NAT, behind which dormancy cannot follow a client that changes its address."""
        return not {NO_DORMANCY, INSECURE} & set(self.options)

    @property
    def anonymous(self) -> tuple[int, int]:
        """The user and the group to which squashed requests are mapped."""
        given = {found[1]: int(found[2]) for found in map(_ID.fullmatch, self.options) if found}
        return given.get("anonuid", NOBODY), given.get("anongid", NOBODY)

    @property
    def rights(self) -> tuple[object, ...]:
        """The options that nfsd enforces, in a form that can be compared."""
        return self.flags, self.anonymous, set(self.flavors) or {FLAVORS["sec=sys"]}, self.transports

    def may_overlap(self, other: Access) -> bool:
        """A name may stand for any address."""
        return self.network is None or other.network is None or self.network.overlaps(other.network)

    def contains(self, other: Access) -> bool:
        """Whether this rule certainly matches every host that the other one matches."""
        if self.network is None or other.network is None:
            return self.kind is ClientKind.ANYONE or self.client == other.client
        return self.may_overlap(other) and self.network.prefixlen <= other.network.prefixlen

    def squashed(self, claimed: Credential | None) -> Credential:
        """Returns the identity with which nfsd would serve the caller (`nfsd_setuser` in fs/nfsd/auth.c)."""
        uid, gid = self.anonymous
        if claimed is None or ALL_SQUASH in self.options:
            return Credential(uid, gid)
        replaced = (_INVALID_ID, 0) if ROOT_SQUASH in self.options else (_INVALID_ID,)
        first, *others = (gid if group in replaced else group for group in (claimed.gid, *claimed.groups))
        return Credential(uid if claimed.uid in replaced else claimed.uid, first, tuple(others))


def left_out(rules: Iterable[Access], others: Sequence[Access]) -> Iterator[Access]:
    """Yields the rules that may match a host which none of the others matches."""
    for rule in rules:
        if any(other.contains(rule) for other in others):
            continue
        parts = [other.network for other in others if other.network and rule.network and rule.contains(other)]
        widest = {part for part in parts if not any(part.overlaps(p) and p.prefixlen < part.prefixlen for p in parts)}
        if rule.network is None or sum(part.num_addresses for part in widest) < rule.network.num_addresses:
            yield rule


def new_owner(rules: Sequence[Access]) -> tuple[int, int]:
    """Who gets a new directory. If root is squashed for all clients, none of them could write to one of root."""
    squashed = rules and all({ROOT_SQUASH, ALL_SQUASH} & set(rule.options) for rule in rules)
    return min(rules, key=lambda rule: READ_ONLY in rule.options).anonymous if squashed else (0, 0)


def options_of(words: Iterable[str]) -> tuple[str, ...]:
    """Converts options of exports(5) to those of a label. ValueError names one that is wrong or cannot be honoured."""
    chosen = {READ_ONLY, ROOT_SQUASH}
    by_flavor: dict[str, set[str]] = {}
    current: list[str] = []
    values: dict[str, str] = {}
    for word in words:
        word = "insecure_locks" if word == "no_auth_nlm" else word
        name, _, value = word.partition("=")
        if word in (READ_ONLY, *_SWITCHES, *_OPPOSITES):
            for each in (chosen, *(by_flavor[flavor] for flavor in current)):
                if word in _OPPOSITES:
                    each.discard(_OPPOSITES[word])
                else:
                    each.add(word)
        elif name == "sec":
            flavors = dict.fromkeys(value.split(":"))
            current = ["sec=sys" if flavor == "unix" else f"sec={flavor}" for flavor in flavors]
            if not set(current) <= FLAVORS.keys():
                raise ValueError(f"the option {word!r} is not supported; the flavors are sys, krb5, krb5i and krb5p")
            by_flavor |= {flavor: set(chosen) for flavor in current if flavor not in by_flavor}
        elif name == "xprtsec":
            values[name] = _transport(word)
        elif name in _IDS:
            values[name] = _anonymous_id(word)
        elif _WITHOUT_EFFECT.fullmatch(word):
            continue
        elif name in _REFUSED:
            raise ValueError(f"the option {name!r} is not supported: {_REFUSED[name]}")
        else:
            known = "ro, rw, no_root_squash, all_squash, anonuid=, anongid=, insecure, sec= and xprtsec="
            raise ValueError(f"unknown option {word!r}; the usual ones are {known}")
    if any((each ^ chosen) & _BY_FLAVOR for each in by_flavor.values()):
        raise ValueError("different rights for the flavors of 'sec=' are not supported; put the other options first")
    valued = filter(None, map(values.get, ("xprtsec", *_IDS)))
    return (*chosen & {READ_ONLY}, *by_flavor, *valued, *(option for option in _SWITCHES if option in chosen))


def _transport(word: str) -> str:
    modes = set(word.partition("=")[2].split(":"))
    option = f"xprtsec={':'.join(sorted(modes - {'mtls'} if 'tls' in modes else modes, key=lambda m: m != 'none'))}"
    if option not in TRANSPORTS:
        raise ValueError(f"the option {word!r} is not supported; the modes are none, tls and mtls")
    return option


def _anonymous_id(word: str) -> str:
    """Returns "" for the default. Old files have -2, which is the same as 4294967294."""
    found = _ID.fullmatch(word)
    if not found or not (0 <= int(found[2]) < _INVALID_ID or int(found[2]) == -2):
        raise ValueError(f"the option {word!r} needs a number from 0 to {2**32 - 2}")
    return "" if int(found[2]) == NOBODY else f"{found[1]}={int(found[2]) % 2**32}"


def chosen(text: str) -> str:
    """Converts a value of `--clients` to an entry of a label's `clients`. ValueError if it is wrong.

    The order of the options means nothing here, and the best flavor is offered first."""
    client, *words = text.split(",")
    try:
        if both := [word for word in words if _OPPOSITES.get(word) in words]:
            raise ValueError(f"the options {both[0]!r} and {_OPPOSITES[both[0]]!r} contradict each other")
        if "fsid" in (word.partition("=")[0] for word in words):
            raise ValueError("the option 'fsid' belongs to an export; see `hactl export set --help`")
        given = options_of(["rw", *sorted(words, key=lambda word: word.startswith("sec="))])
        best_first = [flavor for flavor in FLAVORS if flavor in given]
        access = Access.of(client, (best_first.pop(0) if option in FLAVORS else option for option in given))
        if access.kind is ClientKind.HOST and access.network is None and "." not in client:
            raise ValueError("a host name must be fully qualified here")
    except ValueError as error:
        raise ValueError(f"{text!r}: {error}") from error
    return ",".join((str(ipaddress.ip_network(client)) if access.network else access.client, *access.options))


def as_chosen(stored: str) -> str:
    """The reverse of `chosen`."""
    access = Access.parse(stored)
    return ",".join((access.client, *(word for word in access.spelled_out if word != "rw")))
