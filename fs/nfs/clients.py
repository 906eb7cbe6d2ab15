"""The clients of a volume: what the kernel, the recorder and the previous server know of them (pure).

`clients/` does not show RECLAIM_COMPLETE, but the kernel then has the client recorded (nfsd4_reclaim_complete,
fs/nfsd/nfs4state.c).
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, replace
from enum import StrEnum

from fs.model import GraceStatus
from fs.nfs.tracking.entries import ClientInfo, parse_info
from fs.nfs.tracking.keeper import IdleClients
from fs.nfs.tracking.recorded import NOBODY, Recorded
from fs.peers import NfsClient
from fs.shared.text import printable

IDLE_S = 2
"""A client that sent nothing for longer counts as idle. One that only renews its lease does so every 2/3 of that."""
_NAMED_AFTER_S = 3.0
"""A client that holds a lock through shorter pauses is not reported as idle."""
_LINUX = re.compile(r"Linux NFSv4\.\d (?P<host>[^/]+)(/.*)?")
_DELEGATION = re.compile(r': \{ type: deleg,[^"\n]*superblock: "\w+:\w+:([0-9]{1,19})"')


class ClientState(StrEnum):
    ACTIVE = "active"
    IDLE = "idle"
    RECLAIMING = "reclaiming"
    """It is back after a takeover, and not done with what it had."""
    AWAITED = "awaited"
    """It may reclaim after a takeover, and is not back."""
    EXPIRED = "expired"
    """Its lease has ended. The kernel keeps its locks until somebody else wants them, for a day at most."""


@dataclass(frozen=True, kw_only=True)
class Client(ClientInfo):
    """One entry of `clients/`, with what the client holds."""

    opens: int
    locks: int
    delegated: frozenset[int] = frozenset()
    """The inode numbers of the files for which it seems to have a delegation."""

    @property
    def confirmed(self) -> bool:
        return self.status == "confirmed"

    @property
    def renews_plainly(self) -> bool:
        """Whether it renews its NFS lease with a lone SEQUENCE, as Linux does with NFSv4.1 and later."""
        return self.linux and not self.sessionless

    @property
    def title(self) -> str:
        return f"{short_name(self.name)} ({self.address})"


def parse_client(entry: str, info: str, states: str) -> Client:
    """From `clients/ENTRY/info` and `clients/ENTRY/states`. Raises ValueError if `info` has no name."""
    return Client(
        **vars(parse_info(entry, info)),
        opens=len(re.findall(r"^- \S+: \{ type: open[,\s]", states, re.MULTILINE)),
        locks=len(re.findall(r"^- \S+: \{ type: lock[,\s]", states, re.MULTILINE)),
        delegated=frozenset(map(int, _DELEGATION.findall(states))),
    )


def status(
    active: bool | None,
    recorded: Recorded | None,
    clients: Collection[Client],
    before: Mapping[bytes, NfsClient],
    evicted: Collection[bytes] = frozenset(),
) -> GraceStatus:
    """`before`: what the previous server knew. One of the `evicted` that comes back was alive, and counts again."""
    back = {client.name for client in clients if client.confirmed}
    known = recorded.may_reclaim.keys() - (set(evicted) - back) if recorded else frozenset[bytes]()
    with_session = {client.name for client in clients if client.confirmed and not client.sessionless}
    unfinished = (known & with_session) - recorded.done.keys() if recorded else ()
    return GraceStatus(
        active=active,
        known=len(known),
        returned=len(known & back),
        reclaimed=len(known & recorded.done.keys()) if recorded else 0,
        connected=len(back),
        states=sum(client.opens + client.locks for client in clients),
        states_before=sum(each.opens + each.locks for name, each in before.items() if name in known),
        awaited=tuple(sorted(_called(name, before) for name in known - back)),
        awaited_ids=frozenset(known - back),
        connected_ids=frozenset(back),
        unfinished=tuple(sorted(_called(name, before) for name in unfinished)),
        sessionless=bool((known & back) - with_session),
        record_unreadable=bool(active) and recorded is None,
        all_done=bool(evicted) and recorded is not None and known <= recorded.done.keys(),
    )


def with_true_silence(idle: IdleClients, clients: Iterable[Client], now_s: float) -> tuple[Client, ...]:
    """nfsd takes the recorder's renewals for those of the clients (`tracking/silence.py`)."""

    def corrected(client: Client) -> Client:
        renewed = idle.renewed.get(client.name)
        silent_s = renewed.silent_s(client.silent_s, now_s) if renewed else None
        return client if silent_s is None else replace(client, silent_s=silent_s)

    return tuple(map(corrected, clients))


