"""The storage refuses all writes to a volume's data for a while, as an array with a full thin pool does.

LIO has no sense code for a lack of space. So the writes fail for real, and the test adds the message that the kernel
logs for DATA PROTECT 27h/07h.
"""

from contextlib import contextmanager

import pytest

from hwlab.cluster.setup import status, wait_until, wait_until_serving
from hwlab.machines.topology import HostRole
from tests.lab.labs import history, served_lab, server

pytestmark = [pytest.mark.lab, pytest.mark.long]

# The third line of each table maps the sectors behind the labels.
RELOAD = """
modprobe dm-flakey
for name in $(dmsetup ls --target delay | cut -f1); do
    dmsetup table $name | sed -E "3s/(linear|flakey) ([0-9:]+ [0-9]+).*/$1/" | dmsetup load $name
    dmsetup resume --noudevsync $name
done
"""
LOG = """
disk=$(lsblk -ndo PKNAME $(findmnt -no SOURCE /srv/v1))
refuse="echo critical space allocation error, dev $disk, sector 8192 >/dev/kmsg"
sh -c "$refuse"
systemd-run --unit refusals sh -c "while sleep 1; do $refuse; done"
"""


@pytest.fixture(scope="module")
def lab():
    with served_lab("fullpool", "late") as made:
        yield made


@contextmanager
def full_pool(lab):
    primary, target = server(lab), lab.hosts["san1"]
    primary.sh(LOG)
    target.sh(RELOAD, r"flakey \2 0 1 1 error_writes")
    try:
        yield
    finally:
        target.sh(RELOAD, r"linear \2")
        primary.sh("systemctl stop refusals")


def test_the_volume_stays_names_the_cause_and_is_served_again_without_damage(lab):
    client, nodes, primary = lab.hosts["c1"], lab.with_role(HostRole.NODE), server(lab)
    client.sh("echo kept >/mnt/v1/before && sync /mnt/v1/before")
    takeovers = [entry for entry in history(primary) if entry["kind"] == "takeover"]

    def volume():
        return status(nodes)["volumes"][0]

    epoch = volume()["epoch"]
    with full_pool(lab):
        primary.sh("for name in 1 2 3; do touch /srv/v1/export/$name; sync -f /srv/v1; done; true")
        wait_until(lambda: volume()["epoch"] >= epoch + 4, "several attempts to mount the volume", 60)
        assert volume()["fault"] == "no-space"
        assert "thin pool" in primary.sh("! hactl status --check")
    client.sh("echo written >/mnt/v1/after && sync /mnt/v1/after", timeout_s=60)
    wait_until_serving(lab.topology.volume, nodes)
    wait_until(lambda: volume()["problems"] == [], "a status without problems", 60)
    assert primary.sh("cat /srv/v1/export/before /srv/v1/export/after").split() == ["kept", "written"]
    assert [entry for entry in history(primary) if entry["kind"] == "takeover"] == takeovers
