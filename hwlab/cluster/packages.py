"""Installs Debian packages on the hosts of a lab, which reach no archive themselves."""

from collections.abc import Sequence
from pathlib import Path

from hwlab.image.archive import Archive
from hwlab.machines.protocols import Host
from hwlab.machines.ssh import in_parallel

# Only apt finds the order that Pre-Depends require.
_INSTALL = "DEBIAN_FRONTEND=noninteractive apt-get --yes --no-install-recommends install /root/debs/*.deb"


def install_packages(hosts: Sequence[Host], packages: Sequence[str], work: Path) -> None:
    """The packages are downloaded to `work` from this machine's archive. All hosts must have the same release."""
    suite = hosts[0].sh(". /etc/os-release; echo $VERSION_CODENAME")
    debs = Archive(suite, work).missing(packages, hosts[0].sh("cat /var/lib/dpkg/status"))
    files = {f"/root/debs/{deb.name}": deb.read_bytes() for deb in debs}

    def unpack(host: Host) -> None:
        host.command.put(files)
        host.sh(f"{_INSTALL} && rm -r /root/debs", timeout_s=500)

    if debs:
        in_parallel(unpack, hosts)
