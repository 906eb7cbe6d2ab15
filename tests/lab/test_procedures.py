"""Runs procedures of the manual as they are printed. Each test continues with the cluster of the previous one."""

import re
import textwrap
import time

import pytest

from hwlab.cluster.packages import install_packages
from hwlab.cluster.setup import start_cluster, status, wait_for_leader, wait_until
from tests.lab.labs import HERE, WritingClient, fresh_lab, server
from tests.lab.stock_hosts import assert_clean_status
from tests.lab.test_first_day import prepare
from tests.lab.test_migrate import ADDRESS, START_SERVER
from tests.lab.test_recovery import VIRTUAL
from tests.lab.test_sick_disks import write_topology

pytestmark = [pytest.mark.lab, pytest.mark.long]
COMMAND = re.compile(r"^(\w+)# (.*?)\n(?=\w+# |\Z)", re.MULTILINE | re.DOTALL)
IN_THE_LAB = {"nfs1": "n4", "/dev/sdb": "/dev/ubdb", "eth0": "lan"}
PLAIN = 'volume.local_disks = ["n1:/dev/ubdb", "n2:/dev/ubdb"]'
OLD_DATA = """set -e
mkfs.ext4 -q /dev/ubdb; mkdir -p /srv/data; mount /dev/ubdb /srv/data; cd /srv/data
install -d -o 1500 -g 1500 -m 700 home; mkdir archive; echo old >archive/file; cd home
head -c 20M /dev/urandom >large; ln large 'second name'; truncate -s 200M sparse; ln -s nowhere link; mkfifo pipe
echo 1 >quick; touch -d @1700000000.1 quick; echo gone >deleted; chown -h 1500:2500 *
setfacl -m user:1600:r large; python3 -c 'import os; os.setxattr("large", "user.colour", b"red")'
echo '/srv/data/home 10.77.1.0/24(rw,no_subtree_check) 192.0.2.7(ro,no_subtree_check)' >/etc/exports
echo '/srv/data/archive *(ro,no_subtree_check)' >>/etc/exports
"""
LAST_CHANGES = "rm deleted; mv sparse moved; echo 2 >quick; touch -d @1700000000.2 quick"
"""`quick` keeps its size, and the second of its time."""
CONTENTS = """
stat -c "%a %u %g" .
find . -mindepth 1 -name .snapshots -prune -o -printf '%p %y %m %U %G %n %T@ %l\\n' -type f -exec md5sum {} \\; | sort
python3 -c 'import os; print(sorted((name, os.getxattr("large", name)) for name in os.listxattr("large")))'
"""
EDITOR = b"#!/bin/sh\nprintf '\\n[network]\\nport = 7750\\n' >>$1\n"
ALICE = "setpriv --reuid 1500 --regid 1500 --clear-groups sh -ec"


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    """The cluster has no volume yet, and n4 is outside it."""
    disks = [f"hosts.{node}.disks_mb = [256]" for node in ("n1", "n2", "n4")]
    topology = write_topology(tmp_path_factory.mktemp("lab"), "localspare", *disks, PLAIN, VIRTUAL, kernel="6.12")
    with fresh_lab("procedures", topology) as made:
        wait_for_leader(start_cluster(made, print))
        prepare(made)
        yield made


def commands(page, heading):
    """Returns the host and the text of each command in a section."""
    text = (HERE.parents[1] / "docs/manual" / page).read_text().split(f"# {heading}\n")[1].split("\n#")[0]
    for printed, used in IN_THE_LAB.items():
        text = text.replace(printed, used)
    blocks = re.findall(r"```console\n(.*?) *```", text, re.DOTALL)
    found = [command for block in blocks for command in COMMAND.findall(textwrap.dedent(block))]
    assert found
    return found


def follow(lab, steps):
    """Returns the output of each command."""
    outputs = {}
    for name, command in steps:
        done = lab.hosts[name].command.run(["bash", "-c", f"exec 2>&1; {command}"], timeout_s=300, check=False)
        print(f"{name}# {command}\n{done.text}")
        assert done.status == 0, done.text
        outputs[command] = done.text
    return outputs


def test_the_data_and_the_exports_of_an_nfs_server_move_to_local_disks(lab, tmp_path):
    old, client = lab.hosts["n4"], lab.hosts["c1"]
    install_packages([old, lab.hosts["n1"]], ["rsync", "acl"], tmp_path)
    old.sh(OLD_DATA, timeout_s=120)
    old.sh(START_SERVER.replace(ADDRESS, "10.77.1.60"), timeout_s=120)
    client.sh("mount -t nfs4 10.77.1.60:/srv/data/home /mnt", timeout_s=60)
    follow(lab, commands("move-data.md", "Copy while the old server runs"))
    client.sh(f"! timeout 5 mount -t nfs4 -o retry=0 {ADDRESS}:/srv/data/home /media")
    client.sh(f'{ALICE} "$1"', f"cd /mnt; {LAST_CHANGES}", timeout_s=120)

    began_s = time.monotonic()
    outputs = follow(lab, commands("move-data.md", "Switch the clients"))
    print(f"the outage took {time.monotonic() - began_s:.0f} s")
    assert [text for command, text in outputs.items() if "--dry-run" in command] == [""]
    primary = server(lab)
    primary.power.off()
    assert client.sh(f"{ALICE} 'cat /mnt/quick'", timeout_s=120) == "2"
    primary.power.on()
    assert server(lab).sh(f"cd /srv/v1/export/home; {CONTENTS}") == old.sh(f"cd /srv/data/home; {CONTENTS}")
    assert server(lab).sh("stat -c %b /srv/v1/export/home/moved") == "0"
    client.sh(f"! ls /mnt && {ALICE} 'echo new >/mnt/new' && umount /mnt", timeout_s=60)
    client.sh(f"mount -t nfs4 {ADDRESS}:/srv/data/archive /mnt && grep old /mnt/file && ! touch /mnt/new")
    assert_clean_status(lab)


def test_only_its_user_can_use_a_home_directory(lab):
    lab.hosts["n1"].sh("hactl export remove v1 /srv/data/home && hactl volume move v1 n1", timeout_s=120)
    follow(lab, commands("exports.md", "Serve home directories"))
    client = lab.hosts["c1"]
    client.sh(f"{ALICE} 'echo mine >/home/alice/file'", timeout_s=60)
    client.sh("! cat /home/alice/file && ! mkdir /home/bob && ! mv /home/alice /home/bob")


@pytest.fixture
def writer(lab):
    made = WritingClient(lab.hosts["c1"], "/home/alice/records", "1500")
    yield
    assert made.end()["acknowledged"]
    assert_clean_status(lab)


def test_a_server_gets_another_address(lab, writer):
    first = lab.hosts["n1"]
    first.sh("hactl volume move v1 n2", timeout_s=120)
    follow(lab, commands("maintenance.md", "Change addresses and heartbeat links"))
    first.sh("sed -i s/10.77.1.12/10.77.1.42/ /etc/hosts")
    first.sh("hactl volume move v1 n2", timeout_s=120)
    assert "10.77.1.42" in first.sh("hactl disk list")


def test_the_heartbeat_port_changes_in_the_whole_cluster(lab, writer):
    first = lab.hosts["n1"]
    first.command.put({"/usr/local/bin/editor": EDITOR}, mode=0o755)
    *change, _, start = commands("maintenance.md", "Make a cluster-wide change")
    follow(lab, change)
    wait_until(lambda: status([first])["leader"], "a leader", 120, 1)
    follow(lab, [start])
    assert ":7750" in lab.hosts["n3"].sh("ss -lun")
