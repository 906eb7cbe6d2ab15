"""The snapshot layer on a mirror whose disks lose their cache. Acknowledged writes and snapshots must survive."""

import json

import pytest

from hwlab.checker.gather import kernel_failure
from hwlab.cluster.faults import inject
from hwlab.cluster.setup import serve, wait_until
from tests.lab.labs import HERE, WritingClient, assert_all_there, served_lab, server
from tests.lab.test_local_disks import assert_legs_equal, await_writes, volume
from tests.lab.test_power_loss import lose_power
from tests.lab.test_sick_disks import DEFAULT_KERNEL, write_topology

pytestmark = [pytest.mark.lab, pytest.mark.long, pytest.mark.independent]
USER = "setpriv --reuid=1000 --regid=1000 --clear-groups"


@pytest.fixture(scope="module", params=[DEFAULT_KERNEL, "6.1", "6.12"], ids=lambda kernel: f"linux{kernel}_")
def lab(request, tmp_path_factory):
    folder, kernel = tmp_path_factory.mktemp("lab"), request.param
    with served_lab(
        f"snap{kernel.replace('.', '')}", write_topology(folder, "localcache", "volume.snapshots = true", kernel=kernel)
    ) as made:
        wait_until(lambda: names(made), "the first scheduled snapshot", every_s=1)
        snapshot(made, "schedule v1 none")
        yield made
        assert not any(kernel_failure(host.console()) for host in made.hosts.values())


def snapshot(lab, words):
    return lab.hosts["n3"].sh(f"hactl volume snapshot {words}", timeout_s=120)


def names(lab):
    return [row["name"] for row in json.loads(snapshot(lab, "list v1 --json"))]


def stop_hactld_at(node, moment, uuid, words):
    node.command.put({"/run/snapshot_guest.py": HERE / "snapshot_guest.py"})
    node.sh(f"python3 /run/snapshot_guest.py {moment} {uuid} {words}", timeout_s=180)


class Contents:
    """What the client has read in each snapshot. A new one must have the present `state`."""

    def __init__(self, lab):
        self.lab, self.client = lab, lab.hosts["c1"]
        self.known = self.read()

    def read(self):
        listed = names(self.lab)
        wait_until(lambda: self.client.sh("ls /mnt/v1/.snapshots").split() == sorted(listed), "the snapshots", 90, 1)
        self.client.sh("echo 3 >/proc/sys/vm/drop_caches")
        script = 'cd "/mnt/v1/.snapshots/$1" && find . -type f -exec md5sum {} + | sort'
        return {name: self.client.sh(script, name, timeout_s=120) for name in listed}

    def change(self):
        script = "cd /mnt/v1 && dd if=/dev/urandom of=state bs=1M count=1 conv=notrunc,fsync && md5sum ./state"
        self.state = self.client.sh(script, timeout_s=90)

    def add(self):
        self.change()
        snapshot(self.lab, "create v1 --keep 64")
        assert len(self.known) < len(self.check())

    def check(self, may_lack=()):
        found = self.read()
        assert self.known.keys() - found.keys() <= set(may_lack)
        for name, sums in found.items():
            assert sums == self.known[name] if name in self.known else self.state in sums
        self.known = found
        return found


@pytest.fixture
def contents(lab):
    serve(lab, print)
    writer, made = WritingClient(lab.hosts["c1"], direct=True), Contents(lab)
    made.add()
    made.change()
    yield made
    assert_all_there(lab.hosts["c1"], writer.end()["acknowledged"])


@pytest.mark.only("6.1_")
def test_the_primary_is_killed_while_a_snapshot_is_taken_and_a_user_restores_a_file(lab, contents):
    client, primary = lab.hosts["c1"], server(lab)
    client.sh("cd /mnt/v1 && install -d -o 1000 own && echo mine >own/file && install -o 1001 -m 600 own/file private")
    contents.add()
    client.sh(f"{USER} rm -f /mnt/v1/own/file")
    before = f"/mnt/v1/.snapshots/{[*contents.known][-1]}"
    stop_hactld_at(primary, "frozen", volume(lab)["uuid"], "snapshot create v1 --keep 64")
    inject("kill", primary)
    await_writes(lab)
    contents.check()
    assert client.sh(f"{USER} cp {before}/own/file /mnt/v1/own/ && cat /mnt/v1/own/file") == "mine"
    assert "Permission denied" in client.sh(f"! {USER} cat {before}/private 2>&1")


@pytest.mark.only("7.2_")
def test_the_primary_is_killed_while_a_snapshot_is_deleted(lab, contents):
    primary, oldest = server(lab), next(iter(contents.known))
    stop_hactld_at(primary, "unlisted", volume(lab)["uuid"], f"snapshot remove v1 {oldest}")
    inject("kill", primary)
    await_writes(lab)
    contents.check([oldest])


@pytest.mark.only("6.1_", "6.12_")
def test_both_servers_lose_power_and_their_caches(lab, contents):
    for survivor, other in (("n1", "n2"), ("n2", "n1")):
        contents.add()
        lose_power(lab, lab.hosts[survivor], lab.hosts[other])
        contents.check()


@pytest.mark.only("7.2_")
def test_without_protection_a_client_overwrites_the_whole_volume_three_times(lab):
    """Nothing reads the snapshots here, because that would protect them."""
    serve(lab, print)
    snapshot(lab, "protect v1 --days 0")
    for name in names(lab):
        snapshot(lab, f"remove v1 {name}")
    client, epoch = lab.hosts["c1"], volume(lab)["epoch"]
    writer = WritingClient(client, direct=True)
    count = int(client.sh("df -m --output=avail /mnt/v1 | tail -n 1")) - 2
    for letter in "abcd":
        fill = f"yes {letter} | dd of=/mnt/v1/large bs=1M count={count} iflag=fullblock conv=notrunc,fsync"
        client.sh(f"{fill} && echo 3 >/proc/sys/vm/drop_caches", timeout_s=300)
        assert client.sh(f"tr -d '{letter}\\n' </mnt/v1/large | wc -c", timeout_s=120) == "0"
        assert not names(lab)
        snapshot(lab, "create v1 --keep 64")
    assert volume(lab)["epoch"] == epoch and volume(lab)["snapshots"]["evicted_unix_s"]
    assert_all_there(client, writer.end()["acknowledged"])
    client.sh("rm /mnt/v1/large")


def test_the_pool_and_the_file_system_are_intact_on_both_legs(lab):
    assert_legs_equal(lab)
