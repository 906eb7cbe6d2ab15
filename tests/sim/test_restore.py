"""What hactld does for a volume whose restore is unfinished."""

import pytest

from hactl.errors import RequestRefused
from hactl.protocol.changes import ChangeSettings, to_json
from hactl.protocol.placement import MoveVolume
from hactl.protocol.volumes import SetVolume
from hactl.volume.settings import exports_digest

from .kernel import SimVolumeService
from .outages import status_on
from .scenario import scenario

pytestmark = pytest.mark.sim


def test_an_unfinished_restore_follows_the_volume_and_lets_no_export_in(monkeypatch):
    unfinished = True
    monkeypatch.setattr(SimVolumeService, "awaits_restore", lambda self: unfinished)
    with scenario() as cluster:
        cluster.relabel(cluster.unit, clients=())
        first, [second, *_] = cluster.serve()

        def steps():
            return [each.step for each in status_on(first).problem_details if each.code == "restore-unfinished"]

        cluster.until(steps)
        cluster.call(first, MoveVolume(volume="v1", node=second.name))
        cluster.until(lambda: any(step.endswith(f"--cancel` on {second.name}") for step in steps()))
        for replaces in (None, exports_digest((), ())):
            change = ChangeSettings(volume="v1", clients=("192.0.2.0/24",), replaces=replaces)
            with pytest.raises(RequestRefused, match="when its restore has finished"):
                cluster.call(first, SetVolume(node=second.name, change=to_json(change)))
        assert cluster.label(cluster.unit).clients == ()
        unfinished = False
        cluster.until(lambda: not steps())
