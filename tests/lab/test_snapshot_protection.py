"""Nothing that a client does destroys a protected snapshot. The tests judge by the files that a client reads."""

import json
import re

import pytest

from hwlab.checker.gather import kernel_failure
from hwlab.cluster.faults import inject
from hwlab.cluster.setup import serve, wait_until
from hwlab.errors import LabError
from hwlab.machines.ssh import in_parallel
from hwlab.machines.topology import HostRole
from tests.lab.labs import served_lab, server
from tests.lab.test_local_disks import assert_legs_equal, volume
from tests.lab.test_sick_disks import DEFAULT_KERNEL, write_topology
from tests.lab.test_snapshot_drills import USER, names, snapshot

pytestmark = [pytest.mark.lab, pytest.mark.long, pytest.mark.independent]
MIB = 1 << 20
SERVICE = b"[Service]\nExecStart=sleep infinity\n[Install]\nWantedBy=hactl-volume@v1.target\n"
SUMS = 'echo 3 >/proc/sys/vm/drop_caches; cd "/mnt/v1/$1" && find data -type f -exec md5sum {} + | sort -k 2'


@pytest.fixture(
    scope="module",
    params=[("6.1", "ext4"), ("6.12", "xfs"), (DEFAULT_KERNEL, "ext4")],
    ids=lambda chosen: "linux{}_{}".format(*chosen),
)
def booted(request, tmp_path_factory):
    kernel, fstype = request.param
    lines = [f"hosts.{node}.disks_mb = [{400 if fstype == 'xfs' else 256}]" for node in ("n1", "n2")]
    topology = write_topology(
        tmp_path_factory.mktemp("lab"), "localsnap", *lines, f'volume.fs = "{fstype}"', kernel=kernel
    )
    with served_lab(f"keep{kernel.replace('.', '')}", topology) as made:
        wait_until(lambda: names(made), "the first scheduled snapshot", every_s=1)
        assert volume(made)["adaptive_protection"]
        snapshot(made, "schedule v1 none")
        yield made
        assert not any(kernel_failure(host.console()) for host in made.hosts.values())


@pytest.fixture
def lab(booted):
    """The volume is empty, and has no snapshot."""
    serve(booted, print)
    snapshot(booted, "protect v1 --days 7")
    for name in names(booted):
        snapshot(booted, f"remove v1 {name} --force")
    await_writable(booted)
    client(booted, "rm -rf /mnt/v1/*; install -d -o 1000 /mnt/v1/data")
    return booted


def client(lab, script, *arguments, **options):
    return lab.hosts["c1"].sh(script, *arguments, timeout_s=300, **options)


def await_writable(lab):
    probe = "dd if=/dev/zero of=/mnt/v1/probe bs=64k count=1 conv=fsync && rm /mnt/v1/probe && echo written"
    wait_until(lambda: client(lab, probe, check=False) == "written", "writes to work again", 90, 1)


def size_mib(lab):
    """What a user other than root can store in the empty volume."""
    wait_until(lambda: not volume(lab)["snapshots"]["protected"], "the status to be current", every_s=1)
    return int(client(lab, "df -m --output=avail /mnt/v1 | tail -n 1"))


def write(lab, paths, mib, options="conv=notrunc,fsync"):
    """Returns the errors. Each MiB is different."""
    block = 'yes "$RANDOM $RANDOM $file" | dd of=$file iflag=fullblock bs=1M status=none'
    script = f"cd /mnt/v1/data; for file in {paths}; do {block} count={mib} {options} 2>&1; done; true"
    return client(lab, f'{USER} bash -c "$1"', script)


def create(lab):
    name = snapshot(lab, "create v1 --keep 64").split()[1]
    wait_until(lambda: name in client(lab, "ls /mnt/v1/.snapshots"), "the snapshot to appear", every_s=1)
    return name


def rows(lab):
    return {row["name"]: row for row in json.loads(snapshot(lab, "list v1 --json"))}


def sums(lab, name=""):
    wait_until(lambda: name in client(lab, "ls /mnt/v1/.snapshots"), "the snapshot to appear", 90, 1)
    return client(lab, SUMS, name and f".snapshots/{name}")


