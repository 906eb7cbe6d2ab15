"""The `hactl-clerk` command."""

from __future__ import annotations

import asyncio
import contextlib
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import click

from hactl import __version__
from hactl.clerk import mounts
from hactl.clerk.lock import lock
from hactl.clerk.mounts import NfsMount
from hactl.clerk.phases import MountPhase, follow, observe

HOOKS = Path("/etc/hactl-clerk/hooks")
HOOK_S = 30
SCAN_EVERY_S = 2.0
RETRY_S = 0.1
DEAD_S = 5.0
"""`abort` waits so long for an answer: longer than a takeover."""


@click.group(commands=[lock], context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(__version__, message="hactl-clerk %(version)s")
def main() -> None:
    """Help this NFS client recover from failovers."""


@main.command()
def run() -> None:
    """Monitor all mounted volumes.

    The command starts the client's recovery immediately after a failover and runs the hooks. hactl-clerk.service runs
    it.
    """
    asyncio.run(_follow_all())


async def _follow_all() -> None:
    followed: dict[NfsMount, asyncio.Task[None]] = {}
    hooks = ThreadPoolExecutor(1)  # in order, and recovery does not wait for them

    def report(mount: NfsMount, phase: MountPhase) -> None:
        click.echo(f"{mount.path} ({mount.address}): {phase}")
        hooks.submit(run_hooks, mount, phase)

    async with asyncio.TaskGroup() as tasks:
        while True:
            # The kernel recovers all mounts of a server together: the first one stands for them.
            now = set({mount.address: mount for mount in reversed(mounts.mounted())}.values())
            for mount in followed.keys() - now:
                followed.pop(mount).cancel()
            for mount in now - followed.keys():
                followed[mount] = tasks.create_task(follow(mount.path, mount.address, partial(report, mount)))
            await asyncio.sleep(SCAN_EVERY_S)


def run_hooks(mount: NfsMount, phase: MountPhase) -> None:
    for hook in sorted(HOOKS.glob("*")):
        if os.access(hook, os.X_OK):
            try:
                subprocess.run([hook, phase.value, mount.path, mount.address], timeout=HOOK_S, check=True)
            except (OSError, subprocess.SubprocessError) as error:
                click.echo(f"hook {hook} failed: {error}", err=True)


def _mount_at(path: str) -> NfsMount:
    found = {mount.path: mount for mount in mounts.mounted()}
    if os.path.abspath(path) not in found:
        raise click.UsageError(f"{path} is not an NFSv4 mount point; this host has {', '.join(found) or 'none'}")
    return found[os.path.abspath(path)]


async def _await_serving(mount: NfsMount, timeout_s: float | None) -> MountPhase:
    """The last phase that was seen."""
    last = MountPhase.DOWN
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            while mount in mounts.mounted():  # else the folder below it would answer
                async for phase in observe(mount.path):
                    last = phase
                if last is MountPhase.SERVING:
                    break
                await asyncio.sleep(RETRY_S)
    return last


@main.command()
@click.argument("mount_point")
@click.option("--timeout", "timeout_s", type=click.FloatRange(min=1), help="Exit with code 1 after this many seconds.")
def wait(mount_point: str, timeout_s: float | None) -> None:
    """Wait until files on a volume can be opened.

    Example: hactl-clerk wait /mnt/v1 --timeout 60
    """
    phase = asyncio.run(_await_serving(_mount_at(mount_point), timeout_s))
    if phase is not MountPhase.SERVING:
        raise click.ClickException(f"{mount_point} is still {phase}; see `hactl status` on a node")


@main.command()
@click.argument("mount_point")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
def abort(mount_point: str, yes: bool) -> None:
    """Unmount a volume whose server is down.

    Processes that are waiting for the volume get I/O errors.
    """
    mount = _mount_at(mount_point)
    if os.geteuid():
        raise click.UsageError("only root may do this")
    if not yes:
        question = f"Locks and unsynced writes of this host on all mounts of {mount.address} will be lost. Continue?"
        click.confirm(question, abort=True)
    if asyncio.run(_await_serving(mount, DEAD_S)) is not MountPhase.DOWN:
        raise click.ClickException(f"{mount.address} answers, so nothing was aborted; use umount")
    for each in reversed(mounts.mounted()):
        if each.address == mount.address:
            with contextlib.suppress(FileNotFoundError):  # before Linux 6.5 only the calls that wait now can be failed
                Path("/sys/fs/nfs", each.device, "shutdown").write_text("1")
            argv = ["umount", "--force", "--lazy", "--no-canonicalize", "--internal-only", each.path]
            if subprocess.run(argv, check=False).returncode:
                raise click.ClickException(f"{each.path} is still mounted")
            click.echo(f"{each.path} is unmounted")
