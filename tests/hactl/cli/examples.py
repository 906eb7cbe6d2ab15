"""What tests of the commands share: how to run one, and what hactld may answer."""

from __future__ import annotations

from typing import Any

from click.testing import CliRunner, Result

from hactl.cli.main import main
from hactl.cluster.messages.reports import member_state
from tests.hactl.api.examples import status
from tests.hactl.cluster.examples import SERVED


def run(*args: str) -> Result:
    return CliRunner().invoke(main, list(args))


INIT = ["init", "demo", "--node", "n1=1,192.0.2.11", "--node", "n2=2,192.0.2.12"]

STATE = status(**SERVED)
CONFIG_STATE: dict[str, Any] = STATE["config"]


def with_disks(volume):
    """Adds the list `disks`, as hactld derives it from `mirror`."""
    disks = [
        {"wwid": wwid, "node": None, "state": member_state(text), "reachable": member_state(text) == text}
        for wwid, text in volume["mirror"].items()
    ]
    return {**volume, "disks": disks}
