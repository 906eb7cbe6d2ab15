"""Clients that stay mounted while a volume goes back in time. Each test continues with what the last one left."""

import json
import subprocess

import pytest

from hwlab.cluster.setup import allow_older_releases, start_statd, wait_until
from tests.lab.labs import HERE, WritingClient, assert_all_there, served_lab, server
from tests.lab.test_import import CLIENTS, await_served, destroy_labels, disks, hactl, volumes
from tests.lab.test_recovery import VIRTUAL
from tests.lab.test_sick_disks import DEFAULT_KERNEL, write_topology

pytestmark = [pytest.mark.lab, pytest.mark.long]
ADDRESS, RULE = "10.77.1.50", "'10.77.1.0/24(rw,no_root_squash)'"
STALE, DENIED = {"ESTALE"}, {"ESTALE", "EACCES", "521"}
"""The root of generation 0 leads to the entrance, until the client notices that it is another directory. Newer kernels
answer NFSv3 with BADHANDLE there, which is 521 on the client."""
CLOSED = {"ESTALE", "EBADF"}
"""Linux invalidates an open file of NFSv4 whose reclaim has failed with ESTALE."""
ROOTS = {"/mnt/v1": ("4.2", "/"), "/mnt/v40": ("4.0", "/"), "/mnt/v3": ("3", "/")}


@pytest.fixture(scope="module", params=["6.1", DEFAULT_KERNEL], ids=lambda kernel: f"linux{kernel}_")
def lab(request, tmp_path_factory):
    lines = ['without = ["n3", "n4"]', "spare = []", VIRTUAL, "luns.v1.size_mb = 256"]
    lines += ["volume.snapshots = true", 'volume.versions = "3,4.0,4.1,4.2"']
    topology = write_topology(tmp_path_factory.mktemp("lab"), "disaster", *lines, kernel=request.param)
    with served_lab("restore-stale", topology) as made:
        made.hosts["c1"].command.put({"/run/old_client.py": HERE / "old_client.py"})
        start_statd(made.hosts["c1"])
        yield made


def stopped(lab, *commands):
    node = lab.hosts["n1"]
    said = [hactl(node, f"volume {words}") for words in ("stop v1", *commands, "start v1")]
    await_served(node, "v1")
    return "\n".join(said)


def mount_again(lab, mounts):
    client = lab.hosts["c1"]
    client.sh("umount --all --types nfs,nfs4", timeout_s=120)
    for place, (version, path) in mounts.items():
        client.sh(f"mkdir -p {place} && mount -o vers={version},hard {ADDRESS}:{path} {place}", timeout_s=120)


def snapshot(lab):
    return hactl(lab.hosts["n1"], "volume snapshot create v1").splitlines()[-1].split()[1]


def contents(lab):
    return server(lab).sh("cd /srv/v1/export && find . -name .snapshots -prune -o -type f -exec md5sum {} + | sort")


class OldClient:
    """Has a file open on each mount."""

    def __init__(self, lab, mounts):
        argv = ["python3", "/run/old_client.py", "hold", *mounts]
        self._process = lab.hosts["c1"].command.start(argv, stdin=subprocess.PIPE)
        assert self._process.stdout.readline() == b"open\n"

    def assert_fails(self, top_errors=STALE):
        results = self.results()
        assert all(error in (CLOSED if what.startswith("write") else top_errors) for what, error in results.items())

    def assert_works(self):
        assert set(self.results().values()) == {""}

    def results(self):
        """Tries to use the files and the mounts."""
        results = json.loads(self._process.communicate(b"go\n", timeout=120)[0])
        print(results)
        return results


def assert_restore_is_safe(lab, mounts, top_errors=STALE):
    mount_again(lab, mounts)
    old = OldClient(lab, mounts)
    name, before = snapshot(lab), contents(lab)
    said = stopped(lab, f"snapshot restore v1 {name} --yes")
    old.assert_fails(top_errors)
    assert contents(lab) == before and "Stale file handle" in said
    mount_again(lab, mounts)
    OldClient(lab, mounts).assert_works()
    assert name in lab.hosts["c1"].sh("ls /mnt/v1/.snapshots")


def test_a_volume_of_release_0_5_0_is_restored(lab):
    allow_older_releases(lab, print)
    assert_restore_is_safe(lab, ROOTS, DENIED)


def test_a_client_that_looks_a_name_up_directly_after_putrootfh_can_mount(lab):
    client = lab.hosts["c1"]
    client.sh("mkdir /mnt/v1/sub && umount --all --types nfs,nfs4")
    look_up = f"python3 /run/old_client.py look-up {ADDRESS} sub"
    wait_until(lambda: client.sh(look_up) == "0", "the entry of the Linux client to expire", every_s=1)


def test_every_kind_of_export_is_restored(lab):
    for words in ("/home", "/numbered --fsid 7", f"/named --fsid {'ab' * 16}"):
        hactl(lab.hosts["n1"], f"export add v1 {words} {RULE}")
    hactl(lab.hosts["n1"], "export remove v1 /")
    others = {"/mnt/numbered": ("4.1", "/numbered"), "/mnt/named": ("3", "/named")}
    assert_restore_is_safe(lab, {"/mnt/v1": ("4.2", "/home"), **others})
    hactl(lab.hosts["n1"], f"export add v1 / {RULE}")


def test_clients_stay_through_a_cancelled_restore_and_a_move(lab):
    mount_again(lab, ROOTS)
    old = OldClient(lab, ROOTS)
    stopped(lab, f"snapshot restore v1 {snapshot(lab)} --yes", "snapshot cancel v1")
    old.assert_works()
    mount_again(lab, {"/mnt/v1": ("4.2", "/")})
    writer = WritingClient(lab.hosts["c1"])
    hactl(lab.hosts["n1"], "volume move v1")
    assert_all_there(lab.hosts["c1"], writer.end()["acknowledged"])


def test_a_restore_of_all_disks_is_accepted(lab):
    old = OldClient(lab, ["/mnt/v1"])
    stopped(lab, "accept-restore v1 --yes")
    old.assert_fails()


def test_a_new_volume_takes_the_address_of_one_of_release_0_5_0(lab):
    node, mounts = lab.hosts["n1"], {"/mnt/v1": ("4.2", "/")}
    stopped(lab, "reset-handles v1 --yes")
    mount_again(lab, mounts)
    old = OldClient(lab, mounts)
    hactl(node, "volume stop v1")
    hactl(node, "volume remove v1 --yes")
    settings = f"--address {ADDRESS}/24 {CLIENTS} --stack mirror --witness {disks(lab, 'md2')} --reuse-name --format"
    hactl(node, f"volume add v1 {disks(lab, 'copy')} {disks(lab, 'md1')} {settings}")
    await_served(node, "v1")
    old.assert_fails(DENIED)
    assert contents(lab) == ""


def test_a_mirror_is_recovered_from_one_leg(lab):
    node, mounts = lab.hosts["n1"], {"/mnt/v1": ("4.2", "/")}
    mount_again(lab, mounts)
    old = OldClient(lab, mounts)
    hactl(node, "volume stop v1")
    destroy_labels(lab, "md")
    node.sh("hactl volume start v1 --timeout 5", check=False, timeout_s=60)
    wait_until(lambda: not volumes(node)["v1"]["ready"], "no node to be ready", 120, every_s=1)
    hactl(node, "volume recover v1 --yes")
    old.assert_fails()
    mount_again(lab, mounts)
    OldClient(lab, mounts).assert_works()
