"""LUNs that are not what they should be, on real kernels and LIO: each a clear error, and nothing is written to any.

The labels are made by hactl's own code, of volumes that are to be served: the cluster would take each of them if it
could. A good volume beside them is served all the time. Whole LUNs are compared, on the machine below the target.
"""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from fencing.label import FORMAT
from hwlab.cluster import setup
from hwlab.cluster.setup import wait_until
from hwlab.machines.guests import lun_file
from hwlab.machines.protocols import Host, Lab
from hwlab.machines.ssh import Completed, in_parallel
from hwlab.machines.topology import HostRole
from tests.lab.labs import fresh_lab, power_cycle

pytestmark = [pytest.mark.lab, pytest.mark.long]

HERE = Path(__file__).parent
MIB = 1 << 20
SHRUNK_MB = 40
GARBAGE_SERIAL = "6a4ba6e00000000000000000000001"
GARBAGE = f"naa.6001405{GARBAGE_SERIAL[:25]}"
MOVED_SERIAL = "5fa1c0de4f000000000000000000004"
MOVED = f"naa.6001405{MOVED_SERIAL[:25]}"
GARBAGE_FILE, GARBAGE_MODE = "/var/lib/hwlab/garbage.img", "/run/garbage-mode"

# A label of a volume of this cluster that is to be served, as `volume add` would have made it; and what spoils it.
LABEL = """
import sys, uuid
from dataclasses import replace
sys.path.insert(0, "/usr/lib/hactl")
from pathlib import Path
from fencing.devices._disk import DiskLabels, size_bytes, wwid
from fencing.label import FORMAT, Label, encode
from hactl.config.settings import load
name, device, spoil = sys.argv[1:]
cluster = load(Path("/etc/hactl/hactl.toml")).cluster
identity = wwid(device)
label = Label(
    cluster_uuid=cluster.uuid, cluster_name=cluster.name, volume=name, volume_uuid=str(uuid.uuid4()), epoch=3,
    wanted="started", wwids=(identity,), fstype="ext4", address="10.77.1.60/24", clients=("10.77.1.0/24",), lease_s=10,
    grace_s=10, seq=1, member=0, sizes=(size_bytes(device),),
)
labels = DiskLabels(device, identity)
copies = [label, label]
if spoil == "claimed":
    copies[1] = replace(label, cluster_uuid=str(uuid.uuid4()), cluster_name="theirs", volume_uuid=str(uuid.uuid4()))
for slot, each in enumerate(copies):
    block = bytearray(encode(each))
    if spoil == "newer":
        block[16] = FORMAT + 1
    labels._write_block(bytes(block), slot)
labels.close()
"""

# The unit of a name gets another identity, over the same medium.
RENAMED = """
import sys
import rtslib_fb as lio
lio.RTSRoot._preferred_dbroot = "/etc/target"
root = lio.RTSRoot()
[target] = root.targets
[group] = target.tpgs
[old] = [each for each in root.storage_objects if each.name == sys.argv[1]]
[number] = [lun.lun for lun in group.luns if lun.storage_object.name == sys.argv[1]]
medium = old.udev_path
old.delete()
unit = lio.LUN(group, number, lio.BlockStorageObject(sys.argv[1], dev=medium, wwn=sys.argv[2]))
for acl in group.node_acls:
    lio.MappedLUN(acl, number, unit)
"""


