"""A snapshot pool that the previous release has created is served by both releases during a rolling upgrade."""

import pytest

from hwlab.cluster.faults import inject
from hwlab.cluster.setup import serve, wait_until
from hwlab.image.package import ensure_previous
from tests.lab.labs import fresh_lab, server
from tests.lab.test_local_disks import volume
from tests.lab.test_snapshot_drills import Contents, names, snapshot

pytestmark = [pytest.mark.lab, pytest.mark.long]


def move(lab):
    before = server(lab).name
    wait_until(lambda: volume(lab)["ready"] and not volume(lab)["problems"], "a ready backup node", 180, 1)
    lab.hosts["n3"].sh("hactl volume move v1", timeout_s=120)
    assert server(lab).name != before


def test_both_releases_serve_the_pool_until_a_snapshot_is_held():
    with fresh_lab("snapupgrade", "localsnap") as lab:
        lab.up(print)
        serve(lab, print, ensure_previous)
        wait_until(lambda: names(lab), "the first scheduled snapshot", every_s=1)
        snapshot(lab, "schedule v1 none")
        contents, older = Contents(lab), server(lab)
        contents.add()
        newer = lab.hosts["n2" if older.name == "n1" else "n1"]
        inject("this-release", newer)
        move(lab)
        contents.add()
        hold = f"hactl volume snapshot hold v1 {names(lab)[0]}"
        assert "older release" in newer.sh(f"! {hold} 2>&1", timeout_s=60)
        move(lab)
        contents.add()
        for node in (lab.hosts["n3"], older):
            inject("this-release", node)
        wait_until(lambda: "metadata_percent" in (volume(lab)["snapshots"] or ()), "the new hactld", 180, 1)
        contents.check()
        move(lab)
        contents.add()
        assert volume(lab)["protect_days"] is None
        newer.sh(hold, timeout_s=60)
        wait_until(lambda: volume(lab)["protect_days"] == 0, "the new label", every_s=1)
