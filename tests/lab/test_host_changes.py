"""What administrators, cloud-init and hypervisors change around hosts with local disks is harmless or is diagnosed."""

import json
import time
from contextlib import contextmanager

import pytest

from hwlab.cluster.setup import status, wait_until
from hwlab.machines.topology import LAN, SAN, HostRole
from tests.lab.labs import served_lab, server

pytestmark = [pytest.mark.lab, pytest.mark.long]

ADD = "hactl volume add v2 n1:{0} n2:{0} --witness n3 --address 10.77.1.51/24 --clients 10.77.1.0/24 --format 2>&1"
# User-Mode Linux has no netfilter tables for IP.
FIREWALL = """for link in lan san; do
    tc qdisc replace dev $link clsact
    tc filter add dev $link ingress pref 7 protocol ip {} action drop
done"""
NO_FIREWALL = "for link in lan san; do tc filter delete dev $link ingress pref 7; done"
THIN = """
modprobe dm-thin-pool
dmsetup create meta --table '0 16384 linear /dev/ubdc 0'
dmsetup create data --table '0 2000000 linear /dev/ubdc 16384'
dmsetup create pool --table "0 262144 $1"
dmsetup message pool 0 'create_thin 0'
dmsetup create leg --table '0 524288 thin /dev/mapper/pool 0'
"""
POOL = "thin-pool /dev/mapper/meta /dev/mapper/data 128 0 1 error_if_no_space"


@pytest.fixture(scope="module")
def lab():
    with served_lab("hostchanges", "local") as made:
        yield made


def await_problem(lab, node, text):
    def lines():
        problems = status(lab.with_role(HostRole.NODE))["problems"]
        return [problem for problem in problems if problem.startswith(f"node {node}: ") and text in problem]

    began_s = time.monotonic()
    wait_until(lines, f"the status to say {text!r}", 90, every_s=1)
    print(f"after {time.monotonic() - began_s:.0f} s:", *lines(), sep="\n")


def await_health(lab):
    def healthy():
        state = status(lab.with_role(HostRole.NODE))
        return not any(part["problems"] for part in (state, *state["volumes"])) and all(
            n["ready"] for n in state["nodes"]
        )

    wait_until(healthy, "a status without problems", 90, every_s=1)
    lab.hosts["c1"].sh("date | dd of=/mnt/v1/probe conv=fsync", timeout_s=60)


@contextmanager
def changed(lab, host, change, undo):
    host.sh(change, timeout_s=90)
    try:
        yield
    finally:
        host.sh(undo, timeout_s=90)
    await_health(lab)


def doctor(lab):
    return json.loads(lab.hosts["n1"].sh("hactl doctor --json", check=False, timeout_s=120))


def backup(lab):
    return lab.hosts["n2" if server(lab).name == "n1" else "n1"]


def interface(host, network):
    return host.sh(f"ip -brief address show to {host.addresses[network]}").split()[0]


def test_healthy_paths_are_tested_without_a_trace_in_the_kernel_log(lab):
    def logged():
        return [node.sh("dmesg | grep -iE 'login|rx_data|SYN flood' || true") for node in lab.with_role(HostRole.NODE)]

    before, report = logged(), doctor(lab)
    assert [(row["result"], row["mtu"]) for row in report["storage_paths"]] == [("ok", 1500)] * 4
    assert [finding for finding in report["findings"] if finding["check"].startswith("storage")] == []
    assert logged() == before


@pytest.mark.parametrize(
    ("rule", "check", "text"),
    [
        ("flower ip_proto tcp dst_port 9749 tcp_flags 0x2/0x12", "storage-port", "drops new connections"),
        ("u32 match ip protocol 1 0xff match u16 1500 0xffff at 2", "storage-mtu", "loses packets of 1500 bytes"),
    ],
)
def test_a_filter_that_spares_the_sessions_is_reported_and_prevents_a_new_volume(lab, rule, check, text):
    with changed(lab, lab.hosts["n3"], FIREWALL.format(rule), NO_FIREWALL):
        assert check in [finding["check"] for finding in doctor(lab)["findings"]]
        refusal = lab.hosts["n1"].sh(f"! {ADD.format('/dev/ubdc')}", timeout_s=120)
        assert f"on n2, the storage path to n3 at 10.77.1.13 port 9749 {text}" in refusal
        assert len(lab.hosts["n3"].sh("ls /var/lib/hactl/disks/*.img").split()) == 1
        await_problem(lab, "n1", f"the storage path to n3 at 10.77.2.13 port 9749 {text}")


def test_a_storage_link_is_missed_and_may_return_with_another_name_and_mac_address(lab):
    node = backup(lab)
    link = interface(node, SAN)
    with changed(lab, node, f"ip link set {link} down", f"ip link set {link} name ens9 address 02:00:00:00:09:09 up"):
        await_problem(lab, node.name, f"the storage address {node.addresses[SAN]} is unusable: {link} is down")


def test_clients_follow_a_new_mac_address_of_the_primary(lab):
    node = server(lab)
    node.sh("ip link set $1 down && ip link set $1 address 02:00:00:00:08:08 up", interface(node, LAN))
    await_health(lab)


def test_a_host_with_a_new_identity_and_an_earlier_clock_still_serves(lab):
    node = backup(lab)
    change = """
        hostname cloud-7; date --set '-1 day'; systemd-id128 new >/etc/machine-id
        echo InitiatorName=iqn.1993-08.org.debian:01:new >/etc/iscsi/initiatorname.iscsi
        systemctl restart hactl-nodewatch hactld
    """
    with changed(lab, node, change, "date --set '+1 day'"):
        wait_until(lambda: "v1" in node.sh("hactl status", check=False), "hactld to start", 90, every_s=2)
        await_health(lab)
        node.sh(f"hactl volume move v1 {node.name}", timeout_s=90)
        assert server(lab) is node


def test_a_full_thin_pool_and_a_shrunk_device_are_named(lab):
    node, reload = lab.hosts["n2"], 'dmsetup reload $1 --table "$2" && dmsetup resume $1'
    node.sh(THIN, POOL)
    lab.hosts["n1"].sh("dmsetup create leg --table '0 491520 linear /dev/ubdc 0'")
    lab.hosts["n1"].sh(ADD.format("/dev/mapper/leg"), timeout_s=180)
    wait_until(lambda: status([node])["volumes"][-1]["state"] == "serving", "the new volume")
    primary = lab.hosts[status([node])["volumes"][-1]["server"]]
    primary.sh("dd if=/dev/zero of=/srv/v2/filler bs=1M count=180 conv=fsync", timeout_s=180)
    await_problem(lab, "n2", "the thin pool pool below")
    node.sh(reload, "pool", f"0 1048576 {POOL}")
    await_health(lab)
    node.sh(reload, "leg", "0 262144 thin /dev/mapper/pool 0")
    await_problem(lab, "n2", "has shrunk to 128 MiB")
