"""The `hactl` command: parse, call one function, render."""

from __future__ import annotations

from importlib import import_module
from inspect import cleandoc

import click

from hactl import __version__
from hactl.cli.client import CommandGroup, Exit, fail, harmless
from hactl.errors import HaError

TASKS = {
    "Set up a cluster": {
        "init": ("hosts.init", "Create a cluster."),
        "invite": ("hosts.join", "Invite a new host into the cluster."),
        "join": ("hosts.join", "Join this host to a cluster."),
        "config": ("hosts.config", "Show, check and change the configuration."),
        "install-units": ("hosts.units", "Install the systemd units of a pipx installation."),
        "corosync-conf": ("hosts.init", "Write corosync.conf and the corosync key from hactl.toml."),
    },
    "Check hosts and storage": {
        "doctor": ("hosts.doctor", "Check the setup of all nodes and list their shared disks."),
        "preflight": ("disks.preflight", "Test from all nodes that disks support fencing."),
        "check": ("disks.check", "Test the reservation commands of one disk from this node."),
    },
    "See what is happening": {
        "status": ("show.status", "Show the volumes, the nodes and any problems."),
        "watch": ("show.status", "Show the status continuously, until Ctrl-C."),
        "explain": ("show.explain", "Explain where a volume is and where it would fail over."),
        "history": ("show.history", "List past failovers, node failures, elections and commands."),
        "events": ("show.history", "Print node and volume events for applications."),
        "notify": (".notify.commands", "Send mail or call a webhook when something is wrong."),
        "keys": ("disks.keys", "List and explain the reservation keys on disks."),
        "timing": ("cluster", "Show the best and worst case of each failover phase."),
        "report": ("hosts.report", "Collect the state and journals of all nodes in one archive."),
    },
    "Manage volumes and clients": {
        "volume": ("volume", "Create, move, change and remove volumes."),
        "disk": (".local_disks.commands.group", "Manage the local disks that nodes share."),
        "export": ("volume.exports", "Manage the exported directories of volumes."),
        "client": ("nfs_clients", "List and evict the NFS clients of volumes."),
        "lock": (".clerk.lock", "Run a command under a lock on a volume."),
    },
    "Manage nodes": {
        "node": ("node", "List, add, remove and drain nodes."),
        "cluster": ("hosts.power", "Reboot or shut down all hosts."),
        "maintenance": ("maintenance", "Suspend and resume automatic failovers."),
        "fence": ("cluster", "Exclude a node from serving volumes."),
        "unfence": ("cluster", "Allow a fenced node to serve volumes again."),
        "witness": ("witness", "Manage the quorum witness."),
        "key": ("node", "Manage the cluster key."),
        "upgrade": ("hosts.upgrade", "Upgrade the nodes one at a time."),
    },
}
"""The module and the summary of each command, by task. A command imports only its own module and `hactl --help` imports
none, because importing all of them takes five times as long as `hactl status`."""
COMMANDS = {name: module for commands in TASKS.values() for name, (module, _) in commands.items()}


def expected() -> tuple[type[Exception], ...]:
    """Errors that say what to do. Imported when there is one: most commands need none of these packages."""
    from fencing.errors import FencingError
    from fs.errors import FsError

    return HaError, FencingError, FsError, OSError


def load_command(name: str) -> click.Command:
    command: click.Command = getattr(import_module(f".{COMMANDS[name]}", "hactl.cli"), name.replace("-", "_"))
    _summarize(command)
    return command


def _summarize(command: click.Command) -> None:
    """Makes the first line of each help text its summary. click would otherwise truncate it in lists and man pages."""
    command.help = cleandoc(command.help or "")  # click 8.1 would keep the indentation in the man pages.
    command.short_help = command.help.partition("\n")[0]
    for subcommand in getattr(command, "commands", {}).values():
        _summarize(subcommand)


class Lazy(CommandGroup):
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
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        return load_command(cmd_name) if cmd_name in COMMANDS else None

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, COMMANDS))
        for task, commands in TASKS.items():
            with formatter.section(task):
                formatter.write_dl([(name.ljust(width), summary) for name, (_, summary) in commands.items()])


@click.group(cls=Lazy, context_settings={"help_option_names": ["-h", "--help"]})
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
         `check`, `volume check`, `volume compare`, `config check` or
         `upgrade --check`.
      `lock` has its own exit codes.
    """
    from hactl.config import installation

    if installation.in_system_python():
        fail(installation.IN_SYSTEM_PYTHON, Exit.USAGE)


if __name__ == "__main__":
    main(prog_name="hactl")
