"""No client can fill the pool of a volume with the default protection, and only the one that tries is stopped."""

import json
import re

import pytest

from hwlab.checker.gather import kernel_failure
from hwlab.cluster.setup import serve, wait_until
from tests.lab.labs import HERE, WritingClient, served_lab, server
from tests.lab.test_local_disks import volume
from tests.lab.test_sick_disks import DEFAULT_KERNEL
from tests.lab.test_snapshot_drills import names, snapshot

pytestmark = [pytest.mark.lab, pytest.mark.long, pytest.mark.independent]
TOPOLOGY = """
base = "default"
luns.v1.size_mb = {size_mib}
volume = {{ snapshots = true, fs = "{fstype}" }}
timing = {{ overdue_ms = 5000, lease_ms = 5900, daemon_hang_ms = 6000 }}
hosts.n1 = {{ kernel = "{kernel}", memory_mb = 1024 }}
hosts.n2 = {{ kernel = "{kernel}", memory_mb = 1024 }}
hosts.n3 = {{ kernel = "{kernel}", memory_mb = 1024 }}
hosts.c1.memory_mb = 768
hosts.c2 = {{ role = "client", addresses = {{ mgmt = "10.77.0.22", lan = "10.77.1.22" }} }}
"""
OVERWRITES = {
    "sequential": "dd if=/dev/zero of=/mnt/v1/image bs=1M count=900 conv=notrunc,fsync status=none",
    "scattered": "python3 /run/scattering_client.py /mnt/v1/image 16128",
}
HAS_USER_QUOTAS = """import ctypes, sys
sys.exit(ctypes.CDLL(None).quotactl(0x80000400, sys.argv[1].encode(), 0, ctypes.create_string_buffer(4)))"""
"""This is Q_GETFMT for USRQUOTA, which fails while they are off."""
SAMPLE = 'for mib in 0 9 50 99; do dd if="$1" bs=1M skip=$mib count=1 iflag=direct status=none; done | md5sum'


@pytest.fixture(
    scope="module",
    params=[("6.1", "ext4", 1), ("6.12", "ext4", 8), (DEFAULT_KERNEL, "xfs", 1)],
    ids=lambda chosen: "linux{}_{}_{}gib".format(*chosen),
)
def lab(request, tmp_path_factory):
    """One file has blocks in all of the pool but 400 MiB."""
    kernel, fstype, gib = request.param
    topology = tmp_path_factory.mktemp("lab") / "space.toml"
    text = TOPOLOGY.format(kernel=kernel, fstype=fstype, size_mib=gib << 10)
    topology.write_text(text.replace(f'kernel = "{DEFAULT_KERNEL}", ', ""))
    with served_lab("space61", str(topology)) as made:
        wait_until(lambda: names(made), "the first scheduled snapshot", every_s=1)
        assert volume(made)["adaptive_protection"]
        snapshot(made, "schedule v1 none")
        for host in (server(made), made.hosts["c1"]):
            host.command.put({"/run/scattering_client.py": HERE / "scattering_client.py"})
        made.hosts["c2"].sh("mountpoint -q /mnt/v1 || { mkdir -p /mnt/v1; mount -t nfs4 10.77.1.50:/ /mnt/v1; }")
        snapshot(made, f"remove v1 {names(made)[-1]} --and-older")
        image, mib = "/srv/v1/export/image", {1: 600, 8: 7000}[gib]
        server(made).sh(
            f"fallocate -l {mib}M {image} && python3 /run/scattering_client.py {image} 999999", timeout_s=400
        )
        yield made
        assert not any(kernel_failure(host.console()) for host in made.hosts.values())


def problems(lab):
    found = json.loads(lab.hosts["n3"].sh("hactl status --json", check=False, timeout_s=60))["problem_details"]
    return [(each["code"], each["text"], each["step"]) for each in found if each["code"].startswith(("volume", "snap"))]


@pytest.mark.parametrize("pattern", OVERWRITES)
def test_an_overwrite_stops_only_its_client_and_the_step_of_the_status_makes_room(lab, pattern):
    heavy, primary, epoch = lab.hosts["c1"], server(lab), volume(lab)["epoch"]
    name = snapshot(lab, "create v1").split()[1]
    before = heavy.sh(SAMPLE, "/mnt/v1/image")
    light = WritingClient(lab.hosts["c2"], f"/mnt/v1/{pattern}")
    try:
        assert "Read-only file system" in heavy.sh(f"! {OVERWRITES[pattern]} 2>&1", timeout_s=300)
        wait_until(lambda: any("unusually large" in step for *_, step in problems(lab)), "the advice", 90, 1)
    finally:
        print(primary.sh("journalctl -u hactld -o short-precise | tail -n 25; dmesg | tail -n 8; dmsetup status"))
        print(problems(lab), volume(lab)["snapshots"])
        light.end()
    [(code, text, step)] = problems(lab)
    assert (code, volume(lab)["epoch"]) == ("volume-full", epoch)
    assert text.endswith("it is read-only for 10.77.1.21") and step.startswith("enlarge its disks")
    assert heavy.sh(SAMPLE, f"/mnt/v1/.snapshots/{name}/image") == before

    if pattern == "scattered":
        lab.hosts["n3"].sh("hactl volume move v1", timeout_s=120)
        epoch = volume(lab)["epoch"]
        assert "Read-only file system" in heavy.sh(f"! {OVERWRITES['sequential']} 2>&1", timeout_s=300)
        wait_until(lambda: any("unusually large" in step for *_, step in problems(lab)), "the advice", 90, 1)
        [(code, _, step)] = problems(lab)
        assert (code, volume(lab)["epoch"]) == ("volume-full", epoch)

    command, mib = re.search(r"`(hactl volume snapshot remove .*?)` frees (\d+) MiB", step).groups()
    free_bytes = volume(lab)["snapshots"]["free_bytes"]
    lab.hosts["n3"].sh(command, timeout_s=120)
    probe = "dd if=/dev/urandom of=/mnt/v1/image bs=64k count=1 conv=notrunc,fsync && echo written"
    wait_until(lambda: heavy.sh(probe, check=False) == "written", "writes to work again", 60, 1)
    wait_until(lambda: not volume(lab)["snapshots"]["count"], "the status to be current", 60, 1)
    assert volume(lab)["snapshots"]["free_bytes"] - free_bytes >= int(mib) << 20
    assert volume(lab)["epoch"] == epoch


@pytest.mark.only("6.1_")
def test_a_restore_keeps_the_quotas_and_the_exported_directories_of_the_label(lab):
    node, name = server(lab), snapshot(lab, "create v1").split()[1]
    for client in ("c1", "c2"):
        lab.hosts[client].sh("umount /mnt/v1")
    node.sh(
        "hactl volume stop v1 && hactl volume set v1 --mount-options usrquota && hactl volume start v1", timeout_s=240
    )
    home = "/srv/v1/export/people/home"
    server(lab).sh(f"install -d -o 2001 -g 2002 -m 2750 {home}")
    node.sh("hactl export add v1 /people/home '10.77.1.0/24(rw)'", timeout_s=120)
    node.sh(
        f"hactl volume stop v1 && hactl volume snapshot restore v1 {name} --yes && hactl volume start v1", timeout_s=240
    )
    serve(lab, print)
    assert server(lab).sh(f"stat -c '%u %g %a' {home}") == "2001 2002 2750"
    server(lab).sh('python3 -c "$1" "$(findmnt -no SOURCE /srv/v1)"', HAS_USER_QUOTAS)
