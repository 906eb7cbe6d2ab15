"""The kinds of problems, each with its code, severity, next step and runbook. docs/reference/problems.md lists them.

A code never changes its meaning. In a step, {volume} and {node} stand for the subject of the problem.
"""

from __future__ import annotations

from dataclasses import KW_ONLY, dataclass

from hactl.protocol.problems import Severity
from hactl.protocol.status import CLONES_REMEDY

CATALOGUE: dict[str, ProblemKind] = {}


@dataclass(frozen=True, slots=True)
class ProblemKind:
    """`page` is the name of the alert that shares its runbook, or a path below docs/."""

    code: str
    severity: Severity
    meaning: str
    step: str
    page: str
    _: KW_ONLY
    advisory: bool = False
    """Releases up to 0.4.1 did not report it and clients are not affected, so a plain `status --check` succeeds."""
    planned: bool = False
    """It always follows from an administrator's order."""
    needs_nodes: bool = False
    """The loss of a node that the volume needs explains it, so the next step is to bring that node back."""

    def __post_init__(self) -> None:
        CATALOGUE[self.code] = self

    @property
    def runbook(self) -> str:
        return self.page if "/" in self.page else f"runbooks/{self.page}.md"


@dataclass(frozen=True, slots=True)
class Symptom:
    """What one check has found. `hactl/api/status/problems/summary.py` merges related symptoms into problems."""

    kind: ProblemKind
    text: str
    step: str = ""
    """It replaces the step of the kind."""
    _: KW_ONLY
    node: str = ""
    volume: str = ""
    host: str = ""
    """The node that has the local disk which it is about."""
    listed: str | None = None
    """The sentence for `problems` in the JSON, if it is not the text and the step. With "" there is none."""
    shown: bool = True
    """Otherwise other symptoms describe it better, and only its sentence is used."""
    since_unix_s: int | None = None

    @property
    def sentence(self) -> str:
        return "; ".join(filter(None, (self.text, self.step))) if self.listed is None else self.listed


_CRITICAL, _WARNING = Severity.CRITICAL, Severity.WARNING
_LOG = "if this lasts, run `journalctl -u hactld` on {node}"
_VOLUME_LOG = "if this lasts, run `journalctl VOLUME={volume}` and `hactl doctor` on {node}"
_EXPLAIN = "if this lasts, run `hactl explain {volume}`, which says why each node cannot take it"
_NOT_READY = "manual/troubleshooting.md#a-node-is-not-ready"
_STATES = "manual/troubleshooting.md#volume-states"
_ROOM = "delete files, or enlarge its disks and run `hactl volume grow {volume}`"
_BACKUP = "run `hactl volume backup show {volume}`, which has the last error"

# The cluster
NO_QUORUM = ProblemKind(
    "no-quorum",
    _CRITICAL,
    "This node cannot reach a majority of the nodes.",
    "start the nodes that are off, and restore the network between them",
    "HactlNoQuorum",
)
NO_LEADER = ProblemKind(
    "no-leader",
    _WARNING,
    "No leader is elected, so no volume can fail over.",
    "if this lasts, run `hactl node list`, and bring back the nodes that cannot vote",
    "HactlNoQuorum",
)
MAINTENANCE = ProblemKind(
    "maintenance",
    _WARNING,
    "Maintenance mode is on.",
    "run `hactl maintenance off` when the work is done",
    "HactlMaintenance",
    planned=True,
)
REBOOTING = ProblemKind(
    "rebooting",
    _WARNING,
    "The hosts are being rebooted or shut down.",
    "wait until all hosts have had their turn",
    "manual/maintenance.md#reboot-a-node-or-restart-a-daemon",
    planned=True,
)
CONFIG_CHANGING = ProblemKind(
    "config-changing",
    _WARNING,
    "The configuration, the cluster key or the heartbeat links are being changed.",
    "keep all nodes running until the change has ended",
    "manual/nodes.md#how-a-change-proceeds",
    planned=True,
)
QUORUM_WITNESS_LOST = ProblemKind(
    "quorum-witness-lost",
    _WARNING,
    "A node cannot read or claim the quorum witness.",
    "run `hactl witness show` on each node, and restore the paths to that LUN",
    "HactlWitnessLost",
)
CANNOT_VOTE = ProblemKind(
    "cannot-vote",
    _WARNING,
    "A node cannot store its votes.",
    "repair the file system of /var/lib/hactl there, and restart no other node until then",
    "HactlNodeCannotVote",
)
NOTIFICATION_FAILED = ProblemKind(
    "notification-failed",
    _WARNING,
    "A mail, a webhook or a heartbeat request could not be delivered.",
    "run `hactl notify test`, and check the server and the way to it from each node",
    "recipes/notifications.md#undelivered-messages",
    advisory=True,
)
REPORTED = ProblemKind(
    "reported",
    _WARNING,
    "A node with another release has reported a problem, and has sent no code that this one knows.",
    "follow that advice, or look the message up in docs/manual/troubleshooting.md",
    "manual/troubleshooting.md",
)

