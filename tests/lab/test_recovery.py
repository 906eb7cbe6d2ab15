"""Accidents and routine work with local disks. After an accident, only the commands in `hactl status` are used."""

import json
import re
import shutil
from functools import partial
from statistics import median

import pytest

from hwlab.cluster.client import degraded
from hwlab.cluster.setup import serve, status, wait_until
from hwlab.machines.guests import host_dir
from hwlab.machines.protocols import PowerState
from hwlab.machines.ssh import in_parallel
from tests.lab.labs import WritingClient, assert_all_there, history, locks, power_cycle, served_lab, server
from tests.lab.stock_hosts import assert_clean_status
from tests.lab.test_first_day import prepare
from tests.lab.test_local_disks import assert_legs_equal, await_writes, volume
from tests.lab.test_mirror_accidents import NODES, copy_disks, restore
from tests.lab.test_sick_disks import write_topology
from tests.next_steps import ends

pytestmark = [pytest.mark.lab, pytest.mark.long, pytest.mark.independent]
VIRTUAL = "timing = { overdue_ms = 5000, lease_ms = 5900, daemon_hang_ms = 6000 }"
DAEMONS = "hactl-nodewatch hactld"
ISCSI_PING_MS = 3000
BOOT_ID = "cat /proc/sys/kernel/random/boot_id"


@pytest.fixture(scope="module")
def booted(tmp_path_factory):
    disks = [f"hosts.{node}.disks_mb = [64, 64]" for node in ("n1", "n2", "n4")]
    disks += ['volume.local_disks = ["n1:/dev/ubdb", "n2:/dev/ubdb"]']
    with served_lab("recovery", write_topology(tmp_path_factory.mktemp("lab"), "localspare", *disks, VIRTUAL)) as made:
        prepare(made)
        on_all(made, "sync")
        yield made


@pytest.fixture
def lab(booted):
    serve(booted, print)
    booted.hosts["c1"].sh("rm -f /mnt/v1/records /mnt/v1/kept", timeout_s=90)
    yield booted
    assert_clean_status(booted)
    assert len(json.loads(booted.hosts["n1"].sh("hactl disk list --json"))) == 3
    assert "are identical" in hactl(booted, "hactl volume compare v1")


def on_all(lab, script):
    """The script gets the number of its node."""
    return in_parallel(lambda name: lab.hosts[name].sh(script, name[1], timeout_s=180), NODES)


def hactl(lab, command, node="n1"):
    done = lab.hosts[node].command.run(["sh", "-c", f"{command} 2>&1"], timeout_s=400, check=False)
    print(f"{node}# {command}\n{done.text}")
    assert done.status == 0, done.text
    return done.text


def suggested(lab, words, beside=""):
    """Returns the command with these words, as soon as the status of n1 suggests it beside that text."""
    shown = []

    def found():
        shown.append(lab.hosts["n1"].sh("hactl status 2>&1", check=False, timeout_s=60))
        return f"`hactl {words}" in shown[-1] and re.search(beside, shown[-1])

    try:
        wait_until(found, f"the status to suggest {words}", 180, every_s=3)
    finally:
        print(shown[-1])
    return re.search(f"`(hactl {words}.*?)`", shown[-1])[1]


def keep(lab, text):
    lab.hosts["c1"].sh(f"echo {text} >/mnt/v1/kept && umount /mnt/v1", timeout_s=90)


def assert_kept(lab, text):
    serve(lab, print)
    assert lab.hosts["c1"].sh("cat /mnt/v1/kept", timeout_s=90).strip() == text


def lose_host(lab, name, files="*.cow"):
    lab.hosts[name].power.off()
    for path in host_dir(lab.name, name).glob(files):
        path.unlink()


def test_a_replacement_finishes_although_its_command_is_killed(lab):
    writer, n3, before = WritingClient(lab.hosts["c1"]), lab.hosts["n3"], volume(lab)["hosts"]
    for device, ending in (("ubdc", "cancelled"), ("ubdc", "alone"), ("ubdb", "repeated")):
        command = f"hactl volume replace-lun v1 n2 n2:/dev/{device}"
        n3.sh(f"hactl volume set-mirror v1 --copy-mb-s 1; systemd-run --collect --unit replacing {command}")
        wait_until(lambda: volume(lab)["copy"], "the copy", 120, every_s=2)
        n3.sh("systemctl kill --signal=KILL replacing")
        if ending == "cancelled":
            hactl(lab, "hactl volume cancel-change v1 --yes", "n3")
            assert volume(lab)["hosts"] == before
            continue
        assert "is in progress" in hactl(lab, f"{command} --plan", "n3")
        n3.sh("hactl volume set-mirror v1 --copy-mb-s 2")
        if ending == "repeated":
            assert "now uses" in hactl(lab, command, "n3")
        wait_until(lambda: not volume(lab)["change"], "the replacement to end", 120, every_s=2)
        assert "nothing was changed" in hactl(lab, command, "n3")
    n3.sh("hactl volume set-mirror v1 --copy-mb-s 100")
    assert_all_there(lab.hosts["c1"], writer.end()["acknowledged"])


