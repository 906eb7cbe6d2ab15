"""Which addresses may connect to the disks. tests/lab/test_local_disks_data.py has the kernel's filter."""

import asyncio
from dataclasses import replace
from ipaddress import ip_interface
from unittest.mock import Mock

from hactl.local_disks import admission
from hactl.local_disks.admission import PortAdmission, reported

from .test_plan import DISKS, on

NODES = {"127.0.0.1", *(address for node in on("n1").cluster.nodes for address in node.addresses)}
NODES |= {disk.address for disk in DISKS}


def admitted(port, disks=DISKS):
    found = port.admitted(on("n1"), disks)
    return found and set(map(str, found))


def test_only_the_addresses_of_present_nodes_are_admitted():
    port, own = PortAdmission(), map(ip_interface, ["2001:db8::2/64", "fe80::2/64", "127.0.0.2/8"])
    assert port.on_report("n2", (*reported(own), "no address")) and port.on_report("removed", ["203.0.113.9"])
    disks = [*DISKS, replace(DISKS[1], address="198.51.100.2"), replace(DISKS[1], node="", address="203.0.113.9")]
    assert admitted(port, disks) == {*NODES, "2001:db8::2", "198.51.100.2"}


def test_an_address_that_a_command_tests_is_admitted_only_for_a_while(monkeypatch):
    port = PortAdmission()
    port.expect(["198.51.100.2"])
    monkeypatch.setattr(admission, "EXPECTED_S", 0)
    port.expect(["198.51.100.3"])
    assert admitted(port) == {*NODES, "198.51.100.2"}


def test_there_is_no_filter_without_disks_or_beside_a_node_that_reports_no_addresses():
    port = PortAdmission()
    assert admitted(port, DISKS[1:]) is None
    assert port.on_report("n2", None) and admitted(port) is None
    assert port.on_report("n2", ()) and admitted(port) == NODES


def test_a_filter_that_the_kernel_refuses_is_logged_once_and_tried_again(monkeypatch, caplog):
    async def look():
        port = PortAdmission()
        for _ in range(4):
            await port.apply(on("n1"), DISKS)

    monkeypatch.setattr(admission, "_port_filter", kernel := Mock())
    kernel.admit_only.side_effect = [PermissionError("locked down")] * 2 + [None]
    asyncio.run(look())
    assert kernel.admit_only.call_count == 3 and caplog.text.count("needs a firewall") == 1
