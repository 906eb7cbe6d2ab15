"""Shutdowns, restarts of iSCSI services and other tools on stock hosts, while a client writes with a lock."""

import time
from contextlib import contextmanager

import pytest

from hwlab.cluster.faults import inject
from hwlab.cluster.setup import serve, status, wait_until
from hwlab.machines.topology import HostRole
from tests.lab.labs import WritingClient, assert_all_there, served_lab
from tests.lab.test_local_disks import assert_legs_equal, await_writes

pytestmark = [pytest.mark.lab, pytest.mark.long, pytest.mark.independent]
SAVED = "/etc/rtslib-fb-target/saveconfig.json"
OWN_TARGET = "iqn.2026-01.org.example:own"
TARGETS = "/sys/kernel/config/target/iscsi"
BACKSTORE = "cat /sys/kernel/config/target/core/iblock_*/hactl-*/info; true"


@pytest.fixture(scope="module", params=["debian13", "debian12"])
def lab(request):
    with served_lab(f"life{request.param[-2:]}", request.param) as made:
        yield made


def volume(lab):
    return status(lab.with_role(HostRole.NODE))["volumes"][0]


@contextmanager
def writing(lab, *, same_epoch=False):
    """Yields the primary and the backup node. Afterwards the cluster must become healthy, with every write."""
    serve(lab, print)
    before, writer = volume(lab), WritingClient(lab.hosts["c1"])
    try:
        yield lab.hosts[before["server"]], lab.hosts[before["next"]]
    finally:
        serve(lab, print)
        result = writer.end()
    assert_all_there(lab.hosts["c1"], result["acknowledged"])
    assert not same_epoch or volume(lab)["epoch"] == before["epoch"]


def shut_down(host):
    began_s = time.monotonic()
    inject("shut-down", host)
    took_s = time.monotonic() - began_s
    print(f"{host.name} was off after {took_s:.0f} s")
    assert took_s < 60


def last_shutdown(host):
    log = host.sh("journalctl --boot -1 --output cat")
    assert "Failed unmounting srv-v1" not in log and "cannot be removed from this node" not in log, log[-6000:]
    return log


@pytest.mark.only("debian13")
def test_the_primary_shuts_down_without_a_backup_node(lab):
    with writing(lab) as (primary, backup):
        inject("kill", backup)
        wait_until(lambda: volume(lab)["data_on"] == [primary.name], "the leg to be dropped")
        shut_down(primary)
    assert "releasing v1, which no other node can serve" in last_shutdown(primary)


@pytest.mark.only("debian12")
def test_packages_are_upgraded_on_a_primary_without_a_backup_node(lab):
    with writing(lab) as (primary, backup):
        inject("kill", backup)
        wait_until(lambda: volume(lab)["data_on"] == [primary.name], "the leg to be dropped")
        for package in ("open-iscsi", "rtslib", "hactl"):
            inject(f"upgrade-{package}", primary)
            await_writes(lab)


def test_restarts_of_rtslib_and_open_iscsi_touch_only_the_hosts_own_targets(lab):
    identities = f"ls -di {TARGETS}/*hactl*; ls /sys/class/iscsi_session; true"
    with writing(lab, same_epoch=True):
        for node in lab.with_role(HostRole.NODE):
            before = node.sh(identities)
            node.sh(f"mkdir {TARGETS}/{OWN_TARGET} && targetctl save && systemctl start open-iscsi", timeout_s=90)
            node.sh("systemctl stop rtslib-fb-targetctl open-iscsi", timeout_s=90)
            assert OWN_TARGET not in node.sh(f"ls {TARGETS}")
            node.sh("systemctl start rtslib-fb-targetctl open-iscsi", timeout_s=90)
            node.sh(f"rmdir {TARGETS}/{OWN_TARGET} && rm {SAVED}")
            assert node.sh(identities) == before


@pytest.mark.only("debian13")
def test_sessions_outlast_a_new_cluster_key_a_restart_of_iscsid_and_reboots(lab):
    secrets = "cat /sys/class/iscsi_session/*/password; true"
    with writing(lab, same_epoch=True) as (primary, backup):
        old = set(primary.sh(secrets).split())
        primary.sh("hactl key rotate", timeout_s=120)
        serve(lab, print)
        primary.sh("systemctl restart iscsid", timeout_s=90)
        for node in (backup, lab.hosts["n3"]):
            serve(lab, print)
            shut_down(node)
    primary.sh("hactl volume move v1", timeout_s=90)
    wait_until(lambda: len(set(primary.sh(secrets).split()) - old) == 3, "the new secrets")


