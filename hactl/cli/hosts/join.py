"""A new host joins the cluster: `hactl invite` on a member, `hactl join` on the host.

    member   listens on TCP, on the port that heartbeats have on UDP, for one host that knows the token
    host     its name, and the address by which it reached the member
    member   hactl.toml with the new node in it, and the cluster's key
    host     has both, and its daemons run
    member   changes the membership (`node add`), and says how that went

The token is a secret of 256 bits for one use. Each message is encrypted and authenticated with it (Fernet), so each
side knows that the other one has it. Each names its sender, its number, and what both sides drew for this connection:
one that is repeated, or sent back, is refused.
"""

from __future__ import annotations

import json
import os
import secrets
import socket
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click
from cryptography.fernet import Fernet, InvalidToken

from hactl.cli.changes import changing, unchanged
from hactl.cli.client import Exit, fail
from hactl.cli.hosts.over_ssh import Remote, start, wait_until_complete
from hactl.cli.hosts.reconfigure import change_members
from hactl.cli.hosts.units import ensure_units
from hactl.cli.node import next_number, prepared
from hactl.cli.options import config_option
from hactl.config.settings import load
from hactl.errors import HaError
from hactl.protocol.client import call
from hactl.protocol.nodes import AddNode
from hactl.protocol.status import GetStatus
from nodewatch.config.rules import DEFAULT_PORT

CONFIG = Path("/etc/hactl/hactl.toml")
VALID_S = 900
ANSWER_S = 120.0
LINE_BYTES_MAX = 1 << 20


class Channel:
    """One connection, seen from either side. Raises HaError if the other side has not the token."""

    def __init__(self, connection: socket.socket, token: str, *, member: bool) -> None:
        try:
            self._box = Fernet(token)
        except ValueError:
            raise HaError("the token is incomplete: copy it from `hactl invite`") from None
        self._member = member
        self._sent = self._received = 0
        connection.settimeout(ANSWER_S)
        self._lines = connection.makefile("rwb")
        drawn = secrets.token_hex(16)
        if member:
            self._write(drawn)
            self._session = drawn
        else:
            self._session = str(self._read()) + drawn

    def send(self, **content: str) -> None:
        self._sent += 1
        self._write({"session": self._session, "member": self._member, "number": self._sent, "content": content})

    def receive(self) -> dict[str, str]:
        body = self._read()
        self._received += 1
        if self._member and self._received == 1 and body["session"].startswith(self._session):
            self._session = body["session"]  # with what the host drew
        if (body["session"], body["member"], body["number"]) != (self._session, not self._member, self._received):
            raise HaError("a message from another connection was replayed")
        if "error" in body["content"]:
            raise HaError(str(body["content"]["error"]))
        return dict(body["content"])

    def _write(self, body: object) -> None:
        try:
            self._lines.write(self._box.encrypt(json.dumps(body).encode()) + b"\n")
            self._lines.flush()
        except OSError as lost:
            raise HaError(f"the other host closed the connection ({lost})") from None

    def _read(self) -> Any:
        try:
            line = self._lines.readline(LINE_BYTES_MAX)
        except OSError as lost:
            raise HaError(f"no answer from the other host ({lost})") from None
        if not line:
            raise HaError("the other host closed the connection: the token is wrong or was already used")
        try:
            return json.loads(self._box.decrypt(line.strip(), ttl=VALID_S))
        except InvalidToken:
            raise HaError("the other host has a different token") from None


