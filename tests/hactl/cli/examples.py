"""What tests of the commands share: how to run one, and what hactld may answer."""

from __future__ import annotations

from typing import Any

from click.testing import CliRunner, Result

from hactl.cli.main import main
from tests.hactl.api.examples import status
from tests.hactl.cluster.examples import SERVED


def run(*args: str) -> Result:
    return CliRunner().invoke(main, list(args))


INIT = ["init", "demo", "--node", "n1=1,192.0.2.11", "--node", "n2=2,192.0.2.12"]

STATE = status(**SERVED)
CONFIG_STATE: dict[str, Any] = STATE["config"]
