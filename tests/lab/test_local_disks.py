"""A volume mirrored on the local disks of n1 and n2, with its mirror witness on n3. The lab has no target."""

import pytest

from hwlab.checker.gather import kernel_failure
from hwlab.cluster.client import degraded
from hwlab.cluster.faults import inject
from hwlab.cluster.setup import serve, status, wait_until
from hwlab.machines.guests import Guest
from hwlab.machines.topology import HostRole
from hwlab.runner.drillfile import load_drill
from hwlab.runner.programs.plan import Settings
from tests.lab.labs import WritingClient, assert_all_there, assert_programs_valid, assert_valid, served_lab, server

pytestmark = pytest.mark.lab
MIB = 1 << 20
DRILLS = (
    *("local-kill-primary", "local-pause-primary", "local-pause-backup", "local-pause-witness"),
    *("local-cut-replication", "local-cut-partner", "local-kill-in-resync"),
    *("local-return-primary-backup", "local-return-primary-witness", "local-return-backup-primary"),
    *("local-return-backup-witness", "local-return-witness-primary", "local-return-witness-backup"),
    *("local-upgrade", "local-memory-pressure", "local-fail-disk"),
)
"""test_stock_drills.py kills and reboots the host of each role."""


@pytest.fixture(scope="module")
def lab(request):
    with served_lab("disks", request.param) as made:
        yield made


def volume(lab):
    return status(lab.with_role(HostRole.NODE))["volumes"][0]


def disk_file(lab, node):
    return next(iter(Guest(lab=lab.name, spec=lab.topology.hosts[node], topology=lab.topology).disks))


def differing_mib(first, second):
    """Each leg has its own label and bitmap in the first 4 MiB, and a partition table in the last one."""
    with first.open("rb") as one, second.open("rb") as other:
        places = range(first.stat().st_size // MIB - 1)
        return [place for place in places if one.read(MIB) != other.read(MIB) and place >= 4]


def assert_legs_equal(lab):
    serve(lab, print)
    node = server(lab)
    wait_until(lambda: "resync" not in node.sh("cat /proc/mdstat"), "md to be idle")
    node.sh("hactl volume stop v1", timeout_s=60)
    differing = differing_mib(disk_file(lab, "n1"), disk_file(lab, "n2"))
    node.sh("hactl volume check v1 && hactl volume start v1", timeout_s=120)
    assert differing == []


def await_writes(lab):
    lab.hosts["c1"].sh("date | dd of=/mnt/v1/probe conv=fsync", timeout_s=90)


@pytest.mark.parametrize("lab", ["local"], indirect=True)
def test_the_volume_and_its_snapshots_survive_the_death_of_either_server(lab):
    """test_stock.py has the failover of a mirror without snapshots."""
    client = lab.hosts["c1"]
    client.sh("echo old >/mnt/v1/deleted")
    for verb in ("stop", "snapshot enable", "start", "snapshot create"):
        lab.hosts["n1"].sh(f"hactl volume {verb} v1", timeout_s=90)
    client.sh("rm /mnt/v1/deleted", timeout_s=90)
    first = server(lab)
    assert sorted(volume(lab)["hosts"].values()) == ["n1", "n2", "n3"]
    wait_until(lambda: first.sh("cat /sys/block/md_*/md/dev-*/state").count("write_mostly") == 1, "reads to be local")
    writer = WritingClient(client)
    for _ in ("as the primary", "as the backup node"):
        inject("kill", first)
        await_writes(lab)
        wait_until(lambda: degraded(volume(lab)), "the status to show the lost leg")
        serve(lab, print)
        assert {server(lab).name, first.name} == {"n1", "n2"}
    assert_all_there(client, writer.end()["acknowledged"])
    wait_until(lambda: client.sh("cat /mnt/v1/.snapshots/*/deleted | uniq") == "old", "the snapshot", every_s=1)
    assert_legs_equal(lab)
    assert not any(kernel_failure(host.console()) for host in lab.hosts.values())


@pytest.mark.parametrize("lab", ["local"], indirect=True)
def test_real_programs_get_no_errors(lab):
    """This is the short form of test_programs.py. The previous test has enabled snapshots."""
    assert_programs_valid(lab, Settings(moves=6, crashes=2))


@pytest.mark.long
@pytest.mark.independent
@pytest.mark.parametrize(
    ("lab", "name"),
    [pytest.param(load_drill(name).topology, name, id=name) for name in DRILLS],
    indirect=["lab"],
    scope="module",
)
def test_a_drill_is_valid_and_leaves_equal_legs(lab, name):
    assert_valid(lab, name)
    assert_legs_equal(lab)