@pytest.mark.only("debian12")
def test_the_primary_shuts_down_with_held_writes_and_without_hactld(lab):
    with writing(lab) as (primary, backup):
        primary.sh("systemctl stop hactld")
        inject("kill", backup)
        primary.sh("setsid --fork dd if=/dev/zero of=/srv/v1/held bs=4k count=1 conv=fsync >/dev/null 2>&1")
        wait_until(lambda: " DA " in primary.sh("dmsetup status --noflush --target mirror"), "the guard to hold writes")
        shut_down(primary)
    last_shutdown(primary)


@pytest.mark.only("debian12")
def test_a_saved_target_with_another_device_is_replaced(lab):
    with writing(lab, same_epoch=True) as (_, backup):
        backup.sh(f"targetctl save && sed -i s,/dev/ubdb,/dev/ubdc, {SAVED} && grep -q ubdc {SAVED}")
        backup.sh(f"targetctl restore; rm {SAVED}", timeout_s=90)
        wait_until(lambda: "ubdb" in backup.sh(BACKSTORE), "the right device")
        backup.sh("cmp --bytes 64M /dev/ubdc /dev/zero")


@pytest.mark.parametrize("moved", [False, True], ids=["primary", "backup"])
@pytest.mark.only("debian12-primary", "debian13-backup")
def test_the_host_with_the_only_complete_leg_shuts_down_during_a_copy(lab, moved):
    with writing(lab) as (primary, backup):
        primary.sh("hactl volume set-mirror v1 --copy-mb-s 1", timeout_s=90)
        inject("kill", backup)
        primary.sh("dd if=/dev/zero of=/srv/v1/large bs=1M count=300 conv=fsync && rm /srv/v1/large", timeout_s=180)
        lab.up(print)
        wait_until(lambda: volume(lab)["copy"] and volume(lab)["next"], "the copy", 120)
        if moved:
            primary.sh("hactl volume move v1", timeout_s=90)
        shut_down(primary)
        lab.up(print)
        wait_until(lambda: volume(lab)["state"] == "serving", "the volume to return", 120)
        primary.sh("hactl volume set-mirror v1 --copy-mb-s 200", timeout_s=90)
    log = backup.sh("journalctl --boot --unit hactld") if moved else last_shutdown(primary)
    assert "a host that it needs is shutting down" in log


@pytest.mark.only("debian13")
def test_the_primary_shuts_down_without_a_quorum(lab):
    with writing(lab) as (primary, backup):
        inject("kill", backup)
        inject("kill", lab.hosts["n3"])
        shut_down(primary)
    last_shutdown(primary)


def test_other_tools_leave_the_shared_disks_alone(lab):
    with writing(lab, same_epoch=True) as (_, backup):
        backup.sh("printf 'defaults {\\n find_multipaths no\\n}\\n' >/etc/multipath.conf")
        backup.sh("systemctl restart multipathd && multipath; rm /etc/multipath.conf", timeout_s=90)
        assert "mpath" not in backup.sh("lsblk --output TYPE")
        assert backup.sh("multipath -d -v3 2>&1 | grep -c 'wwid 360014054ac71.* blacklisted'").strip() != "0"
        assert "ID_FS_TYPE=ext4" not in backup.sh("udevadm info /dev/sd*")
        assert max(map(int, backup.sh("cat /sys/block/sd*/queue/read_ahead_kb").split())) <= 2048
        assert set(backup.sh(f"cat {TARGETS}/*/tpgt_1/acls/*/attrib/dataout_timeout").split()) == {"60"}


def test_the_legs_are_equal(lab):
    assert_legs_equal(lab)


def test_the_package_is_removed_from_a_primary_without_a_backup_node(lab):
    serve(lab, print)
    primary, backup = (lab.hosts[volume(lab)[role]] for role in ("server", "next"))
    inject("kill", backup)
    primary.sh("dpkg --remove hactl >&2", timeout_s=120)
    assert "hactl" not in primary.sh("dmsetup ls; cat /proc/mdstat /proc/mounts")
    shut_down(primary)
