"""No client can fill the pool of a volume with the default protection, and only the one that tries is stopped."""

import json
import re

import pytest

from hwlab.checker.gather import kernel_failure
from hwlab.cluster.setup import wait_until
from tests.lab.labs import HERE, WritingClient, served_lab
from tests.lab.test_import import await_served, disks, hactl, mount, volumes
from tests.next_steps import ends

pytestmark = [pytest.mark.lab, pytest.mark.long, pytest.mark.independent]
TOPOLOGY = """
base = "default"
luns.v1.size_mb = 1024
luns.v8 = {{ size_mb = 8192, serial = "5fa1c0de8000000000000000000000008" }}
volume.snapshots = true
timing = {{ overdue_ms = 5000, lease_ms = 5900, daemon_hang_ms = 6000 }}
hosts.n1 = {{ kernel = "{kernel}", memory_mb = 1024 }}
hosts.n2 = {{ kernel = "{kernel}", memory_mb = 1024 }}
hosts.n3 = {{ kernel = "{kernel}", memory_mb = 1024 }}
hosts.c1.memory_mb = 768
hosts.c2 = {{ role = "client", addresses = {{ mgmt = "10.77.0.22", lan = "10.77.1.22" }} }}
"""
OVERWRITES = {
    "sequential": "dd if=/dev/zero of=image bs=1M count=900 conv=notrunc,fsync status=none",
    "scattered": "python3 /run/scattering_client.py image 16128",
}
HAS_USER_QUOTAS = """import ctypes, sys
sys.exit(ctypes.CDLL(None).quotactl(0x80000400, sys.argv[1].encode(), 0, ctypes.create_string_buffer(4)))"""
"""This is Q_GETFMT for USRQUOTA, which fails while they are off."""
SAMPLE = 'for mib in 0 9 50 99; do dd if="$1" bs=1M skip=$mib count=1 iflag=direct status=none; done | md5sum'


def remove_snapshots(node, name):
    for row in json.loads(hactl(node, f"volume snapshot list {name} --json"))[-1:]:
        hactl(node, f"volume snapshot remove {name} {row['name']} --and-older")


class Volume:
    """Its file `image` has blocks in most of the pool."""

    def __init__(self, lab, name):
        self.lab, self.name, self.node, self.heavy = lab, name, lab.hosts["n3"], lab.hosts["c1"]
        wait_until(lambda: self.primary.sh(f"ls /srv/{name}/filled", check=False), "the image", 400, 2)
        remove_snapshots(self.node, name)

    @property
    def status(self):
        return volumes(self.node)[self.name]

    @property
    def primary(self):
        return self.lab.hosts[self.status["server"]]

    def create(self):
        return hactl(self.node, f"volume snapshot create {self.name}").split()[1]

    def sample(self, directory=""):
        return self.heavy.sh(SAMPLE, f"/mnt/{self.name}/{directory}/image", timeout_s=120)

    def overwrite(self, pattern):
        return self.heavy.sh(f"cd /mnt/{self.name}; ! {OVERWRITES[pattern]} 2>&1", timeout_s=300)

    def problems(self):
        found = json.loads(self.node.sh("hactl status --json", check=False, timeout_s=60))["problem_details"]
        mine = (each for each in found if each["volume"] == self.name and each["code"].startswith(("volume", "snap")))
        return [(each["code"], each["text"], each["step"]) for each in mine]

    def await_problem(self, words):
        """Returns the text and the step of its only problem."""
        try:
            wait_until(lambda: words in str(self.problems()), f"the status to say {words}", 120, 1)
        finally:
            print(self.problems(), self.status["snapshots"])
            print(self.primary.sh(f"journalctl -o short-precise VOLUME={self.name} | tail -n 12; dmesg | tail -n 6"))
        [(code, text, step)] = self.problems()
        assert code == "volume-full"
        return text, step


