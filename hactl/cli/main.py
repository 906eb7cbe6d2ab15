"""The `hactl` command: parse, call one function, render."""

from __future__ import annotations

import sys
from typing import Any

import click

from hactl import __version__
from hactl.cli.client import CommandGroup, Exit, fail, harmless
from hactl.errors import HaError

HELP = ["-h", "--help"]
TASKS = {
    "Set up a cluster": {
        "init": ("cli.hosts.init", "Create a cluster."),
        "invite": ("cli.hosts.join", "Invite a new host into the cluster."),
        "join": ("cli.hosts.join", "Join this host to a cluster."),
        "config": ("cli.hosts.config", "Show, check and change the configuration."),
        "install-units": ("cli.hosts.units", "Install the systemd units of a pipx installation."),
        "corosync-conf": ("cli.hosts.init", "Write corosync.conf and the corosync key from hactl.toml."),
    },
    "Check hosts and storage": {
        "doctor": ("cli.hosts.doctor", "Check the setup of all nodes and list their shared disks."),
        "preflight": ("cli.disks.preflight", "Test from all nodes that disks support fencing."),
        "check": ("cli.disks.check", "Test the reservation commands of one disk from this node."),
    },
    "See what is happening": {
        "status": ("cli.show.status", "Show the volumes, the nodes and any problems."),
        "watch": ("cli.show.status", "Show the status continuously, until Ctrl-C."),
        "top": ("usage.top", "Show the busiest volumes, exports and clients."),
        "explain": ("cli.show.explain", "Explain where a volume is and where it would fail over."),
        "history": ("cli.show.history", "List past failovers, node failures, elections and commands."),
        "events": ("cli.show.history", "Print node and volume events for applications."),
        "notify": ("notify.commands", "Send mail or call a webhook when something is wrong."),
        "keys": ("cli.disks.keys", "List and explain the reservation keys on disks."),
        "timing": ("cli.show.timing", "Show the best and worst case of each failover phase."),
        "report": ("cli.hosts.report", "Collect the state and journals of all nodes in one archive."),
    },
    "Manage volumes and clients": {
        "volume": ("cli.volume", "Create, move, change and remove volumes."),
        "disk": ("local_disks.commands.group", "Manage the local disks that nodes share."),
        "export": ("cli.volume.export_list", "Manage the exported directories of volumes."),
        "client": ("cli.nfs_clients", "List and evict the NFS clients of volumes."),
        "lock": ("clerk.lock", "Run a command under a lock on a volume."),
    },
    "Manage nodes": {
        "node": ("cli.show.nodes", "List, add, remove and drain nodes."),
        "cluster": ("cli.hosts.power", "Reboot or shut down all hosts."),
        "maintenance": ("cli.maintenance", "Suspend and resume automatic failovers."),
        "fence": ("cli.cluster", "Exclude a node from serving volumes."),
        "unfence": ("cli.cluster", "Allow a fenced node to serve volumes again."),
        "witness": ("cli.show.witness", "Manage the quorum witness."),
        "key": ("cli.node", "Manage the cluster key."),
        "upgrade": ("cli.hosts.upgrade", "Upgrade the nodes one at a time."),
    },
}
"""The module and the summary of each command, by task. `hactl --help` imports none of them."""


def _modules() -> dict[str, str]:
    entries = [(f"hactl.{module}", name) for commands in TASKS.values() for name, (module, _) in commands.items()]
    return {module: " ".join(name for other, name in entries if other == module) for module, _ in entries}


def expected() -> tuple[type[Exception], ...]:
    """Errors that say what to do. Imported when there is one: most commands need none of these packages."""
    from fencing.errors import FencingError
    from fs.errors import FsError

    return HaError, FencingError, FsError, OSError


class Hactl(CommandGroup):
    def main(self, *args: Any, **settings: Any) -> Any:
        """A help text needs almost nothing of what its module imports. A command that runs imports all of that at once,
        because an upgrade may replace the files meanwhile."""
        if sys.version_info >= (3, 15) and sys.argv[-1] in HELP:
            sys.set_lazy_imports("all")
        return super().main(*args, **settings)

    def invoke(self, ctx: click.Context) -> object:
        """An error ends the command with one line on stderr."""
        try:
            return super().invoke(ctx)
        except BrokenPipeError:
            raise  # nobody reads the output any more, and click ends the command without a word
        except expected() as wrong:
            click.echo(f"hactl: {harmless(str(wrong))}", err=True)
            raise SystemExit(getattr(wrong, "code", int(Exit.REFUSED))) from wrong

    def list_commands(self, ctx: click.Context) -> list[str]:
        return [name for commands in TASKS.values() for name in commands]

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, self.commands))
        for task, commands in TASKS.items():
            with formatter.section(task):
                formatter.write_dl([(name.ljust(width), summary) for name, (_, summary) in commands.items()])


@click.group(cls=Hactl, modules=_modules(), context_settings={"help_option_names": HELP})
@click.version_option(__version__, message="hactl %(version)s")
def main() -> None:
    """Highly available NFS on local disks or shared storage.

    To start, create a cluster with `hactl init`, check it with `hactl doctor`, and create a volume with `hactl volume
    add`. On a running cluster, begin with `hactl status`. `hactl COMMAND --help` describes each command.

    Tutorial: /usr/share/doc/hactl/manual/first-day.md

    \b
    Exit codes:
      0  Success.
      1  The command was refused or failed.
      2  The command line or the configuration is invalid. Nothing was changed.
      3  The outcome is unknown, or `preflight` could not test everything.
      4  hactld does not answer.
      5  A problem was found by `status --check`, `doctor`, `preflight`,
         `check`, `volume check`, `volume compare`, `config check`,
         `volume remove --wipe` or `upgrade --check`.
      `lock` has its own exit codes.
    """
    from hactl.config import installation

    if installation.in_system_python():
        fail(installation.IN_SYSTEM_PYTHON, Exit.USAGE)


if __name__ == "__main__":
    main(prog_name="hactl")
