"""Which package of a distribution provides what hactl needs from the system. Pure."""

from __future__ import annotations

from collections.abc import Mapping

INSTALLERS = {"debian": "apt install", "rhel": "dnf install", "suse": "zypper install"}
PROGRAMS = {
    "blkid": ("util-linux", "util-linux", "util-linux"),
    "ip": ("iproute2", "iproute", "iproute2"),
    "mkfs.ext4": ("e2fsprogs", "e2fsprogs", "e2fsprogs"),
    "modprobe": ("kmod", "kmod", "kmod"),
    "ping": ("iputils-ping", "iputils", "iputils"),
    "sfdisk": ("fdisk", "util-linux", "util-linux"),
    "udevadm": ("udev", "systemd-udev", "udev"),
}
"""The packages are in the order of `INSTALLERS`."""
LIBSGUTILS = "libsgutils2"
PACKAGES = PROGRAMS | {LIBSGUTILS: ("sg3-utils", "sg3_utils-libs", "sg3_utils")}
UNITS = "hactld.service of this version (run `hactl install-units`)"


def with_remedy(missing: str, os_release: Mapping[str, str]) -> str:
    """Adds the command that installs it, if the distribution is known."""
    names = f"{os_release.get('ID', '')} {os_release.get('ID_LIKE', '')}".replace("fedora", "rhel").split()
    for (family, installer), package in zip(INSTALLERS.items(), PACKAGES[missing], strict=True):
        if family in names:
            return f"{missing} (run `{installer} {package}`)"
    return missing


def remedy(entry: str) -> tuple[str, str]:
    """The reverse of `with_remedy`: returns what is missing, and what to do."""
    missing, _, command = entry.removesuffix(")").partition(" (")
    return missing, command or f"install the package that provides {missing}"
