"""What NFS clients see of snapshots: where they are, whose files they show, and that reading them survives a move."""

import json
import subprocess
from contextlib import contextmanager

import pytest

from hwlab.checker.gather import kernel_failure
from hwlab.cluster.packages import install_packages
from hwlab.cluster.setup import wait_until, wait_until_serving
from hwlab.machines.topology import HostRole
from tests.lab.labs import HERE, WritingClient, served_lab, server
from tests.lab.test_import import hactl, volumes
from tests.lab.test_recovery import VIRTUAL
from tests.lab.test_sick_disks import write_topology

pytestmark = [pytest.mark.lab, pytest.mark.long]
ROOT = "'10.77.1.0/24(rw,no_root_squash)'"
FILES = "mkdir -p a/b && head -c 1M /dev/urandom >large && for n in 1 2 3; do echo $n | tee a/$n a/b/$n; done"


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    disks = (f"hosts.{node}.disks_mb = [256]" for node in ("n1", "n2"))
    topology = write_topology(tmp_path_factory.mktemp("lab"), "local", VIRTUAL, "volume.snapshots = true", *disks)
    with served_lab("views", topology) as made:
        hactl(made.hosts["n3"], "volume snapshot schedule v1 none")
        hactl(made.hosts["n3"], "volume set v1 --nfs-versions 3,4.1,4.2")
        settle(made)
        yield made
        assert not any(kernel_failure(host.console()) for host in made.hosts.values())


@pytest.fixture
def node(lab):
    """It only has the mirror witness, so no test switches it off."""
    return lab.hosts["n3"]


@pytest.fixture
def client(lab):
    return lab.hosts["c1"]


def settle(lab):
    wait_until_serving(lab.topology.volume, lab.with_role(HostRole.NODE))


def move(lab):
    hactl(lab.hosts["n3"], "volume move v1")
    settle(lab)


def create(node):
    hactl(node, "volume snapshot create v1 --keep 20")
    return json.loads(node.sh("hactl volume snapshot list v1 --json"))[-1]["name"]


@contextmanager
def mounted(client, path, version="4.2"):
    """The mount shares no cache with the other ones."""
    point = f"/mnt/{version}{path.replace('/', '-')}"
    options = f"vers={version},nosharecache{',nolock' * (version == '3')}"
    client.sh(f"mkdir -p {point} && mount -t nfs -o {options} 10.77.1.50:{path} {point}", timeout_s=90)
    try:
        yield point
    finally:
        client.sh(f"umount -l {point}", timeout_s=90)


@contextmanager
def reading(client, directory, expected):
    client.command.put({"/run/snapshot_reader.py": HERE / "snapshot_reader.py"})
    reader = client.command.start(["python3", "/run/snapshot_reader.py", directory, expected], stdin=subprocess.PIPE)
    try:
        assert reader.stdout.readline() == b"started\n"
        yield
    finally:
        output = reader.communicate(b"", timeout=120)[0]
    print(directory, result := json.loads(output))
    assert result["errors"] == [] and result["rounds"] > 2


def test_a_copy_continues_through_a_move_a_failover_a_restart_and_a_change_of_the_exports(lab, node, client):
    client.sh(f"mkdir /run/files && cd /run/files && {FILES} && cp -a . /mnt/v1/files", timeout_s=90)
    name = create(node)
    client.sh("rm -r /mnt/v1/files")
    with (
        mounted(client, "/", "3") as old,
        reading(client, f"/mnt/v1/.snapshots/{name}/files", "/run/files"),
        reading(client, f"{old}/.snapshots/{name}/files", "/run/files"),
    ):
        writer = WritingClient(client)
        move(lab)
        server(lab).sh("systemctl restart hactld", timeout_s=120)
        settle(lab)
        hactl(node, "export add v1 /more '10.77.1.0/24(ro)'")
        (primary := server(lab)).power.off()
        wait_until(lambda: volumes(node)["v1"]["server"] not in (None, primary.name), "the failover", 120, 1)
        primary.power.on()
        settle(lab)
        hactl(node, "export remove v1 /more")
        writer.end()


def test_the_handle_of_a_removed_snapshot_is_refused_and_delays_nobody(lab, node, client):
    client.sh("echo text >/mnt/v1/doomed")
    name = create(node)
    script = f"exec 3</mnt/v1/.snapshots/{name}/doomed; echo open; read _; timeout 30 dd iflag=direct <&3 2>&1"
    client.sh(f"ls /mnt/v1/.snapshots/{name}")
    holder = client.command.start(["sh", "-c", script], stdin=subprocess.PIPE)
    assert holder.stdout.readline() == b"open\n"
    hactl(node, f"volume snapshot remove v1 {name}")
    move(lab)
    output = holder.communicate(b"\n", timeout=60)[0]
    assert holder.returncode == 1 and b"error reading" in output
    assert name not in client.sh("touch /mnt/v1/doomed && ls /mnt/v1/.snapshots", timeout_s=30)


