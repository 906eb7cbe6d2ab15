"""hactl beside the default services of Debian 13, with clients that are ordinary users."""

import pytest

from hwlab.cluster.setup import wait_until
from hwlab.machines.ssh import in_parallel
from hwlab.machines.topology import HostRole
from tests.lab.browser import cockpit_on
from tests.lab.kernel_log import assert_kernels_stay_quiet
from tests.lab.labs import WritingClient, assert_valid, served_lab, server
from tests.lab.stock_hosts import assert_clean_status, unlisted_differences

pytestmark = pytest.mark.lab

SERVICES = "rpcbind nfs-server nfs-mountd nfs-idmapd multipathd systemd-networkd systemd-sysctl"
EXPORT = "install -d -m 1777 /srv/host && echo '/srv/host *(rw,sync,no_subtree_check)' >>/etc/exports"
END_GRACE = "cd /proc/fs/nfsd && { echo Y >v4_end_grace || grep -q Y v4_end_grace; }"
"""The kernel refuses the write if the grace period has already ended."""
LOCAL_DISKS = 'base = "debian13"\nvolume = { clients = ["10.77.1.0/24,manage_gids"], user = "anna" }\n'


@pytest.fixture
def lab():
    with served_lab("stock", "stock") as made:
        script = f"{EXPORT} && systemctl restart nfs-server && {END_GRACE}"
        in_parallel(lambda node: node.sh(script, timeout_s=90), made.with_role(HostRole.NODE))
        yield made


def test_a_volume_on_local_disks_is_quiet_moves_in_cockpit_and_fails_over_on_stock_hosts(tmp_path):
    (tmp_path / "users.toml").write_text(LOCAL_DISKS)
    with served_lab("stockl", str(tmp_path / "users.toml")) as lab:
        primary = server(lab)
        assert unlisted_differences(lab, primary) == []
        primary.sh("echo '#' >>/etc/iscsi/iscsid.conf; ln -s /dev/null /etc/systemd/system/fstrim.timer")
        assert unlisted_differences(lab, primary) == ["/etc/iscsi/iscsid.conf", "/etc/systemd/system/fstrim.timer"]
        assert_clean_status(lab)
        assert_kernels_stay_quiet(lab)
        assert "dm-name-hactl" not in primary.sh("ls /dev/disk/by-id"), "udev has probed the layers of the mirror"
        with cockpit_on(lab, lab.hosts["n3"], tmp_path) as cockpit:
            cockpit.move("v1", "n2" if primary.name == "n1" else "n1")
            assert server(lab) is not primary
        assert_valid(lab, "local-kill-primary", to_end=False)


@pytest.mark.long
def test_a_volume_fails_over_while_rpcbind_hangs_and_the_hosts_own_exports_keep_working(lab):
    client, primary = lab.hosts["c1"], server(lab)
    backups = [node for node in lab.with_role(HostRole.NODE) if node is not primary]
    assert set(primary.sh(f"systemctl is-active {SERVICES}").split()) == {"active"}
    assert client.sh("touch /mnt/v1/root; stat -c %u /mnt/v1/root") == "65534"

    def mount(node):
        script = 'mkdir -p /mnt/$1 && mount -t nfs -o "vers=$2" "$3:/srv/host" /mnt/$1'
        client.sh(script, node.name, "4.2" if node is backups[0] else "3,nolock", node.addresses["lan"])

    def registered():
        return in_parallel(lambda node: sorted(node.sh("rpcinfo -p").splitlines()), backups)

    def signal_rpcbind(name):
        in_parallel(lambda node: node.sh(f"systemctl kill --signal={name} rpcbind.service"), backups)

    before = registered()
    assert all(any(line.endswith(" nfs") for line in lines) for lines in before)
    in_parallel(mount, backups)
    writers = [WritingClient(client, f"/mnt/{node.name}/records", "anna") for node in backups]
    signal_rpcbind("STOP")

    assert_valid(lab, "mixed-load", to_end=False)
    # A move also stops the volume's nfsd beside the host's, and starts it on the other host.
    first = server(lab)
    first.sh("hactl volume move v1", timeout_s=120)
    wait_until(lambda: server(lab) is not first, "the other node to serve")

    assert all(writer.end()["acknowledged"] for writer in writers)
    signal_rpcbind("CONT")
    assert registered() == before