@pytest.fixture(
    scope="module", params=[("6.1", "ext4"), ("6.12", "xfs")], ids=lambda chosen: "linux{}_{}".format(*chosen)
)
def lab(request, tmp_path_factory):
    """The volumes are named after their GiB, and v1 always has ext4."""
    kernel, fstype = request.param
    topology = tmp_path_factory.mktemp("lab") / "space.toml"
    topology.write_text(TOPOLOGY.format(kernel=kernel))
    with served_lab("space", str(topology)) as made:
        node, clients = made.hosts["n3"], "--clients 10.77.1.0/24,no_root_squash"
        options = f"--fs {fstype} --address 10.77.1.58/24 {clients} --snapshots --format --accept-risk"
        hactl(node, f"volume add v8 {disks(made, 'v8')} {options}")
        await_served(node, "v8")
        for host in (host for name, host in made.hosts.items() if name != "san1"):
            host.command.put({"/run/scattering_client.py": HERE / "scattering_client.py"})
        for name, number, mib in (("v1", 50, 600), ("v8", 58, 7400)):
            wait_until(lambda name=name: (volumes(node)[name]["snapshots"] or {}).get("count"), "a snapshot", 60, 1)
            assert volumes(node)[name]["adaptive_protection"]
            hactl(node, f"volume snapshot schedule {name} none")
            remove_snapshots(node, name)
            fill = f"fallocate -l {mib}M export/image && python3 /run/scattering_client.py export/image 999999"
            start = f'systemd-run --quiet --working-directory /srv/{name} sh -c "$1"'
            made.hosts[volumes(node)[name]["server"]].sh(start, f"{fill} && touch filled")
            for client in ("c1", "c2"):
                if not made.hosts[client].sh(f"findmnt -n /mnt/{name}", check=False):
                    mount(made.hosts[client], f"10.77.1.{number}", name)
        yield made
        assert not any(kernel_failure(host.console()) for host in made.hosts.values())


@ends("volume-full", "volume snapshot remove")
@pytest.mark.parametrize("pattern", OVERWRITES)
@pytest.mark.parametrize("name", ["v1", "v8"])
def test_an_overwrite_stops_only_its_client_and_the_step_of_the_status_makes_room(lab, name, pattern):
    volume = Volume(lab, name)
    snapshot, before, epoch = volume.create(), volume.sample(), volume.status["epoch"]
    light = WritingClient(lab.hosts["c2"], f"/mnt/{name}/{pattern}")
    try:
        said = volume.overwrite(pattern)
        text, step = volume.await_problem("An unusually large change")
    finally:
        light.end()
    assert "Read-only file system" in said and text.endswith("it is read-only for 10.77.1.21")
    assert step.startswith("enlarge its disks") and volume.status["epoch"] == epoch
    assert volume.sample(f".snapshots/{snapshot}") == before

    if (name, pattern) == ("v1", "scattered"):
        hactl(volume.node, "volume move v1")
        epoch = volume.status["epoch"]
        assert "Read-only file system" in volume.overwrite("sequential")
        _, step = volume.await_problem("An unusually large change")

    command, mib = re.search(r"`hactl (volume snapshot remove .*?)` frees (\d+) MiB", step).groups()
    free_bytes = volume.status["snapshots"]["free_bytes"] + (int(mib) << 20)
    hactl(volume.node, command)
    probe = f"dd if=/dev/urandom of=/mnt/{name}/image bs=64k count=1 conv=notrunc,fsync && echo written"
    wait_until(lambda: volume.heavy.sh(probe, check=False) == "written", "writes to work again", 30, 1)
    wait_until(lambda: volume.status["snapshots"]["free_bytes"] >= free_bytes, "the promised space", 20, 1)
    assert volume.status["epoch"] == epoch


@pytest.mark.only("6.12_")
def test_a_restore_keeps_the_quotas_and_the_exported_directories_of_the_label(lab):
    volume, home = Volume(lab, "v1"), "/srv/v1/export/people/home"
    node, snapshot = volume.node, volume.create()
    volume.primary.sh(f"install -d -o 2001 -g 2002 -m 2750 {home}")
    hactl(node, "export add v1 /people/home '10.77.1.0/24(rw)'")
    for client in ("c1", "c2"):
        lab.hosts[client].sh("umount /mnt/v1")
    for words in ("stop v1", "set v1 --mount-options usrquota", f"snapshot restore v1 {snapshot} --yes", "start v1"):
        hactl(node, f"volume {words}")
    await_served(node, "v1")
    mount(volume.heavy, "10.77.1.50", "v1")
    assert volume.primary.sh(f"stat -c '%u %g %a' {home}") == "2001 2002 2750"
    volume.primary.sh('python3 -c "$1" "$(findmnt -no SOURCE /srv/v1)"', HAS_USER_QUOTAS)


def test_a_program_on_the_primary_that_fills_the_pool_costs_neither_a_snapshot_nor_the_next_start(lab):
    volume = Volume(lab, "v1")
    snapshot, before, primary = volume.create(), volume.sample(), volume.primary
    primary.sh("! dd if=/dev/zero of=/srv/v1/export/image bs=1M count=600 conv=notrunc 2>&1", timeout_s=200)
    wait_until(lambda: volume.status["server"] not in (None, primary.name), "the next primary", 120, 1)
    volume.await_problem("it is read-only, because")
    assert volume.sample(f".snapshots/{snapshot}") == before
    journal = primary.sh("journalctl -u hactld")
    assert "its snapshot pool has filled up" in journal and "--repair" not in journal
    hactl(volume.node, "volume snapshot protect v1 --days 0")
    hactl(volume.node, "volume snapshot protect v1 --adaptive")