# A node
NODE_UNREACHABLE = ProblemKind(
    "node-unreachable",
    _WARNING,
    "A node sends no heartbeats.",
    "switch it on, or check its network and `systemctl status hactl-nodewatch` there",
    "HactlNodeOverdue",
)
NODE_DRAINED = ProblemKind(
    "node-drained",
    _WARNING,
    "A node takes no volumes, because it was drained or has not joined yet.",
    "run `hactl node resume {node}` when the work is done",
    "manual/maintenance.md#take-a-node-out-of-service",
    planned=True,
)
NODE_FENCED = ProblemKind(
    "node-fenced",
    _WARNING,
    "An administrator has fenced a node.",
    "run `hactl unfence {node}` when it is safe",
    "manual/fencing.md#fence-a-node-by-hand",
    planned=True,
)
NODE_JOINING = ProblemKind("node-joining", _WARNING, "A node has returned, and is not ready yet.", _LOG, _NOT_READY)
NODE_WITHOUT_STATE = ProblemKind(
    "node-without-state",
    _WARNING,
    "A new or restored node waits for the others before it takes part.",
    "start the nodes for which it waits",
    "manual/maintenance.md#reinstall-or-restore-a-node",
)
DAEMON_DOWN = ProblemKind(
    "daemon-down",
    _WARNING,
    "hactld or node watch has ended or does not respond on a node.",
    "see `journalctl -u hactld -u hactl-nodewatch` on {node}",
    _NOT_READY,
)
NODE_UNFIT = ProblemKind(
    "node-unfit",
    _WARNING,
    "A node cannot write to its state directory or start its helper programs.",
    "repair that, or reinstall hactl on {node}",
    "HactlNodeUnfit",
)
STATE_DIRECTORY_FULL = ProblemKind(
    "state-directory-full",
    _WARNING,
    "The file system of /var/lib/hactl is full, or almost full.",
    "free up space there",
    "HactlNodeUnfit",
)
CONFIG_WRONG = ProblemKind(
    "config-wrong",
    _WARNING,
    "The configuration of a node has a mistake, or differs from that of the others.",
    "run `hactl config check` on {node}, and compare hactl.toml on all nodes",
    "HactlNodeProblems",
)
NODE_CONFLICT = ProblemKind(
    "node-conflict",
    _WARNING,
    "Heartbeats arrive with a wrong key, format or sender, as they do from a clone of a node.",
    "find that host with `journalctl -u hactl-nodewatch` on {node}, and switch it off or correct it",
    "HactlNodeProblems",
)
WATCHDOG_FAILING = ProblemKind(
    "watchdog-failing",
    _WARNING,
    "The watchdog of a node is configured, but is not fed.",
    "check the watchdog device on {node}",
    "manual/fencing.md#watchdog",
)
TASK_FAILING = ProblemKind(
    "task-failing",
    _WARNING,
    "Regular work of hactld keeps failing, such as a check of a fence agent.",
    _LOG,
    "HactlNodeProblems",
)
EXERCISE_FAILED = ProblemKind(
    "exercise-failed",
    _WARNING,
    "A scheduled test of paths or of a failover has found a fault.",
    "repair that path or node; the next exercise tests it again",
    "HactlExerciseFailed",
)
DISK_UNUSABLE = ProblemKind(
    "disk-unusable",
    _WARNING,
    "A node cannot read, share or reach a disk.",
    "check that disk and the storage network with `journalctl -k` and `hactl doctor` on {node}",
    "manual/troubleshooting.md#local-disks",
)

