"""`hactl cluster reboot` loses its hactld."""

from unittest.mock import Mock

import pytest

from hactl.cli.hosts import power
from hactl.errors import CommandFailed, Exit
from hactl.protocol.rolling import RebootProgress
from tests.hactl.cli.examples import run


@pytest.mark.parametrize(
    ("shuts_down", "code", "says"), [(True, 0, "this host is rebooting"), (False, 4, "the order stays in force")]
)
def test_the_loss_of_hactld_is_an_error_unless_this_host_reboots(monkeypatch, shuts_down, code, says):
    gone = CommandFailed("cannot connect: run `systemctl start hactld`", Exit.UNREACHABLE)
    monkeypatch.setattr(power, "call", Mock(side_effect=[RebootProgress(step="n1 reboots"), gone]))
    monkeypatch.setattr(power, "host_shuts_down", lambda: shuts_down)
    done = run("cluster", "reboot")
    assert done.exit_code == code and says in done.output
    assert ("systemctl start" in done.output) != shuts_down
