"""The conditions that a drill reads from `hactl status --json`."""

import pytest

from hwlab.cluster.client import parse_status
from hwlab.runner.conditions import in_status
from hwlab.runner.drillfile import ExpectStep


@pytest.mark.parametrize(
    ("condition", "node", "server", "met"),
    [
        ("drained", {"drained": True}, "n1", True),
        ("drained", {"drained": True}, "n2", False),
        ("drained", {"drained": True, "ready": True}, "n1", False),
        ("drained", {}, "n1", False),
        ("fenced", {"state": "revoked"}, "n1", True),
        ("fenced", {"state": "overdue"}, "n1", False),
        ("settled", {"state": "revoked"}, "n1", True),
        ("settled", {"state": "revoked", "reasons": ["unreachable"]}, "n1", False),
        ("settled", {"daemon": "gone"}, "n1", False),
    ],
)
def test_a_condition_about_a_node(condition, node, server, met):
    table = {
        "leader": "n1",
        "nodes": [{"name": "n2", "state": "alive", "daemon": "ok", "ready": False, **node}],
        "volumes": [{"name": "v1", "state": "serving", "server": server}],
    }
    _, shows = in_status(ExpectStep(expect=condition), ("n2",))
    assert shows(parse_status(table, "v1")) is met