# The service of a volume
VOLUME_DOWN = ProblemKind(
    "volume-down", _CRITICAL, "No node serves a started volume.", _EXPLAIN, "HactlVolumeDown", needs_nodes=True
)
VOLUME_UNUSABLE = ProblemKind(
    "volume-unusable",
    _CRITICAL,
    "A fault on the primary keeps clients from using a volume.",
    _VOLUME_LOG,
    "HactlVolumeUnusable",
)
VOLUME_MOVING = ProblemKind(
    "volume-moving",
    _WARNING,
    "A failover or move is in progress, or has only just ended.",
    "wait a few seconds; if this lasts, run `hactl explain {volume}`",
    _STATES,
)
VOLUME_UNKNOWN = ProblemKind(
    "volume-unknown",
    _WARNING,
    "This node lacks current reports about a volume.",
    "wait a few seconds; if this lasts, run `hactl node list`, and check the heartbeat links",
    _STATES,
)
VOLUME_CONTESTED = ProblemKind(
    "volume-contested",
    _WARNING,
    "Several volumes have the same name.",
    "keep only one of them visible to the nodes",
    "manual/disaster-recovery.md#import-a-copy",
)
SERVICE_IMPAIRED = ProblemKind(
    "service-impaired",
    _WARNING,
    "A volume is served, but an export, a quota, a host setting or a unit that follows it has a fault.",
    _VOLUME_LOG,
    "manual/troubleshooting.md#client-problems",
)
FAULT_RECURS = ProblemKind(
    "fault-recurs",
    _WARNING,
    "A volume keeps failing on one node, or keeps needing repairs there.",
    "run `journalctl -t hactld -g fault=` on {node}, and remove the cause",
    "HactlVolumeRepaired",
)
CLIENT_LINK_DOUBTFUL = ProblemKind(
    "client-link-doubtful",
    _WARNING,
    "One of the nodes may be cut off from the clients.",
    "check the interface, cable and VLAN of the client network on each node",
    "manual/monitoring.md#the-link-test",
)
CLIENTS_CLONED = ProblemKind(
    "clients-cloned",
    _CRITICAL,
    "Several hosts use one NFS client identity, and destroy each other's locks.",
    CLONES_REMEDY,
    "manual/clients.md#cloned-clients",
)
CLIENTS_AWAITED = ProblemKind(
    "clients-awaited",
    _WARNING,
    "After a failover, no known client has returned, or the record of clients cannot be read.",
    "check that they are running and can reach the floating IP",
    "manual/clients.md#clients-after-a-failover",
)

