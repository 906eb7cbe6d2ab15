"""A snapshot pool that the previous release has created is served by both releases during a rolling upgrade."""

import pytest

from hwlab.cluster.faults import inject
from hwlab.cluster.setup import serve, status, wait_until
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


def assert_status_is_right(lab, asked, older):
    """Both releases must notice the loss of the third host and its return, whichever of them is the primary."""

    def codes():
        return {each["code"] for each in status([asked])["problem_details"]}

    wait_until(lambda: not codes(), "no problem", 120, 1)
    older.sh("hactl status --check")
    lab.hosts["n3"].power.off()
    wanted = {"node-unreachable", "reported" if server(lab) is older else "mirror-degraded"}
    wait_until(lambda: codes() == wanted, f"the problems {wanted}", 60, 1)
    print(asked.sh("! hactl status --check"), older.sh("! hactl status --check"))
    lab.hosts["n3"].power.on()
    wait_until(lambda: not codes(), "the return of n3", 180, 1)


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
        assert_status_is_right(lab, asked=newer, older=older)
        move(lab)
        contents.add()
        assert_status_is_right(lab, asked=newer, older=older)
        for node in (lab.hosts["n3"], older):
            inject("this-release", node)
        wait_until(lambda: "metadata_percent" in (volume(lab)["snapshots"] or ()), "the new hactld", 180, 1)
        contents.check()
        move(lab)
        contents.add()
        wait_until(lambda: volume(lab)["adaptive_protection"], "the default protection", every_s=1)
        newer.sh(hold, timeout_s=60)
