"""Hosts with local disks are restored from snapshots, or die while a disk is replaced."""

import hashlib
import os
import re
import subprocess
import time

import pytest

from fencing.devices._disk import LABEL_OFFSETS
from hwlab.cluster.setup import serve, status, wait_until
from hwlab.machines.guests import host_dir
from tests.lab.labs import WritingClient, fresh_lab, server
from tests.lab.test_local_disks import assert_legs_equal, await_writes, disk_file, volume
from tests.lab.test_sick_disks import write_topology

pytestmark = [pytest.mark.lab, pytest.mark.long, pytest.mark.independent]
NODES = ("n1", "n2", "n3")
EIGHT_TIB_MB = 8 << 20
RELEASE_FOR_SHUTDOWN = "PYTHONPATH=/usr/lib/hactl python3 -P -m hactl.cli.hosts.shutdown --timeout 60 --final"


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    disks = [f"hosts.{node}.disks_mb = [128, 128, {EIGHT_TIB_MB}]" for node in ("n1", "n2")]
    with fresh_lab("accidents", write_topology(tmp_path_factory.mktemp("lab"), "local", *disks, kernel="6.12")) as made:
        made.up(print)
        made.hosts["n2"].sh("dd if=/dev/urandom of=/dev/ubdb bs=1M seek=8 count=100 iflag=fullblock conv=fsync")
        serve(made, print)
        yield made


def test_new_legs_are_equal_without_a_first_copy_although_one_disk_was_used_before(lab):
    assert "are identical" in server(lab).sh("hactl volume compare v1", timeout_s=120)
    assert_legs_equal(lab)


def copy_disks(source, target):
    target.mkdir(exist_ok=True)
    subprocess.run(["cp", "--sparse=always", *source.glob("*.cow"), *source.glob("disk1.img"), target], check=True)


def restore(lab, folder, names):
    for name in NODES:
        lab.hosts[name].power.off()
    for name in names:
        copy_disks(folder / name, host_dir(lab.name, name))


def await_problem(lab, text):
    wait_until(lambda: text in str(status([lab.hosts["n3"]])), f"the status to say {text!r}", 240, every_s=2)
    print(shown := lab.hosts["n3"].sh("hactl status"))
    return shown


def test_two_restored_hosts_are_recognized_and_never_overwrite_the_newer_leg(lab, tmp_path):
    n1, n2, n3 = (lab.hosts[name] for name in NODES)
    serve(lab, print)
    lab.hosts["c1"].sh("umount /mnt/v1")
    for node in (n1, n2, n3):
        node.sh("sync")
    for node in (n1, n2, n3):
        node.power.pause()
    for name in ("n2", "n3"):
        copy_disks(host_dir(lab.name, name), tmp_path / name)
    serve(lab, print)
    lab.hosts["c1"].sh("head -c 20M /dev/urandom >/mnt/v1/later && umount /mnt/v1", timeout_s=90)
    n1.sh("hactl volume move v1", timeout_s=90)
    serve(lab, print)
    lab.hosts["c1"].sh("umount /mnt/v1")

    restore(lab, tmp_path, ("n2", "n3"))
    newer = hashlib.sha256(disk_file(lab, "n1").read_bytes()).digest()
    lab.up(print)
    n2.sh("ip route add unreachable 10.77.2.11")  # The newer leg is the last disk to appear.
    await_problem(lab, "waits a moment for leg")
    n2.sh("ip route delete unreachable 10.77.2.11")
    await_problem(lab, "from different times")
    times = re.compile(r"leg n[12]\S* (?:has|does not answer, and had) the data of (.*?) UTC")
    wait_until(lambda: len(set(times.findall(n3.sh("hactl status")))) == 2, "the times of both legs", 60, every_s=1)
    assert volume(lab)["server"] is None

    restore(lab, tmp_path, ("n2", "n3"))
    n2.power.on()
    n3.power.on()
    await_problem(lab, "'state': 'serving'")
    n1.power.on()
    assert "hactl volume retry-leg v1 n1 --overwrite" in await_problem(lab, "writes that the volume lacks")
    assert "--overwrite erases them" in n3.sh("! hactl volume retry-leg v1 n1 2>&1")
    assert hashlib.sha256(disk_file(lab, "n1").read_bytes()).digest() == newer
    n3.sh("hactl volume retry-leg v1 n1 --overwrite --yes", timeout_s=90)
    assert_legs_equal(lab)