@ends("volume-down", "volume recover")
def test_three_hosts_are_restored_from_backups_of_different_times(lab, tmp_path):
    for name in ("n3", "n1", "n2"):
        hactl(lab, "hactl volume move v1")
        serve(lab, print)
        keep(lab, name)
        on_all(lab, "sync")
        lab.hosts[name].power.pause()
        copy_disks(host_dir(lab.name, name), tmp_path / name)
        serve(lab, print)
    keep(lab, "lost")
    restore(lab, tmp_path, NODES)
    lab.up(print)
    command = suggested(lab, "volume recover", r"n1(, n2)?: .*(leg n1\S* has .*leg n2|leg n2\S* has .*leg n1)\S* has")
    assert "the leg n1 is OVERWRITTEN" in hactl(lab, f"{command} --plan") and not volume(lab)["server"]
    hactl(lab, f"{command} --yes")
    assert_kept(lab, "n2")
    assert_legs_equal(lab)


def test_the_mirror_witness_is_restored_under_a_primary_with_one_leg(lab):
    """That primary can commit no label, so it must not keep the volume."""
    writer, n3, image = WritingClient(lab.hosts["c1"]), lab.hosts["n3"], "/var/lib/hactl/disks/*.img"
    primary = server(lab)
    n3.sh(f"cp {image} /run/older")
    lab.hosts["n2" if primary.name == "n1" else "n1"].power.off()
    await_writes(lab)
    epoch = status([primary])["volumes"][0]["epoch"]
    for _ in range(2):  # A label records what the mirror witness had taken before it.
        n3.sh(f"cp {image} /run/last; while cmp -s {image} /run/last; do sleep 1; done", timeout_s=60)
    n3.sh(f"dd if=/run/older of=$(echo {image}) bs=1M conv=notrunc,fsync")
    wait_until(lambda: status([primary])["volumes"][0]["epoch"] > epoch, "a new epoch", 180, every_s=2)
    await_writes(lab)
    lab.up(print)
    assert_all_there(lab.hosts["c1"], writer.end()["acknowledged"])


@ends("volume-down", "node reinstall")
def test_the_host_with_the_only_complete_leg_loses_its_system_disk(lab):
    before = volume(lab)["hosts"]
    lab.hosts["n1"].power.off()
    await_writes(lab)
    keep(lab, "newest")
    lose_host(lab, "n2")
    lab.up(print)
    command = suggested(lab, "node reinstall n2", "the newest data is only on")
    assert "no readable leg is known to have the newest data" in hactl(lab, "! hactl volume recover v1 --yes")
    hactl(lab, command)
    assert_kept(lab, "newest")
    assert volume(lab)["hosts"] == before


def test_a_reinstalled_third_host_gets_a_new_mirror_witness(lab):
    writer = WritingClient(lab.hosts["c1"])
    lose_host(lab, "n3")
    wait_until(lambda: status([lab.hosts["n1"]])["nodes"][2]["state"] != "alive", "n3 to be missed", every_s=1)
    lab.up(print)
    assert "has a new mirror witness" in hactl(lab, "hactl node reinstall n3")
    assert_all_there(lab.hosts["c1"], writer.end()["acknowledged"])


@ends("single-copy", "volume add-leg")
def test_one_server_and_the_third_host_are_lost_for_good(lab):
    keep(lab, "survivor")
    for name, files in (("n3", "*.cow"), ("n2", "*.cow"), ("n2", "disk*.img")):
        lose_host(lab, name, files)
    lab.up(print)
    hactl(lab, suggested(lab, "node reinstall n2 n3"))
    hactl(lab, f"{suggested(lab, 'volume recover')} --yes")
    hactl(lab, suggested(lab, "volume add-leg").replace("NODE:DEVICE", "n2:/dev/ubdb").replace("NODE", "n3"))
    assert_kept(lab, "survivor")


