"""The manual's commands that restore a backup, on the README's set-up. n4 has the backups, and runs no hactld."""

import json
import re
import subprocess
import textwrap

import pytest

from hwlab.cluster.packages import install_packages
from hwlab.cluster.setup import start_cluster, status, wait_for_leader, wait_until
from hwlab.machines.ssh import in_parallel
from tests.lab.labs import HERE, served_lab
from tests.lab.test_first_day import prepare
from tests.lab.test_import import await_served, hactl, volumes
from tests.lab.test_recovery import lose_host
from tests.lab.test_sick_disks import write_topology
from tests.next_steps import commands_in, ends

pytestmark = [pytest.mark.lab, pytest.mark.long]
NODES, SERVERS = ("n1", "n2", "n3"), ("n1", "n2")
OTHER_HOST = 'hosts.n4 = { role = "node", addresses = { mgmt = "10.77.0.14", lan = "10.77.1.14", san = "10.77.2.14" } }'
IN_THE_LAB = {
    "backup@192.0.2.30": "root@10.77.1.14",
    "192.0.2.30": "10.77.1.14",
    "198.51.100.": "10.77.1.",
    "192.0.2.": "10.77.1.",
    "/dev/sdb": "/dev/ubdb",
}
SET_UP = """
hactl volume stop v1; hactl volume set v1 --mount-options usrquota,grpquota,prjquota --threads 12 --weight 3
hactl volume start v1
hactl export add v1 /home '192.0.2.0/24(rw)' --quota 64M
hactl export add v1 /archive '192.0.2.0/24(ro)' --snapshots none
hactl volume snapshot schedule v1 daily=3 weekly=2; hactl volume snapshot protect v1 --days 2
"""
FILES = r"""
cd /srv/v1; until repquota -Pn . | grep -q ' 65536 '; do sleep 1; done
mkdir -p service/.snapshots; echo data >service/.snapshots/file; chattr +d service
cd export; chown 1500:2500 . home; chmod 2755 .; chmod 2750 home; setfattr -n user.colour -v red . home archive
setfacl -m user:1600:rwx -m default:group:2600:r-x . home; echo hidden >.hactl-notes; ln .hactl-notes linked
echo kept >archive/contract; echo line >archive/log; chattr +i archive/contract archive; chattr +a archive/log
mkdir project; chattr +P -p 7 project; head -c 100k /dev/urandom >project/plan; ln -s plan project/link
mkdir -p home/alice/.snapshots; cd home/alice; echo mine >.snapshots/file; echo first >report.odt; ln report.odt second
dd if=/dev/urandom of=image bs=1M count=1 iflag=fullblock; truncate -s 161M image
ln image 'image [copy]'; setfattr -n user.kind -v disk image
head -c 8k /dev/urandom >small; truncate -s 3M small; dd if=/dev/zero of=zeros bs=1M count=1
ln -s report.odt link; ln -s "$(printf 'caf\351')" latin; mkfifo pipe; chown -hR 1500:2500 .; chmod 4750 small
setquota -u 1500 40M 50M 100 200 /srv/v1; setquota -g 2500 0 60M 0 0 /srv/v1; setquota -P 7 0 4M 0 0 /srv/v1
setquota -t -u 3600 7200 /srv/v1; sync -f .
"""
BACK_UP = """
mkdir -p /root/backup; cd /root/backup; cp /root/.ssh/id_ed25519 key; echo secret >password
ssh-keyscan -t ed25519 192.0.2.30 >known_hosts; cp -a /root/backup /root/offsite
ssh='--ssh-key key --known-hosts known_hosts'
hactl volume backup set-restic v1 sftp:backup@192.0.2.30:/backup/v1 --password-file password $ssh
hactl volume backup set-offsite v1 198.51.100.14 --directory /var/backups/v1 $ssh
hactl volume backup run v1 restic; hactl volume backup run v1 offsite
"""
CONTENTS = r"""
cd /srv/v1; sync -f .
all() { find export service '(' -path export/.snapshots -o -path export/home/.snapshots ')' -prune -o "$@"; }
all -printf '%p %y %m %U %G %n %s %b %T@ %l\n' | sort | cat -v
all '(' -type f -o -type d ')' -print0 | sort -z >/run/names
for tool in 'getfacl -n' 'getfattr -d' 'lsattr -dp'; do xargs -0 $tool </run/names; done
all -type f -print0 | sort -z | xargs -0 md5sum
repquota -nugP . | grep -v '^#0 \|^\*\*\*'; hactl export list v1
"""
"""Root's usage is left out, because it includes the files of hactl."""
SETTINGS = ("clients", "exports", "mount_options", "threads", "weight", "lease_s", "snapshot_schedule", "protect_days")
ALICE = "setpriv --reuid 1500 --regid 2500 --clear-groups sh -ec"
RENAME = """cd "$0"; python3 -c 'import os; [os.rename(name, "../" + name) for name in ("link", "pipe", "image")]'"""
"""mv would hide the error EXDEV of a file that is outside the project of its directory."""
USE = """
cd /mnt/v1/home/alice; cat report.odt
! dd if=/dev/zero of=large bs=1M count=70 conv=fsync 2>&1; rm large; ! touch /mnt/v1/archive/new 2>&1
"""


