"""Requests about the backups of volumes. They may carry secrets, so only root may send any of them."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from hactl.protocol.codec import Payload, Place, RootRequest, command_line
from hactl.protocol.nodes import DirectiveIssued

RESTIC, OFFSITE = KINDS = ("restic", "offsite")
UNITS = {RESTIC: "hactl-backup", OFFSITE: "hactl-offsite"}
SHOW, START, START_WITH_CHECK, CANCEL, FORGET = "show", "start", "start-with-check", "cancel", "forget"
BEGIN_S = 90.0
"""A run that has not begun this long after its unit was started has failed."""
BACKUP_SUBJECT = "backup "
"""The subjects of the directives with backup settings begin so."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SetBackup(RootRequest[DirectiveIssued]):
    """`private` is an encoded `BackupSettings`. Without it, the request removes the settings."""

    VERB = "set-backup"
    volume: str
    kind: str
    private: str = field(default="", repr=False)

    def history_text(self) -> str:
        return command_line(self.VERB if self.private else "remove-backup", self.shown_args())


@dataclass(frozen=True, slots=True, kw_only=True)
class GetBackupSettings(RootRequest[Mapping[str, str]]):
    """Returns the encoded `BackupSettings` of each kind that has any."""

    VERB = "backup-settings"
    IN_HISTORY = False
    volume: str


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeLineage(Payload):
    lineage: str


@dataclass(frozen=True, slots=True, kw_only=True)
class GetLineage(RootRequest[VolumeLineage]):
    """Returns a text that changes when a volume that this node serves is restored or recovered."""

    VERB = "volume-lineage"
    IN_HISTORY = False
    volume: str


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupStep(Payload):
    name: str
    done_unix_s: int | None
    pending: bool
    retry_unix_s: int | None
    error: str | None


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupRun(Payload):
    """The latest run on one node since it booted. `ident` is empty if there was none.

    In a reply, `error`, `warning` and the fields after `progress_unix_s` come from the stored outcomes."""

    ident: str = ""
    running: bool = False
    error: str = ""
    warning: str = ""
    began_unix_s: int = 0
    step: str = ""
    progress: str = ""
    progress_unix_s: int = 0
    steps: tuple[BackupStep, ...] = ()
    unreadable: tuple[str, ...] = ()
    unreadable_count: int = 0
    damaged: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ManageBackup(RootRequest[BackupRun]):
    """`node` is the primary. START and START_WITH_CHECK begin a run, and CANCEL ends one, if the latest one is still
    `after`. FORGET ends a run, and deletes all outcomes."""

    VERB = "backup"
    RUNS_ON = Place.NODE
    WITHIN_S = 15.0
    IN_HISTORY = False
    node: str = ""
    volume: str
    kind: str
    action: str = SHOW
    after: str = ""