def await_status(lab, pattern):
    shown = []

    def found():
        shown.append(lab.hosts["n3"].sh("hactl status 2>&1", check=False, timeout_s=60))
        return re.search(pattern, shown[-1])

    try:
        wait_until(found, f"the status to say {pattern}", 120, every_s=1)
    finally:
        print(shown[-1])
    assert "Nothing is wrong" not in shown[-1]
    return re.search(pattern, shown[-1])


def restore(lab, name):
    """Gets the old files back, and checks the volume while it is stopped."""
    await_status(lab, r"`hactl volume snapshot remove v1 \w+.*` frees \d+ MiB")
    node = server(lab)
    client(lab, "umount /mnt/v1")
    node.sh("hactl volume stop v1", timeout_s=120)
    assert "is clean" in node.sh("hactl volume check v1", timeout_s=300)
    node.sh(f"hactl volume snapshot restore v1 {name} --yes && hactl volume start v1", timeout_s=300)
    serve(lab, print)


@pytest.mark.only("6.1_", "xfs")
def test_a_client_overwrites_a_well_filled_volume_three_times_with_a_failover_in_between(lab):
    mib = size_mib(lab) * 8 // 100
    assert write(lab, "{0..9}", mib) == ""
    first, before = create(lab), sums(lab)
    assert write(lab, "0", 1) == ""
    second, changed, epoch = create(lab), sums(lab), volume(lab)["epoch"]
    for attempt in range(3):
        assert "Read-only file system" in write(lab, "{0..9}", mib)
        assert volume(lab)["epoch"] == epoch
        await_status(lab, "it is (read-only|full), because its protected snapshots")
        assert (sums(lab, first), sums(lab, second)) == (before, changed)
        if attempt == 0:
            inject("kill", server(lab))
            serve(lab, print)
        elif attempt == 1:
            lab.hosts["n3"].sh("hactl volume move v1", timeout_s=120)
        epoch = volume(lab)["epoch"]
    restore(lab, second)
    assert sums(lab) == changed
    lab.hosts["n3"].sh(await_status(lab, r"`(hactl volume snapshot remove v1 \w+)`")[1], timeout_s=120)
    await_writable(lab)
    assert (sums(lab, first), sums(lab, second)) == (before, changed)