# The redundancy of a volume
NO_BACKUP_NODE = ProblemKind(
    "no-backup-node",
    _WARNING,
    "No other node could take a volume over, or only one in the same failure domain.",
    _EXPLAIN,
    "HactlNoBackup",
    needs_nodes=True,
)
NODE_NOT_READY = ProblemKind("node-not-ready", _WARNING, "A node could not take a volume.", _VOLUME_LOG, _NOT_READY)
PATH_LOST = ProblemKind(
    "path-lost",
    _WARNING,
    "A node has lost a path to a disk.",
    "check that cable, switch and port, and `multipath -ll` on {node}",
    "HactlPathLost",
)
SINGLE_COPY = ProblemKind(
    "single-copy",
    _WARNING,
    "Only one leg of a mirror on local disks is complete. This includes the lack of a backup node.",
    "if no copy begins, check the other disk with `hactl disk list` and `hactl doctor`",
    "HactlMirrorDegraded",
    needs_nodes=True,
)
MIRROR_DEGRADED = ProblemKind(
    "mirror-degraded",
    _WARNING,
    "A leg or the mirror witness of a volume is missing, unreachable or out of date.",
    "check that disk and the paths to it; it is taken back when it answers",
    "HactlMirrorDegraded",
    needs_nodes=True,
)
LEG_SICK = ProblemKind(
    "leg-sick", _WARNING, "A leg hangs, is slow, or has errors.", "check that disk", "HactlMirrorLegSick"
)
LEGS_DIFFERENT = ProblemKind(
    "legs-differ",
    _CRITICAL,
    "A comparison has found different data on the legs.",
    "run `hactl volume compare {volume}`, which names the suspect leg and the files",
    "HactlMirrorLegsDiffer",
)
BLOCKS_UNREADABLE = ProblemKind(
    "blocks-unreadable",
    _CRITICAL,
    "No leg can read some blocks.",
    "restore the affected files, and run `hactl volume zero-unreadable {volume}`",
    "manual/sick-disks.md#bad-sectors",
)
CHANGE_BLOCKED = ProblemKind(
    "change-blocked",
    _WARNING,
    "A change of a volume waits for a planned move that is not possible now.",
    "end maintenance mode, or make a backup node ready; `hactl explain {volume}` says what each lacks",
    "manual/change-volume.md",
)

# The contents of a volume
VOLUME_FULL = ProblemKind(
    "volume-full", _CRITICAL, "Writes fail for lack of space or inodes.", _ROOM, "HactlVolumeFull"
)
VOLUME_ALMOST_FULL = ProblemKind(
    "volume-almost-full",
    _WARNING,
    "Less than 5 % of the space, or fewer than 1,000 inodes, are free.",
    _ROOM,
    "HactlVolumeFull",
    advisory=True,
)
FILE_SYSTEM_ERRORS = ProblemKind(
    "file-system-errors",
    _CRITICAL,
    "ext4 has recorded errors.",
    "read the kernel log of the primary, and schedule `hactl volume check {volume}`",
    "HactlFileSystemErrors",
)
SNAPSHOTS_IMPAIRED = ProblemKind(
    "snapshots-impaired",
    _WARNING,
    "A snapshot cannot be taken, read or removed, or the snapshot pool is damaged.",
    "run `hactl volume snapshot list {volume}`, and read the kernel log of the primary",
    "manual/snapshots.md#a-damaged-pool",
)
SNAPSHOT_SPACE_LOW = ProblemKind(
    "snapshot-space-low",
    _WARNING,
    "Writes will fail, or snapshots without protection will be removed, for lack of space or metadata.",
    "see `hactl volume snapshot list {volume}` for what each snapshot would free",
    "manual/snapshots.md#when-space-runs-out",
    advisory=True,
)
SNAPSHOTS_EVICTED = ProblemKind(
    "snapshots-evicted",
    _WARNING,
    "Lack of space makes the history of snapshots shorter than its schedule, or will do so within a day.",
    "to keep more of them, enlarge its disks and run `hactl volume grow {volume}`",
    "HactlSnapshotsEvicted",
    advisory=True,
)
SNAPSHOT_OLD = ProblemKind(
    "snapshot-old",
    _WARNING,
    "The newest snapshot is older than two days, and than two periods of its schedule. "
    "A volume with the snapshot layer but without a schedule is exempt.",
    "check the schedule in `hactl volume show {volume}`, or the timer hactl-snapshot@{volume}",
    "HactlSnapshotOld",
    advisory=True,
)
BACKUP_FAILED = ProblemKind(
    "backup-failed",
    _WARNING,
    "The last run of a backup or an off-site copy has failed.",
    _BACKUP,
    "HactlBackupOld",
    advisory=True,
)
BACKUP_OLD = ProblemKind(
    "backup-old",
    _WARNING,
    "A backup or an off-site copy has not succeeded for two days.",
    _BACKUP,
    "HactlBackupOld",
    advisory=True,
)