@dataclass
class Bench:
    """`before`: what the LUNs held when everything was set up."""

    lab: Lab
    before: dict[str, str]

    @property
    def nodes(self) -> list[Host]:
        return self.lab.with_role(HostRole.NODE)

    def hactl(self, *arguments: str) -> Completed:
        return self.nodes[0].command.run(["hactl", *arguments], timeout_s=90, check=False)

    def device(self, name_or_wwid: str, host: str = "n1") -> str:
        """Not by link: udev may have dropped it while the target was away."""
        wwid = self.lab.disks[name_or_wwid].wwid if name_or_wwid in self.lab.disks else name_or_wwid
        find = f"for d in /sys/class/block/sd*; do grep -qs {wwid} $d/device/wwid && echo /dev/${{d##*/}}; done; true"
        return self.lab.hosts[host].sh(find)

    def keys(self, device: str) -> list[dict[str, Any]]:
        return list(json.loads(self.hactl("keys", device, "--json").stdout))

    def digests(self) -> dict[str, str]:
        """Of every LUN but the good one, as the target wrote it to the files of this machine."""
        found = {lun: _digest(lun_file(self.lab.name, lun)) for lun in self.lab.disks if lun != "good"}
        return found | {"garbage": self.lab.hosts["san1"].sh(f"sha256sum < {GARBAGE_FILE}").split()[0]}

    def label(self, name: str, device: str, spoil: str) -> None:
        self.nodes[0].command.run(["python3", "-c", LABEL, name, device, spoil], timeout_s=60)

    def add(self, device: str, *more: str) -> Completed:
        options = ["--address", "10.77.1.70/24", "--clients", "10.77.1.0/24", "--format"]
        return self.hactl("volume", "add", "v9", device, *options, *more)

    def reserve(self, device: str, key: str) -> None:
        """n2 has it with this key, whatever key it had before, and without a moment between them."""
        out = "sg_persist --no-inquiry --out"
        register = f"{out} --register-ignore --param-sark={key} {device}"  # again after a unit attention
        reserve = f"{out} --reserve --param-rk={key} --prout-type=5 {device}"
        self.lab.hosts["n2"].sh(f"{register} || {register}; {reserve}")

    def assert_reported_on_every_node(self, *words: str) -> None:
        for node in self.nodes:

            def reported(node: Host = node) -> bool:
                return any(all(word in line for word in words) for line in setup.status([node])["problems"])

            wait_until(reported, f"{node.name} to report {words}")

    def assert_nobody_takes_it(self, name: str) -> None:
        """Not even on request; the good volume is served all the time."""
        self.hactl("volume", "start", name, "--timeout", "3")
        for node in self.nodes:
            volumes = {each["name"]: each for each in setup.status([node])["volumes"]}
            assert name not in volumes or volumes[name]["server"] is None, volumes
            assert volumes["good"]["state"] in ("serving", "reclaiming"), volumes

    def assert_untouched(self, *but: str) -> None:
        now = self.digests()
        changed = {lun for lun, digest in self.before.items() if digest != now[lun]}
        assert changed <= set(but)


def _digest(path: Path) -> str:
    """Of a sparse file, by its data and their places."""
    summed = hashlib.sha256()
    with path.open("rb") as file:
        for at in range(0, os.fstat(file.fileno()).st_size, MIB):
            block = file.read(MIB)
            if any(block):
                summed.update(at.to_bytes(8, "big") + block)
    return summed.hexdigest()


@pytest.fixture(scope="module")
def bench() -> Iterator[Bench]:
    with fresh_lab("wronginputs", str(HERE / "wrong_inputs.toml")) as lab:
        lab.up(print)
        made = Bench(lab, {})
        setup.install(made.nodes, print)
        setup.wait_for_disks(lab, made.nodes)
        setup.configure(lab, made.nodes, print)
        spoil(made)
        in_parallel(setup.start_daemons, made.nodes)
        setup.wait_for_leader(made.nodes)
        serve_good(made)
        yield made


def spoil(bench: Bench) -> None:
    """Before any daemon runs: labels on the LUNs, and then what became of the LUNs."""
    for name in ("newer", "shrunk", "moved", "claimed", "taken"):
        bench.label(name, bench.device(name), name)
    in_parallel(lambda node: node.sh("iscsiadm -m session -u"), bench.nodes)
    target = bench.lab.hosts["san1"]
    target.sh("sync")
    target.power.off()
    os.truncate(lun_file(bench.lab.name, "shrunk"), SHRUNK_MB * MIB)
    power_cycle(target)
    target.sh("until systemctl is-active --quiet hwlab-target; do sleep 0.2; done")
    target.command.run(["python3", "-c", RENAMED, "moved", MOVED_SERIAL], timeout_s=60)
    target.command.put({"/root/garbage_guest.py": HERE / "garbage_guest.py"})
    target.sh(f"mkdir -p /var/lib/hwlab; truncate -s 48M {GARBAGE_FILE}; echo ones > {GARBAGE_MODE}")
    garbage = f"python3 /root/garbage_guest.py {GARBAGE_FILE} {GARBAGE_SERIAL} {GARBAGE_MODE}"
    target.sh(f"{garbage} 2> /var/log/garbage.log < /dev/null")
    in_parallel(lambda node: node.sh("timeout 40 /usr/lib/hwlab/iscsi-login.sh"), bench.nodes)
    luns = [*(name for name in bench.lab.disks if name != "moved"), MOVED, GARBAGE]
    wait_until(
        lambda: all(bench.device(lun, node.name) for lun in luns for node in bench.nodes), "the LUNs on both nodes"
    )
    # It would be taken as soon as nobody else has reserved it.
    bench.reserve(bench.device("taken", "n2"), "0x77")
    bench.before = bench.digests()