def longest_pause_ms(lab, task):
    """A client writes under a lock, and the task must consist of planned moves."""
    epoch, writer = volume(lab)["epoch"], WritingClient(lab.hosts["c1"])
    task()
    takeovers = [entry for entry in history(lab.hosts["n1"]) if entry["kind"] == "takeover" and entry["epoch"] > epoch]
    held, result = locks(server(lab)), writer.end()
    print(*takeovers, sep="\n")
    assert takeovers and not any(entry["fenced"] for entry in takeovers) and held == 1
    assert_all_there(lab.hosts["c1"], result["acknowledged"])
    return max(result["stalls"])


def assert_pauses_like_moves(lab, tasks):
    """A task moves the volume once or twice, so each one follows a plain move away and back. No wait for a dead node
    or connection may add to a pause."""

    def away_and_back():
        for _ in range(2):
            hactl(lab, "hactl volume move v1")
            serve(lab, print)

    pairs = [(longest_pause_ms(lab, away_and_back), longest_pause_ms(lab, task)) for task in tasks]
    moves, pauses = map(sorted, zip(*pairs, strict=True))
    print(f"longest pauses in ms: tasks {pauses}, plain moves {moves}; ratio {median(pauses) / median(moves):.2f}")
    assert pauses[-1] < median(moves) + ISCSI_PING_MS


def test_all_hosts_reboot_in_turn(lab):
    def has_ended():
        state = status([lab.hosts[name] for name in NODES])
        return state and "was ordered" not in str(state["problems"])

    def reboot():
        boots = on_all(lab, f"sync; {BOOT_ID}")
        hactl(lab, "hactl cluster reboot --yes --no-wait")
        wait_until(has_ended, "the reboots", 900, every_s=5)
        assert not set(boots) & set(on_all(lab, BOOT_ID)) and not degraded(volume(lab))

    assert_pauses_like_moves(lab, [reboot] * 5)


def shut_down(lab):
    hactl(lab, "hactl cluster shutdown --yes", "n3")
    wait_until(lambda: all(lab.hosts[name].power.state() is PowerState.OFF for name in NODES), "the shutdown", 180, 2)


def test_two_disks_swap_their_names_during_a_power_cut(lab):
    writer, folder = WritingClient(lab.hosts["c1"]), host_dir(lab.name, "n2")
    shut_down(lab)
    for old, new in (("disk1", "swap"), ("disk2", "disk1"), ("swap", "disk2")):
        (folder / f"{old}.img").rename(folder / f"{new}.img")
    serve(lab, print)
    assert "now uses" in hactl(lab, "hactl volume replace-lun v1 n2 n2:/dev/ubdb")
    assert_all_there(lab.hosts["c1"], writer.end()["acknowledged"])


def recreate_from_the_third_host(lab):
    """The disks are shared on the heartbeat link afterwards. The command that adds the volume is killed."""
    n3, options = lab.hosts["n3"], "--address 10.77.1.50/24 --clients 10.77.1.0/24,no_root_squash --reuse-name --format"
    keep(lab, "nothing")
    hactl(lab, "hactl volume rename v1 old && hactl volume stop old", "n3")
    assert "volume old is removed" in hactl(lab, "echo y | hactl volume remove old --wipe", "n3")
    add = f"hactl volume add v1 n1:/dev/ubdb n2:/dev/ubdb --witness n3 {options}"
    n3.sh(f"systemd-run --collect --unit adding {add}")
    wait_until(lambda: lab.hosts["n1"].sh("pgrep -f 'main volume ad[d]'", check=False), "n1 to run it", every_s=1)
    n3.sh("systemctl kill --signal=KILL adding")
    wait_until(lambda: any(added["server"] for added in status([n3])["volumes"]), "the volume", 240, every_s=3)
    assert json.loads(n3.sh(f"{add} --json", timeout_s=120))["changed"] is False
    serve(lab, print)


