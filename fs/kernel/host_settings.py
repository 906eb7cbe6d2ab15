"""Every setting of the host's kernel that hactl changes (pure).

`_host_settings.py` sets and watches them. docs/reference/host-settings.md also lists those that hactl only assumes.
"""

from __future__ import annotations

from dataclasses import dataclass

NLM_PORT = 4045


@dataclass(frozen=True, slots=True, kw_only=True)
class HostSetting:
    name: str
    """The name that an administrator knows from sysctl or the kernel's command line."""
    path: str
    """Relative to the root directory, or to a disk's directory in sysfs."""
    value: int | None
    """None if the value is computed when it is needed."""
    reason: str
    """Why hactl sets it, as a clause that can follow "because"."""
    optional: bool = False
    """Whether the kernel may lack it, which is then as good as the wanted value."""


def _sysctl(name: str, value: int | None, reason: str) -> HostSetting:
    return HostSetting(name=name, path=f"proc/sys/{name.replace('.', '/')}", value=value, reason=reason)


# nfsd reads this whenever it could grant a delegation. `fs/nfs/_delegations.py` explains the danger.
LEASES = _sysctl("fs.leases-enable", 0, "NFS delegations would let two clients hold one lock after a failover")
XFS_INTERVAL = _sysctl("fs.xfs.xfssyncd_centisecs", 100, "a failover must replay what XFS logged in this interval")
CONNECTION_LIMIT = HostSetting(
    name="sunrpc.svc_rpc_per_connection_limit",
    path="sys/module/sunrpc/parameters/svc_rpc_per_connection_limit",
    value=None,
    reason="one client could otherwise occupy all threads of an overloaded nfsd",
)
# The NFS client reads this before every READ, WRITE and COMMIT (`nfs_server_is_local` in fs/nfs/localio.c).
LOCALIO = HostSetting(
    name="nfs.localio_enabled",
    path="sys/module/nfs/parameters/localio_enabled",
    value=0,
    reason="an NFS mount on this node could otherwise use a volume whose floating IP is blocked",
    optional=True,
)
THIN_TIMEOUT = HostSetting(
    name="dm_thin_pool.no_space_timeout",
    path="sys/module/dm_thin_pool/parameters/no_space_timeout",
    value=0,
    reason="a write to a full snapshot pool must wait for the removal of a snapshot instead of failing",
)

# lockd reads these only when nfsd starts, so they are set for that moment and need no watching.
NLM_TCP_PORT = _sysctl("fs.nfs.nlm_tcpport", NLM_PORT, "lockd must have the same port on every node")
NLM_UDP_PORT = _sysctl("fs.nfs.nlm_udpport", NLM_PORT, "lockd must have the same port on every node")
NLM_GRACE = _sysctl("fs.nfs.nlm_grace_period", None, "NFSv3 clients need time to reclaim their locks")

# Writing these waits for the disk, so the volume's worker thread restores them (`fs/kernel/_io_stats.py`).
IO_STATS = HostSetting(
    name="queue/iostats", path="queue/iostats", value=1, reason="the counters tell a slow disk from a hung one"
)
PASSTHROUGH_STATS = HostSetting(
    name="queue/iostats_passthrough",
    path="queue/iostats_passthrough",
    value=0,
    reason="reservation commands must not count as progress",
)
