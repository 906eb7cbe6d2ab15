"""What an administrator does on stock hosts: logging in to a SAN, and upgrading packages with apt."""

from __future__ import annotations

from pathlib import Path

from hwlab.image.archive import Archive, cache_locked, work_directory
from hwlab.image.build import GUEST_DIR, entries
from hwlab.image.package import ensure_package
from hwlab.machines.guests import IQN_PREFIX
from hwlab.machines.protocols import Host, Lab
from hwlab.machines.ssh import in_parallel
from hwlab.machines.topology import HostRole
from hwlab.paths import cache_dir

APT_S = 600.0
_LOG_IN = """set -e
name="InitiatorName=$1"; settings=$2; shift 2
if ! grep -qx "$name" /etc/iscsi/initiatorname.iscsi; then
    printf '%s\\n' "$settings" >>/etc/iscsi/iscsid.conf
    echo "$name" >/etc/iscsi/initiatorname.iscsi
    systemctl restart iscsid
    for portal; do iscsiadm --mode discovery --type sendtargets --portal "$portal" --login; done
    sync
fi
"""


def log_in_to_targets(lab: Lab) -> None:
    """Gives each stock node the lab's iSCSI timeouts, and sessions that Debian's own units restore at every boot."""
    timeouts = [line for line in entries((GUEST_DIR / "iscsid.conf").read_text()) if "timeo." in line]
    settings, portals = "\n".join([*timeouts, "node.startup = automatic"]), lab.topology.portals()
    nodes = [node for node in lab.with_role(HostRole.NODE) if portals and lab.topology.hosts[node.name].system]
    in_parallel(lambda node: node.sh(_LOG_IN, f"{IQN_PREFIX}:{node.name}", settings, *portals, timeout_s=120), nodes)


def upgrade(host: Host, package: str) -> None:
    """Installs a package again with apt. dpkg calls its scripts exactly as it does for a newer version."""
    file = ensure_package(lambda _: None).file if package == "hactl" else _downloaded(host, package)
    host.command.put({(path := f"/run/{package}_upgrade.deb"): file})
    script = f"DEBIAN_FRONTEND=noninteractive apt-get --yes --reinstall install {path} >&2 && sync"
    host.sh(script, timeout_s=APT_S)


def _downloaded(host: Host, package: str) -> Path:
    suite, version = host.sh(
        ". /etc/os-release; echo $VERSION_CODENAME; dpkg-query -Wf '${Version}' $1", package
    ).split()
    file = cache_dir() / "upgrades" / f"{suite}_{package}_{version}.deb"
    with cache_locked(file.parent, lambda _: None):
        if not file.exists():
            with work_directory(file.parent) as work:
                Archive(suite, Path(work)).downloaded([package])[0].rename(file)
    return file