def test_links_addresses_and_settings_change_while_a_client_writes(lab):
    def set_links(*networks):
        named = (f"{name}={','.join(f'10.77.{network}.1{name[1]}' for network in networks)}" for name in NODES)
        hactl(lab, f"hactl node set-address {' '.join(named)}", "n3")

    def readdress_n1(old, new):
        hactl(lab, f"sysctl -q net.ipv4.conf.lan.promote_secondaries=1 && ip address add {new}/24 dev lan")
        hactl(lab, f"hactl node set-address n1={new}", "n3")
        assert new in hactl(lab, f"ip address del {old}/24 dev lan && hactl disk list")
        wait_until(
            lambda: old not in lab.hosts["n1"].sh("ss -tn state established dport = :9749"),
            "n1 to reconnect",
            every_s=2,
        )
        assert_clean_status(lab)

    def change_networks():
        assert "keeps its old ones" in hactl(lab, "! hactl node set-address n2=10.77.1.99")
        assert "no address in" in hactl(lab, "! hactl disk set-network 192.0.2.0/24")
        hactl(lab, "hactl disk set-network 10.77.2.0/24", "n3")
        set_links(1, 2)
        assert {tuple(node["links"]) for node in status([lab.hosts["n1"]])["nodes"]} == {("up", "up")}
        set_links(1)

    recreate_from_the_third_host(lab)
    away, back = partial(readdress_n1, "10.77.1.11", "10.77.1.41"), partial(readdress_n1, "10.77.1.41", "10.77.1.11")
    assert_pauses_like_moves(lab, [away, back, away, back, change_networks])
    hactl(lab, "hactl config set metrics.listen=:9750", "n3")
    wait_until(lambda: all(":9750" in ports for ports in on_all(lab, "ss -ltn")), "the metrics", every_s=2)


def test_a_node_is_added_and_removed_with_one_command_each(lab):
    writer, n4 = WritingClient(lab.hosts["c1"]), lab.hosts["n4"]
    assert "(number 4)" in hactl(lab, "hactl node add n4 --address 10.77.1.14 --ssh")
    assert "nothing was changed" in hactl(lab, "hactl node add n4 --address 10.77.1.14 --ssh")
    assert [node["state"] for node in status([n4])["nodes"]] == ["alive"] * 4
    hactl(lab, "hactl node remove n4 --ssh")
    assert n4.sh(f"systemctl is-active {DAEMONS}; rm -r /etc/hactl /var/lib/hactl").split() == ["inactive"] * 2
    assert "number = 5" in hactl(lab, "hactl node add n4 --address 10.77.1.14 --prepare")
    assert_all_there(lab.hosts["c1"], writer.end()["acknowledged"])


def test_the_primarys_host_is_replaced_and_the_new_disk_returns_in_a_third_host(lab):
    writer, n1 = WritingClient(lab.hosts["c1"]), lab.hosts["n1"]
    hactl(lab, "hactl volume move v1 n2")
    hactl(lab, "hactl node replace n2 n4 --number 5 --address 10.77.1.14 --ssh --disk /dev/ubdb")
    wait_until(lambda: n1.command.run(["hactl", "status", "--check"], check=False).status == 0, "health", every_s=2)
    hosts = status([n1])["volumes"][0]["hosts"]
    assert sorted(hosts.values()) == [node["name"] for node in status([n1])["nodes"]] == ["n1", "n3", "n4"]
    for name in ("n4", "n2"):
        lose_host(lab, name)
    shutil.copyfile(host_dir(lab.name, "n4") / "disk1.img", host_dir(lab.name, "n2") / "disk1.img")
    power_cycle(lab.hosts["n2"])
    wait_until(lambda: status([n1])["nodes"][-1]["state"] == "revoked", "n4 to be missed", every_s=2)
    assert "shares it as it is" in hactl(
        lab, "hactl node replace n4 n2 --number 6 --address 10.77.1.12 --ssh --disk ubdb"
    )
    serve(lab, print)
    assert volume(lab)["hosts"].keys() == hosts.keys()
    assert_all_there(lab.hosts["c1"], writer.end()["acknowledged"])


def test_all_addresses_change_while_the_cluster_is_off(lab):
    """This test comes last, because the hosts would boot with their old addresses."""
    keep(lab, "readdressed")
    on_all(lab, f"systemctl --quiet disable {DAEMONS} && sync")
    shut_down(lab)
    lab.up(print)
    on_all(lab, "ip -4 address flush lan && ip address add 10.77.1.11$1/24 dev lan")
    on_all(
        lab, f"ip -4 address flush san && ip address add 10.77.9.1$1/24 dev san && systemctl --no-block start {DAEMONS}"
    )
    command = re.sub(r"n(\d)=ADDRESS", r"n\1=10.77.1.11\1", suggested(lab, "node set-address"))
    on_all(lab, f"{command} --yes")
    hactl(lab, suggested(lab, "disk set-network", "leader n").replace("NETWORK", "10.77.9.0/24"))
    assert_kept(lab, "readdressed")
