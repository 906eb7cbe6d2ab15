"""Both servers lose power, and their disks lose every write that was not flushed."""

import time

import pytest

from fs.mount.mirror.model import CLEAR_S
from hwlab.checker.gather import kernel_failure
from hwlab.cluster.client import degraded
from hwlab.cluster.setup import serve, status, wait_until
from hwlab.image.package import MODULES_DIR
from hwlab.machines.ssh import in_parallel
from tests.lab.labs import WritingClient, served_lab
from tests.lab.test_local_disks import assert_legs_equal

pytestmark = [pytest.mark.lab, pytest.mark.long, pytest.mark.independent]
ROUNDS = 10
RECORD_BYTES = 100


def lose_power(lab, survivor, other):
    """Only `survivor` boots at first, so that its leg alone must have every write. Returns as soon as the other leg is
    complete again."""

    def volume():
        """The third node lists no volume while both servers are off."""
        return next(iter(status([lab.hosts["n3"]])["volumes"]), {"epoch": 0, "state": ""})

    def await_records():
        script = "size() { stat -c %s /mnt/v1/records; }; goal=$(($(size) + $1)); "
        lab.hosts["c1"].sh(script + "until [ $(size) -ge $goal ]; do :; done", str(3 * RECORD_BYTES), timeout_s=180)

    await_records()
    epoch = volume()["epoch"]
    in_parallel(lambda host: host.power.off(), (survivor, other))
    survivor.power.on()
    wait_until(lambda: (now := volume())["state"] == "serving" and now["epoch"] > epoch, "a new primary", 180, 1)
    other.power.on()
    wait_until(lambda: (now := volume())["state"] == "serving" and not degraded(now), "the leg to return", 180, 0.3)


def lost_records(lab, rounds):
    """In three of four rounds, the power fails just after a leg has returned, and that leg is the survivor."""
    client, servers = lab.hosts["c1"], [lab.hosts["n1"], lab.hosts["n2"]]
    writer = WritingClient(client, direct=True)
    for number in range(rounds):
        if number % 4 == 3:
            time.sleep(3 * CLEAR_S)  # md clears its bitmap meanwhile.
        else:
            servers.reverse()
        lose_power(lab, *servers)
        print(time.strftime("%T"), f"power loss {number + 1}: {servers[0].name} served first")
    count = writer.end()["acknowledged"]
    data = client.command.run(["dd", "if=/mnt/v1/records", "iflag=direct", "bs=1M"], timeout_s=120).stdout
    assert count > rounds
    return [n for n in range(count) if data[n * RECORD_BYTES :][:RECORD_BYTES] != f"{n:08d} {'x' * 90}\n".encode()]


@pytest.mark.parametrize("kernel", ["6.1", "6.12"])
@pytest.mark.only("6.12")
def test_no_acknowledged_write_is_lost(kernel, tmp_path):
    """test_snapshot_drills.py also cuts the power of both servers on Linux 6.1."""
    topology = tmp_path / "cache.toml"
    topology.write_text(f'base = "localcache"\nhosts.n1.kernel = "{kernel}"\nhosts.n2.kernel = "{kernel}"\n')
    with served_lab(f"cache{kernel[2:]}", str(topology)) as lab:
        assert lab.hosts["n1"].sh("uname -r").startswith(f"{kernel}.")
        assert lost_records(lab, ROUNDS) == []
        assert_legs_equal(lab)
        assert not any(kernel_failure(host.console()) for host in lab.hosts.values())


def test_the_lab_catches_a_target_that_offers_fua_and_ignores_it():
    """The merger would hide that bug, because it replaces FUA with a flush."""
    plant = """
        set -e; cd "$1"
        sed -i -E '/"emulate_fua_write"/s/"0"/"1"/' hactl/local_disks/*.py
        echo 'Merger.insert = lambda *_: None' >>fs/mount/mirror/_merger.py
        sync
    """
    with served_lab("nofua", "localcache") as lab:
        servers = [lab.hosts["n1"], lab.hosts["n2"]]
        for host in servers:
            host.sh(plant, MODULES_DIR)
        in_parallel(lambda host: host.power.off(), servers)
        serve(lab, print)
        assert "1" in servers[0].sh("cat /sys/block/sd*/queue/fua")
        # The flush before the next journal commit saves a record, so not every power loss shows the bug.
        lost = next(filter(None, (lost_records(lab, 1) for _ in range(2 * ROUNDS))), [])
        print("lost records:", lost)
        assert lost
