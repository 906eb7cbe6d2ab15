"""Topologies: what comes with hwlab is sound, and a wrong file is refused with the place of the mistake."""

from pathlib import Path

import pytest

from hwlab.errors import TopologyError
from hwlab.machines import lab_record
from hwlab.machines.open import open_lab
from hwlab.machines.topology import HostRole, available, load, parse, with_kernels

GOOD = """
name = "t"
driver = "uml"
[networks]
mgmt = "10.0.0.0/24"
san = "10.0.2.0/24"
[hosts.s1]
role = "target"
addresses = { mgmt = "10.0.0.10", san = "10.0.2.10" }
[hosts.n1]
role = "node"
addresses = { mgmt = "10.0.0.11", san = "10.0.2.11" }
[luns.v]
size_mb = 64
serial = "00c0ffee0000"
"""


@pytest.mark.parametrize("name", available())
def test_every_topology_that_comes_with_hwlab_loads_and_is_recorded_whole(
    name: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    topology = load(name)
    assert topology.name == name
    record = lab_record.Record(topology=topology, images={"": "lab-1", "trixie": "trixie-1"})
    lab_record.write("l1", record)
    assert lab_record.read("l1") == record


def test_the_default_topology_has_what_the_drills_need() -> None:
    topology = load("default")
    assert [host.name for host in topology.with_role(HostRole.NODE)] == ["n1", "n2", "n3"]
    assert len(topology.with_role(HostRole.TARGET)) == len(topology.with_role(HostRole.CLIENT)) == 1
    assert topology.volume is not None
    assert topology.luns[topology.volume.luns[0]].device.startswith("/dev/disk/by-id/wwn-0x6001405")


def test_a_topology_has_all_of_its_base_that_it_does_not_change() -> None:
    default, two = load("default"), parse('base = "default"\nwithout = ["n3"]\nhosts.n1.memory_mb = 512', "two")
    assert list(two.hosts) == ["san1", "n1", "n2", "c1"]
    assert (two.hosts["n1"].memory_mb, two.hosts["n1"].addresses) == (512, default.hosts["n1"].addresses)
    assert (two.hosts["n2"], two.networks, two.volume) == (default.hosts["n2"], default.networks, default.volume)


def test_a_value_of_a_host_is_replaced_as_a_whole() -> None:
    assert "san" not in load("qemu").hosts["n3"].addresses


def test_a_lun_is_known_by_the_identity_that_the_target_derives_from_its_serial() -> None:
    lun = parse(GOOD, "t").luns["v"]
    assert lun.wwid == "naa.600140500c0ffee00000000000000000"
    assert lun.device == "/dev/disk/by-id/wwn-0x600140500c0ffee00000000000000000"


def test_a_namespace_is_known_by_a_uuid_made_of_its_serial() -> None:
    text = GOOD.replace('"uml"', '"qemu"\ntransport = "nvme"').replace("00c0ffee0000", "00c0ffee0000" + "1" * 21)
    lun = parse(text, "t").luns["v"]
    assert lun.wwid == "uuid.00c0ffee-0000-1111-1111-111111111111"
    assert lun.device == f"/dev/disk/by-id/nvme-{lun.wwid}"


def test_a_node_that_only_votes_needs_no_nvme_and_is_cut_off_with_the_others() -> None:
    topology = load("qemu")
    [voter] = topology.with_role(HostRole.VOTER)
    assert voter.driver == "uml" and set(voter.addresses).isdisjoint(topology.sans)
    assert voter.addresses["lan"] in topology.peers("n1")


@pytest.mark.parametrize(("name", "hosts"), [("nvme", ["san1", "n1", "n2", "n3"]), ("qemu", []), ("default", [])])
def test_the_compiled_kernel_is_only_for_hosts_that_use_nvme_in_user_mode_linux(name, hosts):
    topology = load(name)
    assert [host.name for host in topology.hosts.values() if topology.needs_nvme_kernel(host)] == hosts


def test_an_nvme_topology_that_names_a_kernel_runs_in_qemu():
    topology = parse('base = "nvmepair"\nkernel = "6.18"', "t")
    assert {host.driver for host in topology.hosts.values()} == {topology.driver} == {"qemu"}


def test_the_environment_deals_kernels_to_the_hosts_of_each_role(monkeypatch, tmp_path):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setenv("HWLAB_KERNEL", "6.1,6.12")
    chosen = {name: host.kernel for name, host in open_lab("l1").topology.hosts.items()}
    assert chosen == {"san1": "6.1", "n1": "6.1", "n2": "6.12", "n3": "6.1", "c1": "6.1"}


def test_hosts_that_need_nvme_keep_their_kernel():
    assert [name for name, host in with_kernels(load("nvme"), ["6.1"]).hosts.items() if host.kernel] == ["c1"]


@pytest.mark.parametrize(("name", "kernel", "complaint"), [("default", "6", "not one of"), ("rack", "6.1", "no host")])
def test_a_kernel_that_no_host_could_boot_is_refused(name, kernel, complaint):
    with pytest.raises(TopologyError, match=complaint):
        with_kernels(load(name), [kernel])


def test_hosts_of_one_topology_may_have_different_emulators() -> None:
    text = GOOD.replace("[hosts.n1]", '[hosts.n1]\ndriver = "qemu"')
    assert [host.driver for host in parse(text, "t").hosts.values()] == ["uml", "qemu"]


@pytest.mark.parametrize(
    ("old", "new", "complaint"),
    [
        ('driver = "uml"', 'driver = "uml"\ncolour = "red"', "colour: unknown key"),
        ('driver = "uml"', 'driver = "uml"\nvlan = 4095', "`vlan` must be from 1 to 4094"),
        ('role = "node"', 'role = "node"\nroutes.default = "192.0.2.1"', "gateway 192.0.2.1 is in none of its"),
        ('role = "node"', 'role = "node"\nobserves = ["moon"]', "network 'moon', which is not listed"),
        ('driver = "uml"', 'driver = "vm"', "driver: 'vm' is not one of uml, qemu, ssh"),
        ('driver = "uml"', 'driver = "uml"\nbase = "moon"', "no topology 'moon'"),
        ('role = "node"', 'role = "spare"', "hosts: n1: role: 'spare' is not one of target, node, voter, client"),
        ('role = "node"', 'role = "node"\nmemory = 3', "hosts: n1: memory: unknown key"),
        ('role = "target"', 'role = "target"\nsystem = "trixie"', "host s1: `system` and `disks_mb` are for emulated"),
        ('role = "target"', 'role = "target"\ncpus = 2', "host s1: `cpus` is for driver 'qemu', from 1 to 4"),
        ('role = "target"', 'role = "target"\ndisk_bus = "virtio-scsi"', "host s1: `disk_bus` is for driver 'qemu'"),
        ('role = "node"', 'role = "node"\ndriver = "ssh"', "drivers ssh, uml: only uml and qemu can be mixed"),
        (
            'driver = "uml"',
            'driver = "uml"\n[timing]\noverdue_ms = "long"',
            "timing: overdue_ms: 'long' is not of type int",
        ),
        (
            'driver = "uml"',
            'driver = "uml"\nengine = "corosync"\n[timing]\noverdue_ms = 9',
            "writes that section itself",
        ),
        ('driver = "uml"', 'driver = "uml"\ntransport = "fc"', "transport: 'fc' is not one of iscsi, nvme"),
        ('driver = "uml"', 'driver = "qemu"\nkernel = "latest"', "kernel 'latest' is not the beginning of a version"),
        ('driver = "uml"', 'driver = "uml"\nkernel = "6.1"', "`kernel` is for hosts with driver 'qemu'"),
        ('role = "node"', 'role = "node"\nkernel = "6.6"', "host n1: kernel '6.6' is not one of 6.1, 6.12"),
        ('role = "node"', 'role = "node"\nkernel = "6.1"\ndriver = "qemu"', "host n1: `kernel` is for driver 'uml'"),
        ("[hosts.n1]", "[hosts.s1]", "Cannot declare"),
        ("[hosts.n1]", "[hosts.Node-1]", "name 'Node-1' must be"),
        ("10.0.0.11", "10.0.0.10", "address '10.0.0.10' is used twice"),
        ("10.0.2.11", "10.9.2.11", "n1's 10.9.2.11 is not in 10.0.2.0/24"),
        ("10.0.2.11", "10.0.2.x", "n1: '10.0.2.x' does not appear to be"),
        ('mgmt = "10.0.0.11", ', "", "host n1 has no address on `mgmt`"),
        ("10.0.2.0/24", "10.0.2.1/24", "networks: san"),
        ('san = "10.0.2.0/24"', "", "host s1 is on network 'san', which is not listed"),
        ('role = "target"', 'role = "client"', "exactly one host with role target"),
        ('driver = "uml"', 'driver = "uml"\nwitness = ["w"]', "there is no lun 'w'"),
        ("size_mb = 64", 'size_mb = "64"', "luns: v: size_mb: '64' is not of type int"),
        ("00c0ffee0000", "disk-number-1", "hexadecimal"),
        ('driver = "uml"', 'driver = "ssh"', "lun v: wwid must be as `hactl doctor` shows it"),
        ('name = "t"', "", "name: is missing"),
        ('name = "t"', "name =", "t.toml"),
    ],
)
def test_a_wrong_topology_is_refused_with_the_place_of_the_mistake(old: str, new: str, complaint: str) -> None:
    with pytest.raises(TopologyError) as caught:
        parse(GOOD.replace(old, new, 1), "t.toml")
    assert complaint in str(caught.value)
    assert str(caught.value).startswith("t.toml") or "moon" in new


def test_an_unknown_name_is_answered_with_the_known_ones() -> None:
    with pytest.raises(TopologyError, match="default"):
        load("no-such-topology")