@pytest.mark.parametrize("end", ["stop", "shutdown"])
def test_a_leg_that_is_restored_to_just_before_a_stop_gets_the_last_writes(lab, tmp_path, end):
    serve(lab, print)
    client, primary, backup = lab.hosts["c1"], server(lab), lab.hosts[volume(lab)["next"]]
    leg, command = disk_file(lab, backup.name), "hactl volume stop v1" if end == "stop" else RELEASE_FOR_SHUTDOWN
    primary.sh(f"hactl node drain {backup.name}", timeout_s=60)  # Otherwise the shutdown would be a planned move.

    def label():
        with leg.open("rb") as disk:
            return [os.pread(disk.fileno(), 4096, offset) for offset in LABEL_OFFSETS]

    before = label()  # The snapshot must have the last label that is written while the volume is served.
    wait_until(lambda: all(map(bytes.__ne__, before, label())), "a new label", every_s=0.02)
    subprocess.run(["cp", "--sparse=always", leg, tmp_path / "snapshot"], check=True)
    written = client.sh(f"head -c 8M /dev/urandom | tee /mnt/v1/{end} | sha256sum && umount /mnt/v1", timeout_s=60)
    primary.sh(command, timeout_s=90)
    for name in NODES:
        lab.hosts[name].sh("sync")
    restore(lab, tmp_path, ())
    subprocess.run(["cp", "--sparse=always", tmp_path / "snapshot", leg], check=True)
    lab.up(print)
    resume = ["hactl", "node", "resume", backup.name]
    wait_until(lambda: primary.command.run(resume, timeout_s=90, check=False).status == 0, "a leader", 180, every_s=1)
    serve(lab, print)
    primary.sh(f"hactl volume move v1 {backup.name}", timeout_s=90)
    assert client.sh(f"sha256sum </mnt/v1/{end} && rm /mnt/v1/{end}", timeout_s=60) == written
    assert_legs_equal(lab)


def test_the_volume_stays_served_when_any_host_dies_during_a_replacement(lab):
    """tests/sim/test_sick_legs.py also covers the steps that last only milliseconds."""
    n1 = lab.hosts["n1"]
    for victim, new in (("n1", "ubdc"), ("n2", "ubdb"), ("n3", "ubdc")):
        serve(lab, print)
        writer, old = WritingClient(lab.hosts["c1"]), volume(lab)["hosts"].keys()
        n1.sh("hactl volume set-mirror v1 --copy-mb-s 1")
        command = n1.command.start(["hactl", "volume", "replace-lun", "v1", "n1", f"n1:/dev/{new}", "--force"])
        wait_until(lambda: volume(lab)["copy"] and volume(lab)["next"], "the copy", 180, every_s=1)
        lab.hosts[victim].power.off()
        await_writes(lab)
        lab.hosts["n2" if victim == "n1" else "n1"].sh("hactl volume set-mirror v1 --copy-mb-s 100")
        serve(lab, print)
        wait_until(lambda: not volume(lab)["change"], "the replacement to end", every_s=1)
        command.communicate(timeout=120)
        [released] = old - volume(lab)["hosts"].keys()
        assert released not in n1.sh("hactl disk list")
        assert writer.end()["acknowledged"]


def test_a_new_volume_of_8_tib_is_redundant_at_once_and_leaves_thin_disks_thin(lab):
    serve(lab, print)
    n1, began_s = lab.hosts["n1"], time.monotonic()
    options = "--witness n3 --storage-network 10.77.2.0/24 --address 10.77.1.51/24 --clients 10.77.1.0/24 --format"
    n1.sh(f"hactl volume add v2 n1:/dev/ubdd n2:/dev/ubdd {options}", timeout_s=900)

    def redundant():
        second = status([n1])["volumes"][-1]
        return (second["name"], second["state"], second["data_on"]) == ("v2", "serving", ["n1", "n2"])

    wait_until(redundant, "two complete legs", 300, every_s=2)
    used_mib = [(host_dir(lab.name, name) / "disk3.img").stat().st_blocks >> 11 for name in ("n1", "n2")]
    print(f"redundant after {time.monotonic() - began_s:.0f} s, with {used_mib} MiB in use")
    assert max(used_mib) < EIGHT_TIB_MB / 1000
