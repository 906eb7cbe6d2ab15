"""`hactl install-units`, which `init` and `join` also run."""

from __future__ import annotations

import os

import click

from hactl.cli.changes import changing, unchanged
from hactl.cli.client import Exit, fail
from hactl.cli.hosts.over_ssh import Remote
from hactl.config import installation
from hactl.config.files import write_file
from hactl.config.installation import WheelInstallation


@click.command("install-units")
@changing
def install_units() -> None:
    """Install the systemd units of a pipx installation.

    The command also installs the udev rules, and links /usr/local/bin/hactl. `hactl init` and `hactl join` run it for
    you. Run it yourself after an upgrade with pipx, on a node to which you copy hactl.toml, and on a client that is to
    run hactl-clerk or hactl-probe. It enables no unit.
    """
    if not ensure_units():
        unchanged("the units are up to date")


def ensure_units() -> bool:
    """Returns whether anything had to be written. The Debian package brings its own units."""
    wheel = WheelInstallation.find()
    if wheel is None or not (outdated := wheel.outdated()):
        return False
    for obstacle in wheel.obstacles():
        fail(f"{obstacle}. Nothing was changed; install hactl as root with `{installation.PIPX}`", Exit.USAGE)
    if os.path.exists("/usr/lib/hactl/hactl"):
        fail("the Debian package of hactl is installed too; remove one of the two. Nothing was changed", Exit.USAGE)
    if not os.path.lexists(installation.COMMAND):
        installation.COMMAND.symlink_to(wheel.prefix / "bin/hactl")
    files = wheel.files()
    for path in outdated:
        write_file(path, files[path], mode=0o755 if path == installation.PATH_GATE else 0o644)
    Remote(os.uname().nodename).run("systemctl daemon-reload && udevadm control --reload")
    if installation.MULTIPATH in outdated:
        Remote(os.uname().nodename).run("systemctl try-reload-or-restart multipathd.service 2>/dev/null || true")
    click.echo(f"  installed the systemd units and udev rules for {wheel.prefix}")
    return True
