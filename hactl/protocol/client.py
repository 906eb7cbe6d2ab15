"""Sends requests to hactld on this node. `hactl/api/server.py` describes the lines on the socket."""

from __future__ import annotations

import json
import socket
from collections.abc import Iterator, Mapping
from typing import Any, TypeVar

from hactl.errors import CommandFailed, Exit, HaError, NoAnswer, RequestRefused
from hactl.protocol.codec import DaemonRequest, decode_refusal

R = TypeVar("R")
SOCKET = "/run/hactl/hactl.sock"
_SLACK_S = 20.0
"""hactld needs up to half of this to wait until all nodes have stored an order."""
_SEE_LOG = "see `journalctl -u hactld`"


def call(request: DaemonRequest[R], timeout_s: float | None = None) -> R:
    """Returns the reply. Raises what hactld raised, or CommandFailed if it does not answer."""
    for reply in stream(request, timeout_s or request.time_limit_s() + _SLACK_S):
        return reply
    raise CommandFailed(f"hactld closed the connection without an answer; {_SEE_LOG}", Exit.UNKNOWN)


def stream(request: DaemonRequest[R], timeout_s: float | None = None) -> Iterator[R]:
    """Yields replies until hactld closes the connection."""
    return map(request.parse_reply, exchange(request.VERB, request.to_args(), timeout_s))


def exchange(verb: str, args: Mapping[str, str], timeout_s: float | None) -> Iterator[Any]:
    """Yields the JSON of each reply."""
    try:
        with socket.socket(socket.AF_UNIX) as sock:
            sock.settimeout(timeout_s)
            sock.connect(SOCKET)
            sock.sendall(json.dumps({"verb": verb, "args": args}).encode() + b"\n")
            with sock.makefile("rb") as lines:
                for line in lines:
                    answer = json.loads(line)
                    if not answer["ok"]:
                        raise _error(answer)
                    yield answer["result"]
    except PermissionError as error:
        raise CommandFailed(f"no permission to use {SOCKET}: run this command as root", Exit.USAGE) from error
    except TimeoutError as error:
        raise CommandFailed(f"hactld did not answer within {timeout_s} s; {_SEE_LOG}", Exit.UNKNOWN) from error
    except ValueError as error:
        text = f"hactld closed the connection in the middle of an answer; {_SEE_LOG}"
        raise CommandFailed(text, Exit.UNKNOWN) from error
    except OSError as error:
        text = f"cannot connect to {SOCKET} ({error.strerror}): run `systemctl start hactld`"
        raise CommandFailed(text, Exit.UNREACHABLE) from error


def _error(answer: Mapping[str, Any]) -> HaError:
    if answer["kind"] == RequestRefused.__name__:
        return decode_refusal(answer["error"], answer.get("code"))
    return (NoAnswer if answer["kind"] == NoAnswer.__name__ else HaError)(answer["error"])
