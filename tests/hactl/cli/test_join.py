"""A host joins with a token: both sides over a real connection on loopback."""

import json
import socket
import threading
from collections.abc import Callable, Iterator

import pytest
from cryptography.fernet import Fernet

from hactl.cli.hosts.join import Channel, Invitation, join_member
from hactl.errors import HaError


@pytest.fixture
def listener() -> Iterator[socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as made:
        yield made


def invite(listener: socket.socket, add: Callable[[str, str], str] = lambda name, address: f"{name} added") -> str:
    """The member waits in the background. Returns the token."""
    token = Fernet.generate_key().decode()
    invitation = Invitation(
        token=token, key="secret\n", prepare=lambda name, address: f"config for {name} at {address}", add=add
    )

    def serve() -> None:
        try:
            invitation.serve(listener, lambda line: None)
        except (HaError, OSError):
            pass  # OSError: the test has ended

    threading.Thread(target=serve, daemon=True).start()
    return token


def test_a_host_with_the_token_gets_configuration_and_key_and_is_added(listener: socket.socket) -> None:
    token, written = invite(listener), []
    done = join_member(listener.getsockname(), token, "n4", lambda config, key: written.append((config, key)))
    assert written == [("config for n4 at 127.0.0.1", "secret\n")]
    assert done == "n4 added"


def test_without_the_token_there_is_no_key_and_the_next_host_can_join(listener: socket.socket) -> None:
    token, written = invite(listener), []
    with pytest.raises(HaError, match="a different token"):
        join_member(
            listener.getsockname(), Fernet.generate_key().decode(), "evil", lambda *given: written.append(given)
        )
    assert written == []
    assert join_member(listener.getsockname(), token, "n4", lambda *given: None) == "n4 added"


def test_a_refusal_of_the_cluster_reaches_the_new_host(listener: socket.socket) -> None:
    def refuse(name: str, address: str) -> str:
        raise HaError("there is a node n4 already")

    token = invite(listener, refuse)
    with pytest.raises(HaError, match="there is a node n4 already"):
        join_member(listener.getsockname(), token, "n4", lambda *given: None)


def test_a_recorded_message_is_refused() -> None:
    token = Fernet.generate_key().decode()
    box = Fernet(token)

    def first_of_host(session: str) -> bytes:
        body = {"session": session, "member": False, "number": 1, "content": {"name": "n4"}}
        return box.encrypt(json.dumps(body).encode()) + b"\n"

    here, there = socket.socketpair()
    channel = Channel(here, token, member=True)
    there.sendall(first_of_host("what was drawn for an earlier connection"))
    with pytest.raises(HaError, match="was replayed"):
        channel.receive()
    here, there = socket.socketpair()
    channel = Channel(here, token, member=True)
    drawn = json.loads(box.decrypt(there.makefile("rb").readline().strip()))
    there.sendall(first_of_host(drawn + "host"))
    assert channel.receive() == {"name": "n4"}


def test_half_a_token_is_refused_with_a_clear_line(listener: socket.socket) -> None:
    token = invite(listener)
    with pytest.raises(HaError, match="the token is incomplete"):
        join_member(listener.getsockname(), token[:20], "n4", lambda *given: None)
