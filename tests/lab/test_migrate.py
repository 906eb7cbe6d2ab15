"""A plain kernel NFS server hands its data and its clients over to hactl, as docs/manual/migrate.md describes."""

from __future__ import annotations

import json
import re
import subprocess
import time
from collections.abc import Iterator
from typing import Any

import pytest

from hwlab.cluster.setup import start_cluster, start_statd, status, wait_for_leader, wait_until, wait_until_serving
from hwlab.machines.guests import key_file
from hwlab.machines.protocols import Host, Lab
from hwlab.machines.ssh import in_parallel
from tests.lab.labs import HERE, fresh_lab

pytestmark = [pytest.mark.lab, pytest.mark.long]

ADDRESS = "10.77.1.50"
EXPORTS = """\
/srv/data/home      10.77.1.0/24(rw,sync,no_subtree_check,no_root_squash)
/srv/data/projects  10.77.1.0/24(rw,sync,no_subtree_check,no_root_squash,fsid=7)
/srv/data/archive   *(ro,no_subtree_check)
"""
BOUND = "/srv/bound 10.77.1.0/24(ro,no_subtree_check)\n"
BIND = """set -e; mkdir -p /srv/data/team /srv/bound; cd /srv/data/team
echo members >file; chgrp 2500 file; chmod 640 file; mount --bind /srv/data/team /srv/bound"""
ADD_USER = "groupadd --gid 2500 team && useradd --uid 1500 --gid users --groups team anna"
READ_AS_USER = "setpriv --reuid 1500 --regid 100 --clear-groups dd if=/mnt/bound/file iflag=direct bs=4k status=none"
"""The client does not send the group that may read the file, so only the server can know it."""
WRITTEN = ("/mnt/home", "/mnt/projects")
VERSIONS = {"c1": "4.2", "c2": "3"}
SERVER_UNITS = "rpcbind.socket rpcbind rpc-statd nfs-server nfs-mountd nfsdcld proc-fs-nfsd.mount run-rpc_pipefs.mount"
START_SERVER = f"""set -e
systemctl --quiet unmask {SERVER_UNITS}
modprobe nfsd
mkdir -p /run/rpc_pipefs
mountpoint -q /run/rpc_pipefs || mount -t rpc_pipefs sunrpc /run/rpc_pipefs
systemctl start nfs-server rpc-statd
systemctl is-active nfsdcld
echo Y >/proc/fs/nfsd/v4_end_grace || true
echo Y >/proc/fs/lockd/nlm_end_grace || true
ip address add {ADDRESS}/24 dev lan
"""
# Each script gets two empty LUNs, makes a file system, and prints its device. The logical volume has a striped and a
# linear segment, and the stripe unit of XFS pads every record of its log.
LAYOUTS = {
    "whole": 'mkfs.ext4 -q "$1" && tune2fs -o journal_data_writeback,nobarrier "$1" >&2 && echo "$1"',
    "partition": """echo 'start=4099, size=800000' | sfdisk --quiet "$1" && udevadm settle &&
        mkfs.xfs -q -l su=256k "$1-part1" >&2 && echo "$1-part1" """,
    "lvm": """{ vgcreate vg0 "$1" "$2" && lvcreate --stripes 2 --size 40m --name data vg0 &&
        lvextend --stripes 1 --size +300m vg0/data && mkfs.ext4 -q /dev/vg0/data; } >&2 && echo /dev/vg0/data""",
}
EMPTY = """set -e
ip address del 10.77.1.50/24 dev lan || true
if mountpoint -q /srv/data; then exportfs -ua; umount /srv/data; fi
dmsetup remove_all
for disk; do wipefs -qaf "$disk"; dd if=/dev/zero of="$disk" bs=1M count=5 oflag=direct status=none; done
udevadm settle
for disk; do blockdev --rereadpt "$disk"; done
"""


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with fresh_lab("migrate", "migrate") as made:
        wait_for_leader(start_cluster(made, print))
        yield made


