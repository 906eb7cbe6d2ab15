"""Runs a command line on a simulated host. `hactl` is the shipped command, and waits in virtual time."""

from __future__ import annotations

import json
import shlex
import time
from collections.abc import Iterator, Mapping
from unittest.mock import patch

from click.testing import CliRunner

from hactl.cli.main import main
from hactl.protocol import client
from hactl.protocol.codec import RootRequest, encode

from .host import Host


def shell(host: Host, line: str, *, exit_code: int = 0) -> str:
    """Returns the output. Every question is answered with yes."""
    match shlex.split(line):
        case ["hactl", *args]:
            return _hactl(host, args, exit_code)
        case ["systemctl", "restart", "hactld"]:
            host.daemon.kill()
            host.daemon.start()
        case ["fsfreeze", "--unfreeze", path]:
            host.kernel.mounts[path.removeprefix("/srv/")].frozen = False
        case _:
            raise AssertionError(f"the simulation has no `{line}`")
    return ""


def _hactl(host: Host, args: list[str], exit_code: int) -> str:
    cluster = host.cluster

    def exchange(verb: str, values: Mapping[str, str], timeout_s: float | None) -> Iterator[object]:
        kind = host.daemon.handlers.router.kinds[verb]
        reply = cluster.call(
            host, kind.from_args({**values, "by": "root"} if issubclass(kind, RootRequest) else values)
        )
        yield json.loads(json.dumps(encode({} if reply is None else reply)))

    clock = {"sleep": lambda seconds: cluster.run(seconds * 1000), "monotonic": lambda: cluster.world.now / 1000}
    with patch.object(client, "exchange", exchange), patch.multiple(time, **clock):
        result = CliRunner().invoke(main, args, input="y\n", catch_exceptions=False)
    assert result.exit_code == exit_code, result.output
    return result.output