def test_a_new_export_shows_only_the_history_of_its_own_directory(node, client):
    client.sh("cd /mnt/v1 && mkdir tenant kept && echo secret >tenant/file && echo mine >kept/file")
    inode, earlier = client.sh("stat -c %i /mnt/v1/tenant"), create(node)
    client.sh("cd /mnt/v1 && rm -r tenant && mkdir tenant && echo new >tenant/file")
    print("the inode numbers of both directories:", inode, client.sh("stat -c %i /mnt/v1/tenant"))
    later = create(node)
    for path in ("/tenant", "/kept"):
        hactl(node, f"export add v1 {path} '10.77.1.0/24(rw)'")
    with mounted(client, "/tenant") as tenant, mounted(client, "/kept") as kept, mounted(client, "/") as top:
        assert client.sh(f"ls {tenant}/.snapshots; cat {tenant}/.snapshots/*/file").split() == [later, "new"]
        assert client.sh(f"cat {kept}/.snapshots/{earlier}/file {top}/.snapshots/{earlier}/kept/file") == "mine\nmine"
        assert client.sh(f"ls -A {top}/.snapshots/{earlier}/tenant") == ""
    for path in ("/tenant", "/kept"):
        hactl(node, f"export remove v1 {path}")
    with mounted(client, "/") as top:
        assert client.sh(f"cat {top}/.snapshots/{earlier}/tenant/file") == "secret"
        client.sh(f"rm -r {top}/tenant {top}/kept")


def test_exports_that_are_nested_twice_keep_their_rules_in_a_snapshot(node, client):
    client.sh("cd /mnt/v1 && mkdir -p out/in && echo old | tee out/file out/in/file && chmod 600 out/file out/in/file")
    name = create(node)
    hactl(node, "export add v1 /out '10.77.1.0/24(rw)'")
    hactl(node, f"export add v1 /out/in {ROOT}")
    with mounted(client, "/") as top:
        assert "Permission denied" in client.sh(f"! cat {top}/.snapshots/{name}/out/file 2>&1")
        assert client.sh(f"cat {top}/.snapshots/{name}/out/in/file") == "old"
    for path in ("/out/in", "/out"):
        hactl(node, f"export remove v1 {path}")


def test_an_export_with_its_snapshots_elsewhere_suits_ordinary_programs(lab, node, client, tmp_path):
    install_packages([client], ["rsync"], tmp_path)
    hactl(node, f"export add v1 /data {ROOT}")
    client.sh(f"mkdir /run/data && cd /run/data && {FILES} && cp -a . /mnt/v1/data/", timeout_s=90)
    with mounted(client, "/data") as data:
        assert "Read-only" in client.sh(f"! chown -R 1000 {data} 2>&1", timeout_s=90)
    client.sh("mkdir -p /mnt/v1/occupied/directory")
    assert "not empty" in hactl(node, "export set v1 /data --snapshots /occupied", fails=True)
    hactl(node, "export set v1 /data --snapshots /history/data")
    hactl(node, "export add v1 /other '10.77.9.9(rw)' --snapshots /history/other")
    name = create(node)
    for version in ("4.2", "3"):
        with mounted(client, "/data", version) as data, mounted(client, "/history/data", version) as history:
            client.sh(f"chown -R 1000 {data} && rsync -a --delete /run/data/ {data}/ && diff -r /run/data {data}")
            assert client.sh(f"du -sm {data}").split()[0] == "2"
            assert "Read-only" in client.sh(f"! touch {history}/new {history}/{name}/new 2>&1")
            with reading(client, f"{history}/{name}", "/run/data"):
                move(lab)
    assert "not permitted" in client.sh("! ls -A /mnt/v1/history/other 2>&1")
    hactl(node, "export set v1 /data --snapshots none")
    with mounted(client, "/") as top:
        assert client.sh(f"rm -r {top}/data/* && ls -A {top}/data {top}/history | grep -v :").split() == ["other"]
    hactl(node, "export set v1 /data --snapshots inside")
    with mounted(client, "/data") as data:
        client.sh(f"diff -r /run/data {data}/.snapshots/{name}")
    for path in ("/data", "/other"):
        hactl(node, f"export remove v1 {path}")


def test_a_client_never_finds_a_shelf_missing_right_after_a_move(lab, node, client):
    node.command.put({"/run/exports": "".join(f"/many/{n} 10.77.1.0/24(rw)\n" for n in range(200)).encode()})
    hactl(node, "export import v1 /run/exports")
    name = create(node)
    with mounted(client, "/many") as many:
        hactl(node, "volume move v1")
        for number in (199, 99, 9):
            assert client.sh(f"ls {many}/{number}/.snapshots", timeout_s=90) == name
    assert int(server(lab).sh(f"grep -c /.snapshots/{name} /proc/self/mountinfo")) <= 4
    node.command.put({"/run/exports": b"/ 10.77.1.0/24(rw,no_root_squash)"})
    hactl(node, "export import v1 /run/exports --replace")
    settle(lab)


def test_the_only_export_can_hide_its_snapshots(lab, node, client):
    name = create(node)
    assert "inside that export" in hactl(node, "export set v1 / --snapshots /history", fails=True)
    hactl(node, "export set v1 / --snapshots none")
    for then in (lambda: move(lab), lambda: hactl(node, "export set v1 / --snapshots inside")):
        with mounted(client, "/") as top:
            assert ".snapshots" not in client.sh(f"chown -R 0 {top} && ls -A {top}", timeout_s=90)
        then()
    with mounted(client, "/") as top:
        client.sh(f"ls {top}/.snapshots/{name}")