def nodes_of(lab: Lab) -> list[Host]:
    return [lab.hosts[name] for name in ("n1", "n2", "n3")]


def primary(lab: Lab) -> Host:
    return lab.hosts[status(nodes_of(lab))["volumes"][0]["server"]]


def make_data(lab: Lab, layout: str) -> str:
    """Returns the device, which the old server has mounted. The nodes see it as they would after a boot."""
    old, disks = lab.hosts["old"], [lab.disks[name].device for name in ("v1", "v1b")]
    old.sh(EMPTY, *disks)
    device = old.sh(LAYOUTS[layout], *disks, timeout_s=120).strip()
    fill = """set -e; mkdir -p /srv/data; mount "$1" /srv/data; cd /srv/data; mkdir home projects archive .ha
        echo old >archive/file; head -c 60M /dev/urandom >archive/large; chmod 751 .; sync"""
    old.sh(fill, device, timeout_s=120)
    look = 'for disk; do blockdev --rereadpt "$disk"; done; udevadm settle; vgchange --activate y'
    in_parallel(lambda node: node.sh(look, *disks, timeout_s=120), nodes_of(lab))
    return device


def manual(lab: Lab, device: str) -> list[str]:
    """The scripts of the page, with the names of the lab."""
    page = (HERE.parents[1] / "docs/manual/migrate.md").read_text()
    names = {"192.0.2.": "10.77.1.", "nfs1": "old", "eth0": "lan", "/dev/vg0/data": device}
    for theirs, ours in (names | {"/dev/sdc": lab.disks["label"].device}).items():
        page = page.replace(theirs, ours)
    return [re.sub(r"^   ", "", block, flags=re.MULTILINE) for block in re.findall(r"```sh\n(.*?)```", page, re.DOTALL)]


def allow_ssh(lab: Lab, host: Host, to: Host) -> None:
    config = f"Host {to.name}\nHostName {to.addresses['mgmt']}\nStrictHostKeyChecking accept-new\n".encode()
    host.command.put(
        {"/root/.ssh/id_ed25519": key_file(lab.name).read_bytes(), "/root/.ssh/config": config}, mode=0o600
    )


class MigratingClient:
    def __init__(self, host: Host, rival: str) -> None:
        self.host, self.version = host, VERSIONS[host.name]
        if self.version == "3":
            start_statd(host)
        mount = 'mkdir -p /mnt/$2 && mount -t nfs -o "vers=$1,hard" "$3:/srv/data/$2" /mnt/$2'
        for export in ("home", "projects", "archive"):
            host.sh(mount, self.version, export, ADDRESS, timeout_s=120)
        host.command.put({"/run/client.py": HERE / "migrating_client.py"})
        argv = ["python3", "/run/client.py", host.name, rival, "/mnt/archive/file", *WRITTEN]
        self._process = host.command.start(argv, stdin=subprocess.PIPE)
        assert self._process.stdout is not None and self._process.stdout.readline() == b"locked\n"

    def _report(self, line: bytes = b"\n") -> Any:
        assert self._process.stdin is not None and self._process.stdout is not None
        self._process.stdin.write(line)
        self._process.stdin.flush()
        report = json.loads(self._process.stdout.readline())
        assert not report["errors"], f"{self.host.name}: {report}"
        return report

    def pause_s(self) -> float:
        """Waits until it writes, and the server refuses it the rival's locks. Returns the longest wait of a write."""
        reports = [self._report()]

        def works() -> bool:
            reports.append(self._report())
            first, last = reports[0], reports[-1]
            contended = {directory for report in reports[1:] for directory in report["refused"]}
            return contended == set(WRITTEN) and all(
                last["written"][directory] > first["written"].get(directory, 0) + 4 for directory in WRITTEN
            )

        wait_until(works, f"{self.host.name} to write, and to be refused the locks of its rival", 150, every_s=1)
        return float(max(report["pause_s"] for report in reports))

    def stop(self) -> dict[str, int]:
        """Returns the number of records in each directory. It keeps its locks, which its rival may still try."""
        return dict(self._report(b"stop\n")["written"])

    def end(self) -> None:
        self._process.communicate(timeout=60)


