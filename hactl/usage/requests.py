"""The requests about the load and the space of volumes. docs/reference/json.md explains the fields of the replies."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from hactl.protocol.codec import DaemonRequest, Payload, Place, RootRequest

WEEK_MINUTES = 7 * 24 * 60
INTERVAL_MAX_S, COUNT_MAX_S = 60, 3600
UID_MAX, FILES_MAX = 2**32 - 2, 2**32 - 1


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadShare(Payload):
    name: str
    address: str | None
    read_bytes_per_s: int
    write_bytes_per_s: int
    requests_per_s: float


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadFigures(Payload):
    unix_s: int
    measured_s: float
    read_bytes_per_s: int
    write_bytes_per_s: int
    requests_per_s: float
    read_latency_ms: float | None
    write_latency_ms: float | None
    size_bytes: int | None
    files_bytes: int | None
    snapshots_bytes: int | None
    most_bytes: str | None
    most_requests: str | None


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeLoad(Payload):
    volume: str
    start_unix_s: int
    end_unix_s: int
    total: LoadFigures | None = None
    unknown: str | None = None
    exports: tuple[LoadShare, ...] = ()
    clients: tuple[LoadShare, ...] = ()
    step_s: int = 0
    steps: tuple[LoadFigures, ...] = ()
    failovers_unix_s: tuple[int, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class GetLoad(DaemonRequest[VolumeLoad]):
    """Measures the load during the next `interval_s`."""

    VERB = "load"
    RUNS_ON = Place.PRIMARY
    volume: str
    interval_s: float
    limit: int

    def time_limit_s(self) -> float:
        return self.WITHIN_S + min(self.interval_s, INTERVAL_MAX_S)


@dataclass(frozen=True, slots=True, kw_only=True)
class GetPastLoad(DaemonRequest[VolumeLoad]):
    """Sums up the minutes that contain these two times, and all between them."""

    VERB = "past-load"
    volume: str
    start_unix_s: int
    end_unix_s: int
    limit: int


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreLoad(RootRequest[None]):
    """Adds the primary's newest tally of each volume, by UUID, to the files of another node."""

    VERB = "store-load"
    RUNS_ON = Place.NODE
    IN_HISTORY = False
    node: str
    tallies: Mapping[str, object]


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadLoad(DaemonRequest[Mapping[str, object]]):
    """Returns a tally for each `step` minutes, by the first of them. `known` has the seconds that the sender's own
    tallies cover, and only those that cover more are returned."""

    VERB = "read-load"
    RUNS_ON = Place.NODE
    node: str
    uuid: str
    first: int
    last: int
    step: int
    known: Mapping[str, float]


@dataclass(frozen=True, slots=True, kw_only=True)
class UsageRow(Payload):
    kind: str
    name: str
    uid: int | None = None
    used_bytes: int
    files: int
    limit_bytes: int | None
    limit_files: int | None
    complete: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeUsage(Payload):
    volume: str
    size_bytes: int
    free_bytes: int
    files_free: int
    limits_users: bool
    rows: tuple[UsageRow, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class GetUsage(DaemonRequest[VolumeUsage]):
    """The primary spends at most `count_s` on counting the files of exports without a quota."""

    VERB = "usage"
    RUNS_ON = Place.PRIMARY
    WITHIN_S = 60.0
    volume: str
    count_s: int

    def time_limit_s(self) -> float:
        return self.WITHIN_S + min(self.count_s, COUNT_MAX_S)


@dataclass(frozen=True, slots=True, kw_only=True)
class QuotaSet(Payload):
    changed: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class SetUserQuota(RootRequest[QuotaSet]):
    """None keeps a limit, and 0 removes it."""

    VERB = "user-quota"
    RUNS_ON = Place.PRIMARY
    WITHIN_S = 600.0
    """Most of it is for what clients have written and is not on the disks yet."""
    volume: str
    uid: int
    size_bytes: int | None = None
    files: int | None = None

    @property
    def is_in_range(self) -> bool:
        return 0 < self.uid <= UID_MAX and 0 <= (self.size_bytes or 0) < 1 << 59 and 0 <= (self.files or 0) <= FILES_MAX


@dataclass(frozen=True, slots=True, kw_only=True)
class PlanQuotas(DaemonRequest[Mapping[str, str]]):
    """Is refused if a move could not give the volume these mount options. The reply may have a `note` for the plan."""

    VERB = "plan-quotas"
    RUNS_ON = Place.PRIMARY
    volume: str
    mount_options: tuple[str, ...]
