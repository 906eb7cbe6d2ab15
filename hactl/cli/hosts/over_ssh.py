"""Nodes as hosts that ssh reaches: brings hactl, its configuration and its key there, starts it, waits for it."""

from __future__ import annotations

import json
import os
import secrets
import shlex
import subprocess
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TypeVar

import click

from hactl.errors import HaError
from hactl.protocol.status import ClusterStatus, GetStatus, NodeStanding

SSH_OPTIONS = ("ConnectTimeout=10", "ControlMaster=auto", "ControlPath=~/.ssh/hactl-%C", "ControlPersist=60")
"""One connection for all commands: ssh asks for a password or an unknown host's key once, if at all."""
INSTALL_S = 1800.0
READY_S = 90.0
START_S = 300.0
"""A new hactld may need this long to answer at all, as in hactld.service."""
POLL_S = 0.5
FROM_WHEEL = "pipx:"
SOMEWHERE = ("192.0.2.1", "2001:db8::1")
"""The way there is the default route, of IPv4 or else of IPv6."""
LOOK = """
uname -n
set -- $SSH_CONNECTION; echo "${3:--}"
dpkg-query --show --showformat='${db:Status-Status} ${Version}\\n' hactl 2>/dev/null |
    sed -n 's/^installed //p' | grep . ||
    /usr/local/bin/hactl --version 2>/dev/null | sed 's/^hactl /pipx:/' | grep . || echo -
if [ -e /etc/hactl/hactl.toml ]; then echo configured; else echo free; fi
"""
STATUS = "PATH=$PATH:/usr/local/bin hactl status --json"
INSTALL_UNITS = "[ -e /usr/lib/hactl/hactl ] || [ ! -e /usr/local/bin/hactl ] || /usr/local/bin/hactl install-units"

T = TypeVar("T")


@dataclass(frozen=True, slots=True, kw_only=True)
class Found:
    """What is on a host. `version`: of its hactl, "" = none, or one whose installation was interrupted. The
    version of an installation from a wheel begins with `FROM_WHEEL`."""

    name: str
    address: str
    version: str
    configured: bool


class Remote:
    """A host by the name that ssh knows. The one that this runs on needs no ssh."""

    def __init__(self, target: str) -> None:
        self.target = target
        # Without SSH_CONNECTION, which says by which way the administrator came.
        here = ("env", "--unset=SSH_CONNECTION", "sh", "-c")
        there = ("ssh", *(f"-o{option}" for option in SSH_OPTIONS), "--", target)
        self._argv = here if target == os.uname().nodename else there

    def run(self, script: str, stdin: bytes = b"", timeout_s: float = 60.0) -> str:
        """Returns the output of the script, without what the shell prints at login or logout. Raises HaError with what
        the host said."""
        mark = f"hactl-{secrets.token_hex(8)}"
        marked = shlex.join(["sh", "-c", f"printf {mark}; ({script}\n); status=$?; printf {mark}; exit $status"])
        try:
            done = subprocess.run(
                [*self._argv, marked], input=stdin, capture_output=True, timeout=timeout_s, check=False
            )
        except subprocess.TimeoutExpired:
            raise HaError(f"{self.target} did not finish within {timeout_s:g} s") from None
        login, *parts = done.stdout.decode(errors="replace").split(mark)
        if done.returncode != 0 or not parts:
            said = (done.stderr.decode(errors="replace") or (parts[0] if parts else login)).strip().splitlines()[-3:]
            raise HaError(f"{self.target}: {'; '.join(said) or f'exit status {done.returncode}'}")
        return parts[0]

    def look(self) -> Found:
        name, address, version, state = self.run(LOOK).split()
        return Found(name=name, address=address, version=version.strip("-"), configured=state == "configured")

    def put(self, path: Path, content: str) -> None:
        """Whole or not at all, and readable by root alone."""
        parent, new, file = (shlex.quote(str(each)) for each in (path.parent, f"{path}.new", path))
        script = f"umask 077; mkdir -p -- {parent} && cat >{new} && sync -- {new} && mv -- {new} {file}"
        self.run(script, stdin=content.encode())

    def install(self, package: Path) -> None:
        """Also an older release than the one that is there.

        The lists of packages are updated only if a dependency cannot be downloaded with the present ones, so that an
        upgrade without new dependencies needs no mirror. Outdated lists name files that the mirror has deleted.
        """
        script = (
            "cat >/run/hactl.deb && export DEBIAN_FRONTEND=noninteractive && "
            "install='apt-get install --yes --quiet --allow-downgrades -o DPkg::Lock::Timeout=120 /run/hactl.deb' && "
            "{ $install --download-only >/dev/null 2>&1 || apt-get update --quiet; } && $install && rm /run/hactl.deb"
        )
        self.run(script, stdin=package.read_bytes(), timeout_s=INSTALL_S)