def remove(lab: Lab) -> None:
    lab.hosts["n1"].sh("hactl volume stop v1 && hactl volume remove v1 --yes", timeout_s=120)
    wait_until(lambda: not status(nodes_of(lab))["volumes"], "the nodes to forget the volume")


def ready(lab: Lab) -> None:
    assert lab.topology.volume is not None
    wait_until_serving(lab.topology.volume, nodes_of(lab))


def test_clients_keep_their_mounts_locks_and_writes_through_the_migration_and_a_failover(lab: Lab) -> None:
    old, n1 = lab.hosts["old"], lab.hosts["n1"]
    prepare, plan, adopt, hand_over, retire, give_back, resume = manual(lab, make_data(lab, "partition"))
    plan, adopt = (f"{command.rstrip()} --accept-risk" for command in (plan, adopt))  # The file system is XFS.
    allow_ssh(lab, old, n1)
    allow_ssh(lab, n1, old)
    old.sh(f"{BIND}; mkdir -p /etc/exports.d; {ADD_USER}")
    old.command.put({"/etc/exports": EXPORTS.encode(), "/etc/exports.d/bound.exports": BOUND.encode()})
    old.sh(START_SERVER, timeout_s=120)
    clients = [MigratingClient(lab.hosts[name], rival) for name, rival in (("c1", "c2"), ("c2", "c1"))]

    def pauses(event: str) -> None:
        measured = in_parallel(lambda client: f"NFSv{client.version} {client.pause_s():.1f} s", clients)
        print(f"client pause, {event}: {', '.join(measured)}")
        assert in_parallel(lambda client: client.host.sh(READ_AS_USER, timeout_s=120), clients) == ["members"] * 2

    for client in clients:
        mount = 'mkdir -p /mnt/bound && mount -t nfs -o "vers=$1,hard" "$2:/srv/bound" /mnt/bound'
        client.host.sh(mount, client.version, ADDRESS, timeout_s=120)
    pauses("on the old server")
    n1.sh(prepare, timeout_s=120)
    print(n1.sh("cat /root/survey"))
    refused = n1.command.run(["sh", "-c", adopt], timeout_s=180, check=False)
    assert refused.status == 1 and b"add --accept-change groups." in refused.stderr, (refused.text, refused.stderr)
    assert "UID 1500" in refused.text
    assert "NO registered reservation keys" in n1.sh('sg_persist --in --read-keys "$1"', lab.disks["label"].device)
    in_parallel(lambda node: node.sh(ADD_USER, timeout_s=120), nodes_of(lab))
    planned = n1.command.run(["sh", "-c", plan], timeout_s=180, check=False)
    print(planned.text, planned.stderr.decode())
    assert planned.status == 1 and b"is mounted on some host" in planned.stderr
    assert planned.text.count("it exports /srv/data/") == 3 and "it exports /srv/bound -dir=/team " in planned.text

    command = n1.command.start(["sh", "-c", f"exec 2>&1\n{adopt}"])
    assert command.stdout is not None
    for line in command.stdout:
        print(line.decode(), end="")
        if b"waiting: " in line:
            break
    pauses("while the command waits")
    began_s = time.monotonic()
    old.sh(hand_over, timeout_s=120)
    print(f"the old server's steps took {time.monotonic() - began_s:.1f} s")
    print(command.communicate(timeout=180)[0].decode())
    assert command.returncode == 0
    ready(lab)
    pauses("migration")
    old.sh(retire)

    failed = primary(lab)
    failed.power.off()
    wait_until(lambda: status(nodes_of(lab))["volumes"][0]["server"] not in (None, failed.name), "a failover")
    pauses("failover")
    failed.power.on()
    ready(lab)
    pauses("afterwards")
    assert lab.hosts["c1"].command.run(["touch", "/mnt/archive/new"], check=False).status != 0

    written = {client.host.name: client.stop() for client in clients}
    for client in clients:
        client.end()
        client.host.sh("umount /mnt/bound", timeout_s=120)
    n1.sh(give_back, timeout_s=120)
    old.sh(resume, timeout_s=120)
    for name, counts in written.items():
        for directory, count in counts.items():
            records = old.sh('cat "$1"', f"{directory.replace('/mnt', '/srv/data')}/{name}").split()
            assert records == [str(number) for number in range(count)]
    for client in clients:
        assert client.host.sh("stat -f /mnt/home >/dev/null && ls /mnt/home", timeout_s=180).split() == ["c1", "c2"]
        client.host.sh("umount /mnt/home /mnt/projects /mnt/archive", timeout_s=120)
    old.sh("systemctl stop nfs-server")


