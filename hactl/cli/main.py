"""The `hactl` command: parse, call one function, render."""

from __future__ import annotations

from importlib import import_module

import click

from hactl import __version__
from hactl.cli.aliases import with_aliases
from hactl.cli.client import Exit
from hactl.errors import HaError

COMMANDS = {
    "check": "disk",
    "client": "nfs_clients",
    "corosync-conf": "hosts.init",
    "doctor": "hosts.doctor",
    "events": "show.history",
    "explain": "show.explain",
    "fence": "cluster",
    "history": "show.history",
    "init": "hosts.init",
    "invite": "hosts.join",
    "join": "hosts.join",
    "key": "node",
    "keys": "keys",
    "lock": ".clerk.lock",
    "node": "node",
    "preflight": "preflight",
    "status": "show.status",
    "timing": "cluster",
    "unfence": "cluster",
    "upgrade": "hosts.upgrade",
    "volume": "volume",
    "watch": "show.status",
    "witness": "witness",
}
"""Each command and its module. Only that module is imported: all together take five times as long as `hactl status`
itself."""


def expected() -> tuple[type[Exception], ...]:
    """Errors that say what to do. Imported when there is one: most commands need none of these packages."""
    from fencing.errors import FencingError
    from fs.errors import FsError

    return HaError, FencingError, FsError, OSError


def load_command(name: str) -> click.Command:
    """Returns the command without its aliases, as the man pages describe it."""
    command: click.Command = getattr(import_module(f".{COMMANDS[name]}", "hactl.cli"), name.replace("-", "_"))
    return command


class Lazy(click.Group):
    def invoke(self, ctx: click.Context) -> object:
        """An error ends the command with one line on stderr."""
        try:
            return super().invoke(ctx)
        except BrokenPipeError:
            raise  # nobody reads the output any more, and click ends the command without a word
        except expected() as wrong:
            click.echo(f"hactl: {wrong}", err=True)
            raise SystemExit(getattr(wrong, "code", int(Exit.REFUSED))) from wrong

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        return with_aliases(load_command(cmd_name)) if cmd_name in COMMANDS else None


@click.group(cls=Lazy, context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(__version__, message="hactl %(version)s")
def main() -> None:
    """High availability for storage that several hosts share.

    Exit codes: 0 done, 1 refused or failed, 2 wrong usage or configuration (nothing was changed), 3 outcome unknown,
    4 hactld does not answer, 5 a problem was found (`status --check`, `check`, `preflight`).
    """


if __name__ == "__main__":
    main(prog_name="hactl")