def on_all(hosts: Sequence[Remote], do: Callable[[Remote], T]) -> list[T]:
    with ThreadPoolExecutor(len(hosts)) as pool:
        return list(pool.map(do, hosts))


def look_at(hosts: Sequence[Remote], package: Path | None) -> list[Found]:
    """Where they are, with hactl on each. Raises HaError if one cannot be reached, or is in a cluster already."""
    found = [host.look() for host in hosts]  # one after the other: ssh may have questions
    others = [each.address for each in found if each.address != "-"]
    for place, (host, each) in enumerate(zip(hosts, found, strict=True)):
        if each.configured:
            raise HaError(f"{each.name} has /etc/hactl/hactl.toml: it is already in a cluster. Nothing was changed")
        if each.address == "-":
            found[place] = _with_address(host, each, others)
    if package is not None:
        click.echo(f"installing {package.name} on {', '.join(each.name for each in found)}")
        on_all(hosts, lambda host: host.install(package))
        installed = on_all(hosts, Remote.look)
        found = [replace(old, version=new.version) for old, new in zip(found, installed, strict=True)]
    lacking = [each.name for each in found if not each.version]
    if lacking:
        ways = "repeat with --package hactl_VERSION_all.deb, or install it there with pipx (docs/recipes/pipx.md)"
        raise HaError(f"{', '.join(lacking)}: hactl is not installed; {ways}")
    for each in found:
        click.echo(f"  {each.name}: {each.address}, hactl {each.version.removeprefix(FROM_WHEEL)}")
    return found


def _with_address(host: Remote, found: Found, others: Sequence[str]) -> Found:
    """This very host: the address by which it reaches the others."""
    script = " || ".join(f"ip -json route get {shlex.quote(target)}" for target in others[:1] or SOMEWHERE)
    try:
        [route] = json.loads(host.run(script))
    except HaError:
        raise HaError(
            f"{found.name} has no default route, so its address cannot be determined; specify it with "
            f"--node {found.name}=1,ADDRESS"
        ) from None
    return replace(found, address=route["prefsrc"])


def start(hosts: Sequence[Remote], files: dict[Path, str]) -> None:
    """Bring the files to every host, and enable the daemons there."""
    on_all(hosts, lambda host: host.run(INSTALL_UNITS))
    for path, content in files.items():
        on_all(hosts, lambda host, path=path, content=content: host.put(path, content))  # type: ignore[misc]
    on_all(hosts, lambda host: host.run("systemctl enable --now hactl-nodewatch hactld", timeout_s=START_S))
    click.echo(f"  configured and started {', '.join(host.target for host in hosts)}")


def wait_until_complete(host: Remote) -> None:
    """Until all nodes hear each other, as seen there. Raises HaError with what is missing."""
    waited_s = wait(host, _missing, START_S)
    click.echo(f"  all nodes are connected after {waited_s:.1f} s")


def wait(host: Remote, missing: Callable[[ClusterStatus], str], start_s: float = 0.0) -> float:
    """Until nothing is `missing` from the status that the host gives. Its hactld may be starting.

    Mirrors take turns at catching up, so the time limit begins again with each leg that becomes complete."""
    began, limit_s, most_legs = time.monotonic(), READY_S, 0
    while True:
        try:
            state = GetStatus().parse_reply(json.loads(host.run(STATUS)))
        except (HaError, ValueError) as wrong:
            lacking, limit_s = str(wrong), max(limit_s, READY_S + min(time.monotonic() - began, start_s))
        else:
            lacking = missing(state)
            if (legs := sum(len(volume.data_on) for volume in state.volumes)) > most_legs:
                most_legs, limit_s = legs, READY_S + time.monotonic() - began
        waited_s = time.monotonic() - began
        if not lacking:
            return waited_s
        if waited_s > limit_s:
            raise HaError(f"after {limit_s:.0f} s the cluster is not complete: {lacking}. `hactl doctor` may show why")
        time.sleep(POLL_S)


def _missing(state: ClusterStatus) -> str:
    """What is not there yet; "" = a leader, and every node."""
    silent = [node.name for node in state.nodes if node.state != NodeStanding.ALIVE]
    if silent:
        return f"no heartbeats from {', '.join(silent)}"
    return "" if state.leader else "no leader"
