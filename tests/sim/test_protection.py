"""The label's value for adaptive protection is negative, and the messages between nodes reject such numbers."""

from dataclasses import replace

import pytest

from fencing.label import ADAPTIVE

from .cluster import Cluster
from .outages import status_on
from .test_storage import running

pytestmark = pytest.mark.sim


def test_every_node_shows_a_served_volume_with_adaptive_protection(monkeypatch):
    plain = Cluster._label
    monkeypatch.setattr(Cluster, "_label", lambda *given: replace(plain(*given), protect_days=ADAPTIVE))
    with running() as cluster:
        shown = [status_on(host).volumes[0] for host in cluster.hosts.values()]
    assert {(each.is_served, each.adaptive_protection, each.protect_days) for each in shown} == {(True, True, None)}
