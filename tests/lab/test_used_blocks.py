"""A mirror with snapshots copies and compares only the blocks in use, on disks with different random contents."""

import os
import re

import pytest

from fencing.devices._disk import MIB
from hwlab.cluster.setup import status, wait_until
from hwlab.machines.guests import host_dir
from tests.lab.labs import served_lab
from tests.lab.test_sick_disks import write_topology

pytestmark = [pytest.mark.lab, pytest.mark.long, pytest.mark.independent]
DISK_MIB = 1024
ADD = "hactl volume add v2 n1:ubdc n2:ubdc --witness n3 --address 10.77.1.51/24 --clients 10.77.1.0/24 --format"
SMALL_FILES = "mkdir $1 && cd $1 && for n in $(seq 200); do fallocate -l 64k $n; echo $1 $n >> $n; done && sync -f ."
"""Each file leaves most of a block of the pool unwritten."""
SUMS = "cd /srv/v2/export && find . -type f -print -o -name .snapshots -prune | sort | xargs cat | md5sum"


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    lines = [f"hosts.{node}.disks_mb = [64, {DISK_MIB}, {DISK_MIB}, {DISK_MIB}]" for node in ("n1", "n2")]
    lines.append("timing = { overdue_ms = 5000, lease_ms = 5900, daemon_hang_ms = 6000 }")
    with served_lab("used", write_topology(tmp_path_factory.mktemp("lab"), "local", *lines)) as made:
        yield made


def volume(lab):
    return status([lab.hosts["n3"]])["volumes"][-1]


def shares(lab, work, disks=(("n1", "ubdc"), ("n2", "ubdc"), ("n2", "ubdd"))):
    """Returns how much each disk has read and written during the work, as shares of its size."""

    def counters():
        rows = {(node, disk): lab.hosts[node].sh(f"cat /sys/block/{disk}/stat").split() for node, disk in disks}
        return {f"{node}:{disk}": (int(row[2]), int(row[6])) for (node, disk), row in rows.items()}

    before = counters()
    work()
    found = {
        name: [round((new - old) * 512 / (DISK_MIB * MIB), 3) for old, new in zip(before[name], now, strict=True)]
        for name, now in counters().items()
    }
    print(found)
    return found


def scramble(lab, node, number):
    with (host_dir(lab.name, node) / f"disk{number}.img").open("r+b") as image:
        image.seek(4 * MIB)
        image.writelines(os.urandom(MIB) for _ in range(DISK_MIB - 5))


def test_a_growth_copies_little_and_a_snapshot_gets_no_journal(lab):
    n1, nodes, table = lab.hosts["n1"], ("n1", "n2"), "--table '0 {} linear /dev/ubde 0'".format
    for node in nodes:
        scramble(lab, node, 4)
        lab.hosts[node].sh(f"dmsetup create growing {table(DISK_MIB << 10)}")
    n1.sh(f"{ADD.replace('ubdc', '/dev/mapper/growing').replace('v2', 'v3')} --snapshots --force", timeout_s=180)
    server = lab.hosts[volume(lab)["server"]]

    def grow():
        for node in nodes:
            lab.hosts[node].sh(f"dmsetup load growing {table(DISK_MIB << 11)} && dmsetup resume growing")
        n1.sh("hactl volume grow v3", timeout_s=180)
        wait_until(lambda: not re.search("resync", server.sh("cat /proc/mdstat")), "md to be idle", 120)

    assert max(map(max, shares(lab, grow, [(node, "ubde") for node in nodes]).values())) < 0.1
    server.sh("dd if=/dev/urandom of=/srv/v3/export/large bs=1M count=550 conv=fsync", timeout_s=180)

    append = "dd if=/dev/urandom of=/srv/v3/export/log bs=4k count=600 oflag=dsync,append conv=notrunc"
    flushes = "awk '{print $16}' /sys/block/ubde/stat"
    server.sh(f"{append} && hactl volume snapshot create v3", timeout_s=120)
    before, after = map(int, server.sh(f"{flushes} && {append} && {flushes}", timeout_s=120).split())
    assert 2 <= (after - before) / 600 < 2.4, "each commit of the pool needs two more"
    wait_until(lambda: volume(lab)["snapshots"]["count"] >= 1, "the snapshot")
    assert volume(lab)["snapshots"]["used_bytes"] < 8 * MIB
    assert "are identical" in n1.sh("hactl volume compare v3", timeout_s=300)
    n1.sh("hactl volume stop v3 && hactl volume remove v3 --yes", timeout_s=180)


def test_a_replacement_and_a_comparison_cover_only_what_files_and_snapshots_use(lab):
    n1, n2 = lab.hosts["n1"], lab.hosts["n2"]
    for node, number in (("n1", 2), ("n2", 2), ("n2", 3)):
        scramble(lab, node, number)
    created = shares(lab, lambda: print(n1.sh(f"{ADD} --snapshots --force", timeout_s=180)))
    assert max(created["n1:ubdc"]) < 0.2
    if volume(lab)["server"] != "n1":
        n1.sh("hactl volume move v2 n1", timeout_s=90)
    n1.sh("cd /srv/v2/export; dd if=/dev/urandom of=old bs=1M count=20 conv=fsync; " + SMALL_FILES, "first")
    old = n1.sh("md5sum < /srv/v2/export/old")
    snapshot = re.search(r"\d{8}T\d{6}Z", n1.sh("hactl volume snapshot create v2 && rm /srv/v2/export/old"))[0]
    n1.sh("dd if=/dev/urandom of=/srv/v2/export/new bs=1M count=30 conv=fsync")
    print(pool := volume(lab)["snapshots"])

    def compare():
        assert "are identical" in n1.sh("hactl volume compare v2", timeout_s=300)

    def replace(disk):
        print(n1.sh(f"hactl volume replace-lun v2 n2 n2:{disk} --force --yes", timeout_s=300))
        wait_until(lambda: not volume(lab)["problems"] and not volume(lab)["change"], "the replacement", every_s=1)

    assert 0.05 < shares(lab, compare)["n2:ubdc"][0] < 0.2, pool
    for node in ("n2", "n1"):  # md copies the chunks of recent writes itself, and a move clears their marks.
        n1.sh(f"hactl volume move v2 {node}", timeout_s=90)
    replaced = shares(lab, lambda: replace("ubdd"))
    assert max(replaced["n2:ubdd"]) < 0.2 and replaced["n1:ubdc"][0] + replaced["n2:ubdc"][0] < 0.2
    scramble(lab, "n2", 2)
    n1.sh("systemd-run --collect --unit writing -d bash -c 'cd /srv/v2/export; '\"$1\" - during", SMALL_FILES)
    replaced = shares(lab, lambda: replace("ubdc"))
    # What is written meanwhile adds to the used blocks, and both hactld and md read it.
    read, written = replaced["n1:ubdc"][0] + replaced["n2:ubdd"][0], replaced["n1:ubdc"][1]
    assert replaced["n2:ubdc"][1] < 0.2 and read < 0.2 + written
    n1.sh("cd /srv/v2/export; " + SMALL_FILES, "last")
    assert shares(lab, compare)["n2:ubdc"][0] < 0.2
    sums = n1.sh(SUMS)

    n1.power.off()
    wait_until(lambda: (volume(lab)["server"], volume(lab)["state"]) == ("n2", "serving"), "the failover", every_s=1)
    assert n2.sh(SUMS, timeout_s=60) == sums
    n2.sh('hactl volume snapshot mount v2 "$1"', snapshot, timeout_s=60)
    assert n2.sh("md5sum < /srv/v2.snapshot/export/old") == old