def serve_good(bench: Bench) -> None:
    wait_until(lambda: bench.hactl("node", "list").stdout.count(b"alive") == 2, "both nodes to be alive")
    options = ["--address", "10.77.1.50/24", "--clients", "10.77.1.0/24", "--format"]
    added = bench.hactl("volume", "add", "good", bench.device("good"), *options)
    assert added.status == 0, added.stderr

    def served() -> bool:
        volumes = setup.status(bench.nodes)["volumes"]
        return [each["state"] for each in volumes if each["name"] == "good"] == ["serving"]

    wait_until(served, "the good volume to be served", 90)


WRONG = {
    "newer": [f"format {FORMAT + 1}, but this hactl supports only formats up to {FORMAT}", "upgrade hactl"],
    "shrunk": [f"it shrank to {SHRUNK_MB * MIB} bytes", f"it had {48 * MIB} when"],
    "claimed": ["belong to different volumes", 'cluster "demo"', 'cluster "theirs"'],
    "moved": ["the label of volume moved", f"is {MOVED}", "got another identity"],
}


@pytest.mark.parametrize("name", WRONG)
def test_a_lun_that_is_not_what_its_label_says_is_named_and_left_alone(bench: Bench, name: str) -> None:
    bench.assert_reported_on_every_node(*WRONG[name])
    bench.assert_nobody_takes_it(name)
    device = bench.device(MOVED if name == "moved" else name)
    refused = bench.add(device)
    assert refused.status == 1 and b"not empty" in refused.stderr, refused
    looked = bench.hactl("preflight", device, "--read-mib", "4", "--json")
    assert looked.status in (3, 5), looked
    assert bench.keys(device) == []
    bench.assert_untouched()


@pytest.mark.parametrize("answer", ["ones", "noise", "odd length", "text", "zeros"])
def test_a_device_that_answers_with_garbage_is_refused_and_not_written(bench: Bench, answer: str) -> None:
    """Its label would do: the volume is to be served, and every node tries."""
    if answer == "ones":
        bench.label("garbage", bench.device(GARBAGE), "")
        bench.before = bench.digests()
    bench.lab.hosts["san1"].sh(f"echo '{answer}' > {GARBAGE_MODE}")
    device = bench.device(GARBAGE)
    shown = bench.hactl("keys", device)
    if answer == "zeros":  # which says that nobody is registered; every command then succeeds, and does nothing
        assert shown.status == 0, shown
    else:
        assert shown.status == 1, shown
        assert device.encode() in shown.stderr and b"next:" in shown.stderr, shown
    checked = bench.hactl("check", device)
    assert checked.status == 5 and b"FAIL" in checked.stdout, checked
    bench.assert_nobody_takes_it("garbage")
    for words in ((), ("--force", "--accept-risk")):
        refused = bench.add(device, *words)
        assert refused.status == 1, refused
    bench.assert_untouched()


KEYS = {
    "0xabcd0002": "the form of fence_scsi",
    "0x1000000000010003": "the form of LVM",
    "0x4150475230303030": "the form of Veritas",
    "0x77": "an unknown tool",
}


@pytest.mark.parametrize("key", KEYS)
def test_a_key_of_somebody_else_is_explained_and_never_preempted_unasked(bench: Bench, key: str) -> None:
    """On a LUN of a volume that is to be served, and on an empty one."""
    printed = f"0x{int(key, 16):016x}"
    for name in ("taken", "foreign"):
        bench.reserve(bench.device(name, "n2"), key)
        [row] = bench.keys(bench.device(name))
        assert row["key"] == printed and row["holder"] is True
        assert KEYS[key].lower() in row["meaning"].lower(), row
    bench.assert_nobody_takes_it("taken")
    wait_until(
        lambda: any(printed in json.dumps(setup.status([node])) for node in bench.nodes), f"{printed} in the status"
    )
    refused = bench.add(bench.device("foreign"))
    assert refused.status == 1 and printed.encode() in refused.stderr, refused
    for name in ("taken", "foreign"):
        [row] = bench.keys(bench.device(name))
        assert row["key"] == printed, "still theirs"
    bench.assert_untouched()


def test_force_preempts_a_key_of_somebody_else_and_says_so(bench: Bench) -> None:
    """Last: the LUN is a volume then."""
    bench.reserve(bench.device("foreign", "n2"), "0xabcd0002")
    forced = bench.add(bench.device("foreign"), "--force")
    assert forced.status == 0, forced
    assert b"0x00000000abcd0002 (it has the form of fence_scsi" in forced.stdout, forced
    assert "0x00000000abcd0002" not in [row["key"] for row in bench.keys(bench.device("foreign"))]
    bench.assert_untouched("foreign")