@pytest.mark.parametrize("days", [7, 0])
@pytest.mark.only("6.1_ext4-7", "xfs-7", "7.2_ext4-0")
def test_copying_a_directory_back_does_not_remove_its_snapshot(lab, days):
    size = size_mib(lab)
    snapshot(lab, f"protect v1 --days {days}")
    client(lab, f"{USER} mkdir /mnt/v1/data/lost")
    assert write(lab, "lost/{0..9}", size * 45 // 1000) + write(lab, "other", size * 35 // 100) == ""
    name, before = create(lab), sums(lab)
    client(lab, "rm -r /mnt/v1/data/lost")
    errors = client(lab, f"! {USER} cp -a /mnt/v1/.snapshots/{name}/data/lost /mnt/v1/data/ 2>&1")
    print(errors)
    assert "No space left" in errors and "Input/output" not in errors
    assert sums(lab, name) == before
    restore(lab, name)
    assert sums(lab) == before


@pytest.mark.only("xfs", "7.2_")
def test_a_volume_that_a_client_has_filled_can_be_emptied_also_after_a_failover(lab):
    size = size_mib(lab)
    assert write(lab, "old", size // 3) == ""
    name, before = create(lab), sums(lab)
    client(lab, "rm /mnt/v1/data/old")
    fill = "! dd if=/dev/zero of=/mnt/v1/$1 bs=1M count=$2 conv=fsync 2>&1"
    assert "No space left" in client(lab, fill, "new", str(size))
    await_status(lab, "it is full, because its protected snapshots")
    inject("kill", server(lab))
    assert "No space left" in client(lab, fill, "more", str(size))
    client(lab, "rm -f /mnt/v1/new /mnt/v1/more")
    wait_until(lambda: write(lab, "again", size // 4) == "", "the space to return", every_s=1)
    serve(lab, print)
    assert sums(lab, name) == before


@pytest.mark.only("6.1_", "xfs")
def test_a_pool_that_fills_up_despite_read_only_exports_keeps_its_snapshots_and_synced_writes(lab):
    """A program on the primary does not use the exports."""
    size = size_mib(lab)
    assert write(lab, "large", size * 7 // 10) == ""
    name, before, primary = create(lab), sums(lab), server(lab)
    client(lab, "echo acknowledged | dd of=/mnt/v1/synced conv=fsync")
    wait_until(lambda: notes(lab)["ballast_blocks"], "the ballast", every_s=1)
    for node in ("n1", "n2"):
        lab.hosts[node].command.put({"/etc/systemd/system/writer.service": SERVICE})
        lab.hosts[node].sh("systemctl add-wants hactl-volume@v1.target writer.service", timeout_s=60)
    overwrite = f"dd if=/dev/zero of=/srv/v1/export/data/large bs=1M count={size * 7 // 10} conv=notrunc oflag=sync"
    primary.sh(f"! {overwrite}", timeout_s=300)
    await_status(lab, "it is read-only, because its protected snapshots")
    serve(lab, print)
    assert (sums(lab, name), client(lab, "cat /mnt/v1/synced")) == (before, "acknowledged")
    await_service(lab, "inactive")
    restore(lab, name)
    assert sums(lab) == before
    snapshot(lab, f"remove v1 {names(lab)[-1]}")
    await_service(lab, "active")
    for node in ("n1", "n2"):
        lab.hosts[node].sh("systemctl disable --now writer.service", timeout_s=60)


def on_all_nodes(lab, script):
    in_parallel(lambda node: node.sh(script, timeout_s=60), lab.with_role(HostRole.NODE))


def is_silent(node):
    return node.sh("journalctl -u hactl-nodewatch | grep -o 'hactld [a-z]*->[a-z]*' | tail -n 1").endswith("absent")


def start_in_client(lab, script):
    """Its output is in /run/unattended when it has ended."""
    client(lab, "rm -f /run/unattended")
    wrapped = f'{USER} sh -c "$0" >/run/unattended.part 2>&1; mv /run/unattended.part /run/unattended'
    client(lab, 'systemd-run --quiet --collect sh -c "$1" "$2"', wrapped, script)


def await_client(lab):
    wait_until(lambda: client(lab, "ls /run/unattended", check=False), "the client's program to end", 180, 1)
    return client(lab, "cat /run/unattended")


@pytest.mark.only("7.2_")
def test_a_pool_that_fills_up_without_any_hactld_keeps_its_snapshots_and_synced_writes(lab):
    mib = size_mib(lab) * 7 // 10
    assert write(lab, "large", mib) == ""
    name, before, primary = create(lab), sums(lab), server(lab)
    wait_until(lambda: notes(lab)["ballast_blocks"], "the ballast", every_s=1)
    on_all_nodes(lab, "systemctl stop hactld")
    try:
        wait_until(lambda: is_silent(primary), "hactld to count as silent", 60, 1)
        client(lab, "echo acknowledged | dd of=/mnt/v1/synced conv=fsync")
        start_in_client(lab, f"dd if=/dev/zero of=/mnt/v1/data/large bs=1M count={mib} conv=notrunc oflag=sync")
        wait_until(lambda: "out_of_data_space" in primary.sh("dmsetup status"), "the pool to fill up", 120, 1)
    finally:
        on_all_nodes(lab, "systemctl start hactld")
    assert "Read-only file system" in await_client(lab)
    await_status(lab, "it is (read-only|full), because its protected snapshots")
    serve(lab, print)
    assert (sums(lab, name), client(lab, "cat /mnt/v1/synced")) == (before, "acknowledged")
    restore(lab, name)
    assert sums(lab) == before


@pytest.mark.only("6.1_")
def test_copying_a_directory_back_without_any_hactld_does_not_remove_its_snapshot(lab):
    size = size_mib(lab)
    snapshot(lab, "protect v1 --days 0")
    assert write(lab, "{0..9}", size * 6 // 100) == ""
    name, before, primary = create(lab), sums(lab), server(lab)
    client(lab, f"rm /mnt/v1/data/*; {USER} mkdir /mnt/v1/data/new; ls -l /mnt/v1/.snapshots/{name}/data")
    wait_until(lambda: not rows(lab)[name]["protected"], "the listing to be forgotten", 120, 2)
    on_all_nodes(lab, "systemctl stop hactld")
    try:
        wait_until(lambda: is_silent(primary), "hactld to count as silent", 60, 1)
        start_in_client(lab, f"cp -a /mnt/v1/.snapshots/{name}/data/. /mnt/v1/data/new/ && sync -f /mnt/v1")
        with pytest.raises(LabError, match="the pool to fill up"):
            wait_until(lambda: "out_of_data_space" in primary.sh("dmsetup status"), "the pool to fill up", 30, 1)
    finally:
        on_all_nodes(lab, "systemctl start hactld")
    assert "No space left" in await_client(lab)
    serve(lab, print)
    assert sums(lab, name) == before


def await_service(lab, state):
    wait_until(
        lambda: server(lab).sh("systemctl is-active writer", check=False) == state, f"an {state} service", every_s=1
    )


def notes(lab):
    script = 'dd if="/dev/hactl/$1-data" bs=16k skip=2 count=1 iflag=direct status=none | grep -ao "$2" | head -n 1'
    return json.loads(server(lab).sh(script, volume(lab)["uuid"], '{"catalog_offset.*"damaged":[a-z]*}'))


@pytest.mark.only("7.2_")
def test_only_a_snapshot_that_frees_space_is_removed_and_the_list_says_how_much(lab):
    size = size_mib(lab)
    snapshot(lab, "protect v1 --days 0")
    assert write(lab, "kept", 2) == ""
    older = [create(lab) for _ in range(3)]
    assert write(lab, "large", size * 6 // 10) == ""
    newest, epoch = create(lab), volume(lab)["epoch"]
    assert write(lab, "large", 20) == ""
    listed = rows(lab)
    assert listed[newest]["frees_bytes"] // MIB in (20, 21) and all(
        listed[name]["frees_bytes"] < 2 * MIB for name in older
    )
    assert write(lab, "large", size * 6 // 10) == ""
    assert (names(lab), volume(lab)["epoch"]) == (older, epoch)
    await_status(lab, "snapshots were removed for lack of space")
    assert "snapshot protect v1 --adaptive" in lab.hosts["n3"].sh("hactl doctor", check=False, timeout_s=180)


@pytest.mark.only("6.1_")
def test_held_and_young_snapshots_outlast_commands_and_restoring_the_newest_can_be_repeated(lab):
    made = [create(lab) for _ in range(4)]
    snapshot(lab, f"hold v1 {made[0]}")
    lab.hosts["n3"].sh("hactl volume move v1", timeout_s=120)
    assert "is removed" not in snapshot(lab, "create v1")
    assert made[1] in snapshot(lab, "create v1 --keep 1 --plan") and len(names(lab)) == 5
    lock = f"/run/hactl/nfs/v1/snapshot-readers/{made[2]}"
    script = f"mkdir -p $(dirname {lock}); flock -s {lock} hactl volume snapshot create v1 --keep 1"
    newest = server(lab).sh(script, timeout_s=120).splitlines()[-1].split()[1]
    assert names(lab) == [made[0], made[2], newest]
    assert "is held" in lab.hosts["n3"].sh(f"! hactl volume snapshot remove v1 {made[0]} 2>&1")
    client(lab, "touch /mnt/v1/unfinished && umount /mnt/v1")
    node = server(lab)
    for _ in range(2):
        node.sh("hactl volume stop v1 && hactl volume snapshot restore v1 newest --yes", timeout_s=180)
        node.sh("hactl volume start v1", timeout_s=120)
        server(lab).sh("test ! -e /srv/v1/export/unfinished")
    serve(lab, print)
    assert [row["discarded"] for row in rows(lab).values()] == [False, False, False, True, True]
    assert_legs_equal(lab)