def _answers(client: Client, idle: IdleClients) -> bool:
    return client.confirmed and client.name not in idle.renewed


def idle_holders(idle: IdleClients, clients: Iterable[Client], clerks: Collection[str], now_s: float) -> list[Client]:
    """Returns the idle clients that are on the record because of their state. `clerks` are the hosts with a clerk."""
    return [
        client
        for client in clients
        if idle.pinned.get(client.name, now_s) <= now_s - _NAMED_AFTER_S
        and not (_answers(client, idle) and client.address in clerks)
    ]


def delaying(idle: IdleClients, clients: Iterable[Client], clerks: Collection[str], now_s: float) -> tuple[str, ...]:
    """Describes what would prolong the grace period if the primary failed now."""
    found = {
        f"{client.title} is {'idle' if _answers(client, idle) else 'not answering'} and holds "
        + ("a lock" if client.locks else "open files")
        for client in idle_holders(idle, clients, clerks, now_s)
    }
    strays = [f"{each or 'a host'} sends requests of a client that mounted from elsewhere" for each in idle.strays]
    broken = ["a dormant client took a lock from another client's address"] if idle.broken else []
    return (*broken, *strays, *sorted(found))


def describe_clones(cloned: Mapping[bytes, tuple[str, ...]]) -> tuple[str, ...]:
    return tuple(sorted(f"{short_name(name)} ({', '.join(addresses)})" for name, addresses in cloned.items()))


def _called(name: bytes, before: Mapping[bytes, NfsClient]) -> str:
    return f"{short_name(name)} ({before[name].address})" if name in before else short_name(name)


def short_name(name: bytes) -> str:
    """Linux clients have their host name in it, and an identifier after that if they were given one."""
    text = name.decode("utf-8", "backslashreplace")
    linux = _LINUX.fullmatch(text)
    return printable(linux["host"] if linux else text)


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientRow:
    """As `hactl client list` shows it. What is not known is None. `id` is the whole name, a byte a character."""

    id: str
    name: str
    address: str | None = None
    nfs: str | None = None
    opens: int | None = None
    locks: int | None = None
    silent_s: int | None = None
    state: str
    dormant: bool = False
    """The next failover will not wait for it."""
    clones: tuple[str, ...] = ()
    """The addresses of the hosts that use its identity, if there are several."""


def rows(
    in_grace: bool,
    recorded: Recorded | None,
    clients: Iterable[Client],
    before: Mapping[bytes, NfsClient],
    dormant: Collection[bytes] = (),
    cloned: Mapping[bytes, tuple[str, ...]] = {},
) -> list[ClientRow]:
    """By name. Those that are awaited as the previous server knew them."""
    present = [each for each in clients if each.status != "unconfirmed"]
    recorded = recorded or NOBODY
    found = [
        ClientRow(
            id=each.name.decode("latin-1"),
            name=short_name(each.name),
            address=each.address,
            nfs=each.version,
            opens=each.opens,
            locks=each.locks,
            silent_s=each.silent_s,
            state=_state(each, in_grace and each.name in recorded.may_reclaim and each.name not in recorded.done),
            dormant=each.name in dormant,
            clones=cloned.get(each.name, ()),
        )
        for each in present
    ]
    missing = recorded.may_reclaim.keys() - {each.name for each in present} if in_grace else frozenset[bytes]()
    for name in missing:
        last = before[name]._asdict() if name in before else {}
        found.append(ClientRow(id=name.decode("latin-1"), name=short_name(name), state=ClientState.AWAITED, **last))
    return sorted(found, key=lambda row: (row.name, row.address or ""))


def _state(client: Client, reclaims: bool) -> ClientState:
    if not client.confirmed:
        return ClientState.EXPIRED
    if reclaims:
        return ClientState.RECLAIMING
    return ClientState.ACTIVE if (client.silent_s or 0) <= IDLE_S else ClientState.IDLE
