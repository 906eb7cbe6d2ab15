"""Large, lost and damaged metadata of the snapshot layer, on a shared LUN. The tests run in this order."""

import os
import time

import pytest

from hwlab.cluster.faults import inject
from hwlab.cluster.setup import serve, wait_until
from tests.lab.labs import WritingClient, assert_all_there, served_lab, server
from tests.lab.test_local_disks import volume
from tests.lab.test_recovery import VIRTUAL
from tests.lab.test_sick_disks import write_topology
from tests.lab.test_snapshot_drills import names, snapshot
from tests.lab.test_snapshot_protection import await_status, client, create, rows

pytestmark = [pytest.mark.lab, pytest.mark.long]
GIB = int(os.environ.get("SNAPSHOT_GIB", "1"))
"""The size of the large snapshot. Each GiB takes about 45 s."""
SCATTER = """
import os, sys
file, size, step = os.open("/srv/v1/image", os.O_RDWR | os.O_CREAT), int(sys.argv[1]) << 30, int(sys.argv[2]) << 16
os.posix_fallocate(file, 0, size)
for offset in range(0, size, step):
    os.pwrite(file, b"x" * 4096, offset)
os.fsync(file)
"""
POOL = """pool=$(dmsetup ls | grep -o 'hactl_thin_[0-9a-f]*-pool')
meta=/dev/$(dmsetup info -c --noheadings -o blkdevname ${pool%pool}meta)"""
THIN_LS = f"""{POOL}; dmsetup message $pool 0 reserve_metadata_snap || exit
thin_ls -m --no-headers -o DEV,EXCLUSIVE_BYTES $meta | sort -n; dmsetup message $pool 0 release_metadata_snap"""


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    lines = VIRTUAL, "volume.snapshots = true", f"luns.v1.size_mb = {(GIB + 2) << 10}"
    with served_lab("metadata", write_topology(tmp_path_factory.mktemp("lab"), "default", *lines)) as made:
        wait_until(lambda: names(made), "the first scheduled snapshot", every_s=1)
        snapshot(made, "schedule v1 none")
        yield made


def scatter(lab, every_blocks):
    server(lab).sh('python3 -c "$1" $2 $3', SCATTER, str(GIB), str(every_blocks), timeout_s=600)


def test_the_list_agrees_with_thin_ls_and_deleting_a_large_snapshot_only_pauses_the_client(lab):
    epoch = volume(lab)["epoch"]
    scatter(lab, 1)
    large = create(lab)
    scatter(lab, 97)
    other = create(lab)
    server(lab).sh("rm /srv/v1/image && sync && fstrim /srv/v1", timeout_s=300)
    began_s, listed = time.monotonic(), rows(lab)
    print(f"the list took {time.monotonic() - began_s:.1f} s")
    exclusive = [int(line.split()[1]) for line in server(lab).sh(THIN_LS, timeout_s=300).splitlines()]
    assert [row["frees_bytes"] for row in listed.values()][-2:] == exclusive[len(listed) - 1 : len(listed) + 1]
    snapshot(lab, f"remove v1 {other}")
    assert rows(lab)[large]["frees_bytes"] > (GIB << 30) * 0.95
    writer = WritingClient(lab.hosts["c1"])
    snapshot(lab, f"remove v1 {large}")
    result = writer.end()
    print(f"deleting {GIB} GiB paused the client for {result['stalls'][-1]} ms")
    assert_all_there(lab.hosts["c1"], result["acknowledged"])
    assert volume(lab)["epoch"] == epoch


def test_contents_that_a_restore_discards_after_a_crash_have_their_synced_files(lab):
    name, primary = create(lab), server(lab)
    client(lab, "echo synced | dd of=/mnt/v1/late conv=fsync")
    other = next(node for node in ("n1", "n2", "n3") if node != primary.name)
    lab.hosts[other].sh("hactl maintenance on", timeout_s=60)
    inject("kill", primary)
    lab.hosts[other].sh("hactl volume stop v1 --force", timeout_s=180)
    said = lab.hosts[other].sh(f"hactl volume snapshot restore v1 {name} --yes 2>&1", timeout_s=180)
    assert "10.77.1.21 had the volume mounted" in said
    client(lab, "umount -l /mnt/v1")
    lab.hosts[other].sh("hactl maintenance off && hactl volume start v1", timeout_s=180)
    serve(lab, print)
    wait_until(lambda: client(lab, "cat /mnt/v1/.snapshots/*/late", check=False) == "synced", "the file", 90, 1)
    client(lab, "test ! -e /mnt/v1/late")


def test_a_volume_without_its_marker_is_repaired_and_served_with_its_snapshots(lab):
    node, before = server(lab), names(lab)
    storage = node.sh(f"{POOL}; echo /dev/block/$(dmsetup table ${{pool%pool}}meta | cut -d ' ' -f 4)")
    storage = node.sh("readlink -f $1", storage)
    node.sh("hactl volume stop v1", timeout_s=120)
    node.sh("dd if=/dev/zero of=$1 bs=4k count=1 oflag=direct", storage)
    node.sh("hactl volume check v1 --repair && hactl volume start v1", timeout_s=600)
    serve(lab, print)
    assert names(lab) == before


def test_damaged_metadata_of_a_snapshot_is_reported_while_the_volume_is_served(lab):
    """The root of the newest snapshot is zeroed. A write has given the file system another root."""
    client(lab, "dd if=/dev/urandom of=/mnt/v1/old bs=1M count=1 conv=fsync")
    name, node = create(lab), server(lab)
    client(lab, "dd if=/dev/urandom of=/mnt/v1/old bs=1M count=1 conv=fsync,notrunc")
    node.sh(f'{POOL}; PYTHONPATH=/usr/lib/hactl python3 -c "$1" $meta', DAMAGE)
    lab.hosts["n3"].sh("hactl volume move v1", timeout_s=120)
    assert rows(lab)[name]["frees_bytes"] is None
    await_status(lab, "the metadata of its snapshot pool is damaged|cannot be mounted")
    await_status(lab, "the metadata of its snapshot pool is damaged")
    client(lab, "dd if=/dev/urandom of=/mnt/v1/new bs=1M count=1 conv=fsync")


DAMAGE = """
import struct, sys
from fs.mount.mirror._bitmaps import read_direct, write_direct
from fs.mount.thin.space._sharing import parse
top = struct.unpack_from("<Q", read_direct(sys.argv[1], 0, 4096), 320)[0]
_, devices, roots = parse(read_direct(sys.argv[1], top * 4096, 4096), top)
newest = max(device for device in devices if device < 1000)
write_direct(sys.argv[1], roots[devices.index(newest)] * 4096, bytes(4096))
"""
