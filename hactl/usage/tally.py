"""What a volume, its exports and its clients did during some time. Pure.

Bytes are exact. So are the requests of a volume, unless the kernel counts them only for the whole host. Those of a
client are estimated from its TCP segments, and those of an export from its clients.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from fs.nfs.load.traffic import TrafficCounters
from fs.rules.table import ancestry
from fs.shared.decode import FromAnyRelease
from hactl.usage.requests import LoadFigures, LoadShare

Flow = tuple[int, int, int]
"""The bytes read, the bytes written, and the requests."""
NOTHING: Flow = 0, 0, 0
NAME_CHARS = 64
_REQUEST_BYTES_MAX = 4 << 20
_WRAP = 1 << 32


@dataclass(frozen=True, slots=True, kw_only=True)
class Tally(FromAnyRelease):
    unix_s: int
    """The middle of the time that it covers, or of the first part of that."""
    seconds: float
    total: Flow = NOTHING
    disk: tuple[int, int, int, int] = (0, 0, 0, 0)
    """The reads and their milliseconds, and the same for the writes."""
    space: tuple[int, int, int] | None = None
    """The bytes of the file system, of its files and of its snapshots at the end."""
    exports: Mapping[str, Flow] = field(default_factory=dict)
    clients: Mapping[str, Flow] = field(default_factory=dict)
    names: Mapping[str, str] = field(default_factory=dict)
    """These two are by address."""


def add_flow(flows: dict[str, Flow], key: str, flow: Flow) -> None:
    read, written, requests = flows.get(key, NOTHING)
    flows[key] = read + flow[0], written + flow[1], requests + flow[2]


def _sum(flows: Iterable[Flow]) -> Flow:
    read, written, requests = map(sum, zip(NOTHING, *flows, strict=True))
    return read, written, requests


def between(old: TrafficCounters, new: TrafficCounters, end_unix_s: float) -> Tally:
    """Both must be of one mount of the volume."""
    moved, segments = _bytes_by_client(old, new), _segments_by_client(old, new)
    counted = None if new.requests is None or old.requests is None else new.requests - old.requests
    counted = None if counted is not None and counted < 0 else counted
    clients, exports = dict[str, Flow](), dict[str, Flow]()
    for address in moved.keys() | segments.keys():
        used = moved.get(address, {})
        read, written, _ = _sum(used.values())
        requests = _estimate(*segments.get(address, NOTHING), read, written)
        requests = requests if counted is None else min(requests, counted)
        if read or written or requests:
            clients[address] = read, written, requests
            for export, flow in _by_export(used, requests):
                add_flow(exports, export, flow)
    read, written, estimated = _sum(clients.values())
    seconds = new.at_s - old.at_s
    return Tally(
        unix_s=int(end_unix_s - seconds / 2),
        seconds=round(seconds, 3),
        total=(read, written, estimated if counted is None else counted),
        disk=(*_disk(old, new, "read"), *_disk(old, new, "write")),
        exports=exports,
        clients=clients,
        names={address: new.names[address][:NAME_CHARS] for address in clients if address in new.names},
    )


def _bytes_by_client(old: TrafficCounters, new: TrafficCounters) -> dict[str, dict[str, Flow]]:
    """Returns every export that each client has entered. A reading can miss an entry while the kernel's table changes,
    so only a recent entry counts from zero."""
    moved: dict[str, dict[str, Flow]] = {}
    for key, entry in new.entries.items():
        read, written, before = entry.read, entry.written, old.entries.get(key)
        if before and before.since_s == entry.since_s and before.read <= read and before.written <= written:
            read, written = read - before.read, written - before.written
        elif entry.since_s < int(old.at_s):
            read = written = 0
        add_flow(moved.setdefault(key[0], {}), entry.export, (read, written, 0))
    return moved


def _segments_by_client(old: TrafficCounters, new: TrafficCounters) -> dict[str, tuple[int, int, int]]:
    """Returns the segments received and sent, and their size."""
    found: dict[str, tuple[int, int, int]] = {}
    for cookie, now in new.connections.items():
        before = old.connections.get(cookie, now._replace(received=0, sent=0))
        received, sent, _ = found.get(now.host, NOTHING)
        received, sent = received + (now.received - before.received) % _WRAP, sent + (now.sent - before.sent) % _WRAP
        found[now.host] = received, sent, now.size_bytes
    return found


def _estimate(received: int, sent: int, size_bytes: int, read: int, written: int) -> int:
    """A request has a short call or a short reply, which is one segment. Only a client that both reads and writes
    fills segments with file data in both directions."""
    short = min(received, sent) - min(read, written) // max(size_bytes, 1)
    return max(short, (read + written) // _REQUEST_BYTES_MAX)


def _by_export(used: Mapping[str, Flow], requests: int) -> Iterator[tuple[str, Flow]]:
    """The requests of a client follow its bytes. Without any, they belong to its only export, if it has entered the
    others merely on the way there."""
    moved, entered = sum(_sum(used.values())), set(filter(None, used))
    if moved:
        for export in entered:
            if part := sum(used[export]):
                yield export, (used[export][0], used[export][1], requests * part // moved)
    elif entered and entered <= set(ancestry(innermost := max(entered, key=len))):
        yield innermost, (0, 0, requests)


def _disk(old: TrafficCounters, new: TrafficCounters, direction: str) -> tuple[int, int]:
    if direction not in old.disk or direction not in new.disk:
        return 0, 0
    done, took_s = (now - before for now, before in zip(new.disk[direction], old.disk[direction], strict=True))
    return (int(done), round(took_s * 1000)) if done > 0 and took_s >= 0 else (0, 0)  # The milliseconds wrap.


def merged(tallies: Sequence[Tally]) -> Tally:
    """Takes at least one, and the oldest first."""
    exports, clients, names = dict[str, Flow](), dict[str, Flow](), dict[str, str]()
    for tally in tallies:
        names |= tally.names
        for flows, more in ((exports, tally.exports), (clients, tally.clients)):
            for key, flow in more.items():
                add_flow(flows, key, flow)
    reads, read_ms, writes, write_ms = map(sum, zip(*(tally.disk for tally in tallies), strict=True))
    return Tally(
        unix_s=tallies[0].unix_s,
        seconds=round(sum(tally.seconds for tally in tallies), 3),
        total=_sum(tally.total for tally in tallies),
        disk=(reads, read_ms, writes, write_ms),
        space=next((tally.space for tally in reversed(tallies) if tally.space), None),
        exports=exports,
        clients=clients,
        names=names,
    )


def busiest(flows: Mapping[str, Flow], limit: int) -> dict[str, Flow]:
    """Ranks by the share of all bytes or of all requests, whichever is larger. A stream thus hides no client that only
    asks for attributes."""
    read, written, requests = _sum(flows.values())

    def rank(key: str) -> tuple[float, str]:
        flow = flows[key]
        return -max((flow[0] + flow[1]) / max(read + written, 1), flow[2] / max(requests, 1)), key

    return {key: flows[key] for key in sorted(flows, key=rank)[:limit]}


def trimmed(tally: Tally, limit: int) -> Tally:
    clients = busiest(tally.clients, limit)
    names = {address: tally.names[address] for address in clients if address in tally.names}
    return replace(tally, exports=busiest(tally.exports, limit), clients=clients, names=names)


def shares(tally: Tally, flows: Mapping[str, Flow]) -> tuple[LoadShare, ...]:
    """`flows` are the exports or the clients of the tally."""
    seconds = max(tally.seconds, 0.001)
    return tuple(
        LoadShare(
            name=tally.names.get(key, key),
            address=key if flows is tally.clients else None,
            read_bytes_per_s=round(read / seconds),
            write_bytes_per_s=round(written / seconds),
            requests_per_s=round(requests / seconds, 2),
        )
        for key, (read, written, requests) in flows.items()
    )


def figures(tally: Tally, unix_s: int) -> LoadFigures:
    def foremost(amounts: Mapping[str, int]) -> str | None:
        address = max(filter(amounts.get, amounts), key=amounts.__getitem__, default=None)
        return f"{tally.names[address]} ({address})" if address and address in tally.names else address

    seconds, (reads, read_ms, writes, write_ms) = max(tally.seconds, 0.001), tally.disk
    size_bytes, files_bytes, snapshots_bytes = tally.space or (None, None, None)
    return LoadFigures(
        unix_s=unix_s,
        measured_s=tally.seconds,
        read_bytes_per_s=round(tally.total[0] / seconds),
        write_bytes_per_s=round(tally.total[1] / seconds),
        requests_per_s=round(tally.total[2] / seconds, 2),
        read_latency_ms=round(read_ms / reads, 2) if reads else None,
        write_latency_ms=round(write_ms / writes, 2) if writes else None,
        size_bytes=size_bytes,
        files_bytes=files_bytes,
        snapshots_bytes=snapshots_bytes,
        most_bytes=foremost({address: flow[0] + flow[1] for address, flow in tally.clients.items()}),
        most_requests=foremost({address: flow[2] for address, flow in tally.clients.items()}),
    )