def follow(host, script, *, answers=""):
    for printed, used in IN_THE_LAB.items():
        script = script.replace(printed, used)
    argv = ["sh", "-c", f"exec 2>&1; set -e\n{script}"]
    done = host.command.run(argv, input=answers.encode(), timeout_s=400, check=False)
    print(f"{host.name}# {script}\n{done.text}")
    assert done.status == 0, done.text
    return done.text


def printed(heading):
    text = (HERE.parents[1] / "docs/manual/disaster-recovery.md").read_text().split(f"## {heading}\n")[1]
    return [textwrap.dedent(block) for block in re.findall(r"```sh\n(.*?) *```", text.split("\n## ")[0], re.DOTALL)]


def primary(lab):
    wait_until(lambda: volumes(lab.hosts["n3"])["v1"]["state"] == "serving", "the volume to be served", 180, every_s=1)
    return lab.hosts[volumes(lab.hosts["n3"])["v1"]["server"]]


def everything(lab):
    node = primary(lab)
    return node.sh(CONTENTS, timeout_s=120).splitlines(), [volumes(node)["v1"][name] for name in SETTINGS]


def mount_again(client):
    script = "umount -l /mnt/v1; mount -t nfs4 -o vers=4.2,hard 10.77.1.50:/ /mnt/v1"
    client.sh(script, timeout_s=120)


def install_programs(lab, names, work):
    work.mkdir()
    install_packages([lab.hosts[name] for name in names], ["restic", "rsync", "acl", "attr"], work)
    in_parallel(lambda name: lab.hosts[name].sh("sync"), names)


def fill_and_back_up(lab, folder):
    install_programs(lab, (*SERVERS, "n4"), folder / "first")
    lab.hosts["n4"].sh("mkdir -p /backup /var/backups")
    prepare(lab)
    follow(lab.hosts["n1"], SET_UP)
    follow(primary(lab), FILES)
    follow(lab.hosts["n1"], BACK_UP)


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return tmp_path_factory.mktemp("lab")


@pytest.fixture(scope="module")
def lab(folder):
    with served_lab("restore", write_topology(folder, "programs", 'spare = ["n4"]', OTHER_HOST)) as made:
        fill_and_back_up(made, folder)
        yield made


@pytest.fixture(scope="module")
def saved(lab):
    contents, settings = everything(lab)
    print("\n".join(contents))
    assert "cafM-i" in "".join(contents) and "daily=3" in settings[-2]
    return contents, settings


@pytest.fixture(scope="module")
def secrets(lab):
    return lab.hosts["n1"].command.run(["tar", "-C", "/root", "-c", "backup", "offsite"]).stdout