@pytest.mark.parametrize("layout", LAYOUTS)
def test_the_data_is_fenced_and_comes_back_unchanged(lab: Lab, layout: str) -> None:
    old, n1, disk = lab.hosts["old"], lab.hosts["n1"], lab.disks["v1"].device
    device = make_data(lab, layout)
    describe = 'cd "$1" && stat -c "%a %U" . && ls -A && md5sum archive/*'
    before = old.sh(describe, "/srv/data")
    adopt = f"hactl volume adopt v1 {device} --label-disk {lab.disks['label'].device} --address {ADDRESS}/24 "
    adopt += "--scope old --clients 10.77.1.0/24 --reuse-name --accept-risk"

    def refused(command: str) -> str:
        done = n1.command.run(["sh", "-c", command], timeout_s=180, check=False)
        assert done.status != 0, done.text
        return done.stderr.decode()

    assert "is mounted on some host" in refused(adopt)
    old.sh("touch /srv/data/archive/file && umount /srv/data")
    outside = f"dd if={disk} bs=1M count={int(layout != 'whole')} iflag=direct status=none | md5sum"
    metadata = old.sh(outside)
    print(n1.sh(f"{adopt} --plan", timeout_s=180), n1.sh(adopt, timeout_s=180))
    assert "already been adopted" in n1.sh(adopt)
    ready(lab)
    for name in ("v1", "v1b") if layout == "lvm" else ("v1",):
        rewrite = 'dd if="$1" of="$1" bs=4k count=1 skip=99999 seek=99999 iflag=direct oflag=direct'
        assert old.command.run(["sh", "-c", rewrite, "-", lab.disks[name].device], check=False).status != 0
    primary(lab).sh("echo first >/srv/v1/export/home/file")
    n1.sh("hactl volume move v1", timeout_s=120)
    server = primary(lab)
    assert server.sh(describe, "/srv/v1/export") == before
    assert server.sh("stat -c %a /srv/v1; cat /srv/v1/export/home/file").split() == ["700", "first"]
    if layout != "partition":
        options = "cat /proc/fs/ext4/$(basename $(realpath $(findmnt -no SOURCE /srv/v1/export)))/options"
        assert {"barrier", "data=ordered"} <= set(server.sh(options).split())
    for command in ("grow v1", "snapshot create v1"):
        assert "was adopted" in refused(f"hactl volume {command}")
    overwrite = f"hactl volume add v2 {disk} --address 10.77.1.51/24 --export none --format --force"
    assert "holds the data of the adopted volume v1" in refused(overwrite)
    n1.sh("hactl volume stop v1 && hactl volume check v1", timeout_s=180)
    assert "never erases" in refused("hactl volume remove v1 --wipe --yes")
    remove(lab)
    assert "NO registered reservation keys" in old.sh('sg_persist --in --read-keys "$1"', disk)
    assert old.sh(outside) == metadata
    old.sh("udevadm settle")  # udev reads the partitions anew after sg_persist has closed the disk.
    old.sh('mount "$1" /srv/data && echo second >>/srv/data/home/file && sync', device)
    assert old.sh(describe, "/srv/data") == before
    assert old.sh("cat /srv/data/home/file").split() == ["first", "second"]