@dataclass(frozen=True, slots=True, kw_only=True)
class Invitation:
    """The member's side. `prepare`: hactl.toml for a node of that name and address; `add`: change the membership, and
    describe what was done. Both raise HaError."""

    token: str
    key: str
    prepare: Callable[[str, str], str]
    add: Callable[[str, str], str]

    def serve(self, listener: socket.socket, say: Callable[[str], None]) -> None:
        """Wait until one host has joined. Who has not the token is hung up on."""
        listener.settimeout(VALID_S)
        while True:
            try:
                connection, (address, *_) = listener.accept()
            except TimeoutError:
                raise HaError(f"no host joined within {VALID_S // 60} minutes; the token has expired") from None
            with connection:
                try:
                    channel = Channel(connection, self.token, member=True)
                    name = str(channel.receive()["name"])
                except HaError as wrong:
                    say(f"{address} was refused: {wrong}")
                    continue
                self._admit(channel, name, address, say)
                return

    def _admit(self, channel: Channel, name: str, address: str, say: Callable[[str], None]) -> None:
        try:
            say(f"sending the configuration and the cluster key to {name} ({address})")
            channel.send(config=self.prepare(name, address), key=self.key)
            channel.receive()
            say(f"{name} is running; adding it to the cluster")
            done = self.add(name, address)
        except HaError as wrong:
            channel.send(error=f"the cluster refused this host: {wrong}")
            raise
        channel.send(done=done)
        say(done)


def join_member(member: tuple[str, int], token: str, name: str, begin: Callable[[str, str], None]) -> str:
    """The new host's side; returns what the member did. `begin`: write hactl.toml and the key, start the daemons."""
    try:
        connection = socket.create_connection(member, timeout=10)
    except OSError as refused:
        raise HaError(
            f"{member[0]} does not answer on TCP port {member[1]} ({refused}): is `hactl invite` still running there?"
        ) from None
    with connection:
        channel = Channel(connection, token, member=False)
        channel.send(name=name)
        given = channel.receive()
        begin(given["config"], given["key"])
        channel.send()
        return str(channel.receive()["done"])


@click.command()
@config_option
@changing
def invite(config: Path) -> None:
    """Invite a new host into the cluster.

    The command prints a `hactl join` command with a single-use token, and waits until you have run it on the new host.

    Example: hactl invite
    """
    cluster = load(config)
    own = next(node for node in cluster.cluster.nodes if node.name == cluster.me)
    number = next_number(config)

    def addition(name: str, address: str) -> AddNode:
        # force: the cluster may need the new node for its majority, and it runs already
        return AddNode(node=name, number=number, addresses=(address,), votes_only=False, force=True)

    def add(name: str, address: str) -> str:
        return f"{change_members(addition(name, address), ANSWER_S / 2).what}: done"

    invitation = Invitation(
        token=Fernet.generate_key().decode(),
        key=Path(cluster.cluster.key_file).read_text(),
        prepare=lambda name, address: prepared(config, addition(name, address)),
        add=add,
    )
    family = socket.AF_INET6 if ":" in own.address else socket.AF_INET
    try:
        listener = socket.create_server((own.address, cluster.cluster.port), family=family)
    except OSError as wrong:
        fail(f"cannot listen on {own.address}, TCP port {cluster.cluster.port}: {wrong.strerror}", Exit.REFUSED)
    with listener:
        click.echo(f"On the new host, as root, within {VALID_S // 60} minutes:")
        port = "" if cluster.cluster.port == DEFAULT_PORT else f" --port {cluster.cluster.port}"
        click.echo(f"  hactl join {own.address}{port} --token {invitation.token}")
        invitation.serve(listener, click.echo)


@click.command()
@click.argument("address")
@click.option("--token", required=True, help="The token that `hactl invite` printed.")
@click.option("--port", default=DEFAULT_PORT, show_default=True, help="TCP port on which `hactl invite` listens.")
@changing
def join(address: str, token: str, port: int) -> None:
    """Join this host to a cluster.

    First run `hactl invite` on a node of the cluster. It prints the ADDRESS and the token.

    Example: hactl join 192.0.2.11 --token TOKEN
    """
    if CONFIG.exists():
        with suppress(HaError):
            cluster = load(CONFIG).cluster
            if any(address in node.addresses for node in cluster.nodes) and call(GetStatus()).quorum:
                unchanged(f"this host is already in cluster {cluster.name}")
        fail(f"{CONFIG} exists: this host is already in a cluster. Nothing was changed", Exit.USAGE)
    ensure_units()
    here = Remote(os.uname().nodename)

    def begin(config: str, key: str) -> None:
        click.echo("received the configuration and the cluster key")
        start([here], {CONFIG.with_name("cluster.key"): key, CONFIG: config})

    click.echo(join_member((address, port), token, here.target, begin))
    wait_until_complete(here)