def test_a_path_is_restored_while_a_client_has_it_open(lab, saved):
    node, client = primary(lab), lab.hosts["c1"]
    write = "exec 3>>/mnt/v1/home/alice/report.odt; echo later >&3; sync; echo ready; read _; echo late >&3; sync"
    writer = client.command.start(["sh", "-c", f"{ALICE} '{write}'"], stdin=subprocess.PIPE)
    assert writer.stdout.readline() == b"ready\n"
    [script] = printed("Restore files")
    follow(node, f"! {{ {script.splitlines()[1]}; }}", answers="n\n")
    assert node.sh("cat /srv/v1/export/home/alice/report.odt") == "first\nlater"
    assert "REPLACES" in follow(node, script, answers="y\n")
    writer.communicate(b"\n", timeout=120)
    assert node.sh("cat /srv/v1/export/home/alice/report.odt") == "first"
    client.sh(f'{ALICE} "$1" /mnt/v1/home/alice-restored', RENAME, timeout_s=120)


@ends("restore-unfinished")
def test_clients_stay_out_after_a_failover_until_the_restore_is_cancelled_or_repeated(lab, saved):
    node, client = primary(lab), lab.hosts["c1"]
    node.sh("echo newer >/srv/v1/export/newer && sync -f /srv/v1")
    hang = "until found=$(pgrep --full '^restic .* restore [0-9a-f]'); do sleep 0.1; done; kill -STOP $found"
    node.sh(f"systemd-run hactl volume backup restore v1 restic --yes; {hang}", timeout_s=300)
    await_served(node, "v1")
    node.power.off()
    wait_until(lambda: volumes(lab.hosts["n3"])["v1"]["server"] not in (None, node.name), "a failover", 120, every_s=1)
    other = primary(lab)

    def steps():
        return [each["step"] for each in status([other])["problem_details"] if each["code"] == "restore-unfinished"]

    wait_until(steps, "the problem", 120, every_s=1)
    assert json.loads(other.sh("hactl export list v1 --json")) == []
    client.sh("mkdir -p /mnt/new; ! timeout 20 mount -t nfs4 -o vers=4.2,retry=0,nosharecache 10.77.1.50:/ /mnt/new")
    assert "unfinished" in hactl(other, "volume backup run v1 restic", fails=True)
    assert "restore of volume v1 is unfinished" in hactl(other, "export add v1 /home 10.77.1.0/24", fails=True)
    node.power.on()
    await_served(other, "v1")
    follow(other, *commands_in(*steps()))
    wait_until(lambda: not steps(), "the end of the problem", 120, every_s=1)
    mount_again(client)
    assert client.sh("cat /mnt/v1/newer", timeout_s=120) == "newer"
    follow(
        node,
        "hactl volume backup restore v1 --backup $(hactl volume backup list v1 offsite | awk 'NR==2 {print $1}') --yes",
    )
    assert "Stale file handle" in client.sh(f"! {ALICE} 'echo old >/mnt/v1/linked' 2>&1", timeout_s=120)
    assert everything(lab) == saved


@pytest.mark.parametrize("step", [1, 2], ids=["restic", "offsite"])
def test_a_volume_is_rebuilt_after_the_loss_of_all_hosts(lab, saved, secrets, step, folder):
    scripts, node, client = printed("Rebuild a volume from a backup"), lab.hosts["n1"], lab.hosts["c1"]
    for name in NODES:
        for files in ("*.cow", "disk*.img"):
            lose_host(lab, name, files)
    wait_for_leader(start_cluster(lab, print))
    install_programs(lab, SERVERS, folder / f"again-{step}")
    node.command.run(["tar", "-C", "/root", "-x"], input=secrets)
    advice = follow(node, f"! {{ {scripts[step]} }}")
    assert "--address 10.77.1.50/24 --export none --snapshots --mount-options usrquota,grpquota,prjquota" in advice
    follow(node, scripts[0])
    follow(node, scripts[step], answers="y\n")
    assert everything(lab) == saved
    assert "Stale file handle" in client.sh(f"! {ALICE} 'echo old >/mnt/v1/linked' 2>&1", timeout_s=180)
    mount_again(client)
    used = client.sh(f'{ALICE} "$1"', USE, timeout_s=120)
    assert used.startswith("first") and "quota exceeded" in used and "Read-only file system" in used
    client.sh(f'{ALICE} "$1" /mnt/v1/home/alice', RENAME, timeout_s=120)
    await_served(node, "v1")
    node.sh("until hactl status --check; do sleep 1; done", timeout_s=120)
