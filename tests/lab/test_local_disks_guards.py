"""On local disks, a slow start is not taken for a hung one, and `--force` spares the disks that volumes need."""

import pytest

from hwlab.cluster.faults import inject
from hwlab.cluster.setup import serve, status, wait_until
from tests.lab.labs import WritingClient, assert_all_there, served_lab

pytestmark = [pytest.mark.lab, pytest.mark.long]
SETTINGS = "--export none --format --address 10.77.1"
DELAY = "/run/delay"
HOOK = f"pause = lambda real=pause: os.system('sh {DELAY}') if os.path.exists('{DELAY}') else real()"


@pytest.fixture(scope="module")
def lab():
    with served_lab("diskguards", "local") as made:
        yield made


def volume(lab, name="v1"):
    return next((found for found in status([lab.hosts["n1"]])["volumes"] if found["name"] == name), {})


@pytest.mark.parametrize(("delay", "withdrawn"), [("nice sh -c 'while :; do :; done'", False), ("sleep 20", True)])
def test_a_start_is_withdrawn_only_if_it_does_no_work(lab, delay, withdrawn):
    """The assembly of a mirror is made to wait for a program."""
    target = lab.hosts[volume(lab)["next"]]
    if "children" not in target.sh("ls /proc/thread-self/"):
        pytest.skip("the kernel lacks CONFIG_PROC_CHILDREN")
    target.sh('echo "$1" >>/usr/lib/hactl/fs/mount/_udev.py && systemctl restart hactld', HOOK)
    wait_until(lambda: any(each["next"] for each in status([target]).get("volumes", ())), "the node to be ready")
    serve(lab, print)
    target.command.put({DELAY: f"timeout 12 {delay}".encode()})
    target.sh(f"hactl volume move v1; rm {DELAY}", timeout_s=120)
    serve(lab, print)
    print(history := target.sh("hactl history"))
    assert ("makes no progress" in history) is withdrawn
    assert (volume(lab)["server"] != target.name) is withdrawn


def test_a_hactld_that_is_killed_between_the_seal_and_the_disassembly_cleans_up_after_its_restart(lab):
    old, source = lab.hosts[volume(lab)["next"]], "/usr/lib/hactl/hactl/volume/steps/executor.py"
    old.sh(f"echo SEALED_REST_S = 600 >>{source} && systemctl restart hactld", timeout_s=90)
    wait_until(lambda: old.command.run(["hactl", "status", "--check"], check=False).status == 0, "the restart")
    old.sh(f"sed -i '$d' {source} && hactl volume move v1 {old.name}", timeout_s=90)
    serve(lab, print)
    writer = WritingClient(lab.hosts["c1"])
    old.sh("hactl volume move v1", timeout_s=90)
    assert "hactl" in old.sh("dmsetup ls") and volume(lab)["phases"][old.name] == "leaving"
    old.sh("systemctl kill --kill-who=main --signal=KILL hactld")
    wait_until(lambda: status([lab.hosts["n3"]])["volumes"][0]["next"] == old.name, "the node to be ready")
    assert "hactl" not in old.sh("dmsetup ls")
    old.sh(f"hactl volume move v1 {old.name}", timeout_s=90)
    assert_all_there(lab.hosts["c1"], writer.end()["acknowledged"])
    serve(lab, print)


def test_after_a_reinstallation_no_disk_of_a_volume_can_be_erased(lab):
    n1, n2 = lab.hosts["n1"], lab.hosts["n2"]
    n2.sh("mkfs.ext4 -q -L old /dev/ubdc")
    added = n1.sh(f"hactl volume add v2 n1:ubdc n2:ubdc --witness n3 {SETTINGS}.51/24 --force", timeout_s=180)
    assert 'erased n2:/dev/ubdc, which contained: ext4 "old"' in added
    wait_until(lambda: len(volume(lab, "v2").get("data_on", ())) == 2, "both legs of v2", 240, every_s=2)
    n1.sh("hactl volume stop v2", timeout_s=120)
    n2.sh("systemctl stop hactl-nodewatch hactld && rm -r /var/lib/hactl /etc/rtslib-fb-target/pr; sync", timeout_s=120)
    inject("kill", n2)
    lab.up(print)
    serve(lab, print)
    checksum, replace = "head -c 8M /dev/ubdc | sha256sum", "volume replace-lun v1 n2 n2:"
    before = n2.sh(checksum)
    for command, why in (
        (f"{replace}ubdc", "is in use"),
        (f"{replace}ubdc2", "is in use"),
        (f"{replace}sda", "hactl's iSCSI disk"),
        (f"volume add v3 {min(volume(lab, 'v2')['devices']['n1'].split(', '))} {SETTINGS}.52/24", "of volume v2"),
    ):
        print(output := n1.sh(f"hactl {command} --force 2>&1; echo exit=$?", timeout_s=120))
        assert why in output and "exit=1" in output
    assert n2.sh(checksum) == before
    assert "nothing was changed" in n1.sh(f"hactl {replace}ubdb --force", timeout_s=120)
