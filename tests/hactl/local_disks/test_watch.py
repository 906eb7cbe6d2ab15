"""How the storage paths and the devices of local disks reach the status, `hactl doctor` and `hactl volume add`."""

import asyncio
import json
import socket
from dataclasses import replace
from unittest.mock import AsyncMock

import pytest

from fs.address._tcp_path import TcpPath
from fs.health import _space
from fs.mount.durability._kernel_log import KernelLog
from hactl.config.local_disks import LocalDisk
from hactl.errors import CommandFailed, RequestRefused
from hactl.local_disks import _devices, watch
from hactl.local_disks.commands import local, paths
from hactl.local_disks.paths import CLOSE_PORT, OPEN_PORT, TEST_PATHS
from hactl.local_disks.plan import target_of
from hactl.local_disks.requests import ClaimDisk, ClaimedDisk, GetDisks
from hactl.local_disks.watch import LocalDiskWatch
from tests.hactl.api.examples import unstarted_hactld

ADDRESSES = {"n1": "127.0.0.11", "n2": "127.0.0.12", "n3": "127.0.0.13"}
DISKS = [
    LocalDisk(wwid=f"disk-{node}", node=node, address=address, network="", leg=node != "n3")
    for node, address in ADDRESSES.items()
]
GOOD = TcpPath(source="127.0.0.1", mtu=9000, peer_mtu=9000, answers_ping=True)
DROPPED = replace(GOOD, error="ETIMEDOUT")


class Nodes:
    """The path to n3 and the nodes' links can break. Older nodes refuse the actions."""

    def __init__(self, monkeypatch):
        self.to_n3, self.link_faults, self.down, self.older, self.probed = GOOD, {}, set(), set(), []
        self.watches = {
            name: LocalDiskWatch(
                me=name,
                disks=lambda: DISKS,
                admit=AsyncMock(),
                should_answer=lambda disk: disk.node not in self.down,
                data_bytes=lambda: {"disk-n1": 512 << 20},
                changed=lambda: None,
            )
            for name in ADDRESSES
        }
        monkeypatch.setattr(watch, "PORT", 0)
        monkeypatch.setattr(watch, "probe_tcp_path", self.probe)
        monkeypatch.setattr(watch, "address_fault", self.link_faults.get)
        monkeypatch.setattr(paths, "trial", self.trial)

    def probe(self, address, port):
        self.probed.append(address)
        return self.to_n3 if address == ADDRESSES["n3"] else GOOD

    def trial(self, session, node, action, wwid, arguments, timeout_s):
        if node in self.older:
            raise RequestRefused(f"this preflight is not running on {node}")
        return json.loads(json.dumps(asyncio.run(self.watches[node].carry_out(action, arguments))))

    def check(self, node="n1"):
        asyncio.run(self.watches[node].check_paths())
        return self.watches[node].troubles


@pytest.fixture
def nodes(monkeypatch):
    return Nodes(monkeypatch)


def test_a_path_is_reported_from_its_second_failure_until_it_works(nodes):
    reported = []
    for nodes.to_n3 in (DROPPED, GOOD, DROPPED, DROPPED, GOOD):
        reported.append(nodes.check().get("disk-n3"))
    assert [bool(text) for text in reported] == [False, False, False, True, False]
    assert "to n3 at 127.0.0.13 port 9749" in reported[3] and "allow TCP port 9749 from 127.0.0.1" in reported[3]


def test_nothing_is_sent_to_a_dead_node_or_from_the_host_of_a_mirror_witness(nodes):
    nodes.to_n3, nodes.down = DROPPED, {"n3"}
    assert [nodes.check(), nodes.check(), nodes.check("n3")] == [{}] * 3
    assert nodes.probed == [ADDRESSES["n2"]] * 2


def test_a_node_reports_its_own_storage_link(nodes, tmp_path):
    nodes.link_faults[ADDRESSES["n1"]] = "eth1 is down"
    nodes.check(), nodes.check()
    hactld = unstarted_hactld(tmp_path)
    hactld.node.features[0]._watch = nodes.watches["n1"]
    assert "127.0.0.11 is unusable: eth1 is down" in hactld.reporter.build().disk_troubles["disk-n1"]


@pytest.mark.parametrize(
    ("path", "check", "weight", "result"),
    [
        (DROPPED, "storage-port", "error", "failed"),
        (replace(GOOD, error="ECONNREFUSED", answers_ping=False), "storage-port", "error", "failed"),
        (replace(GOOD, error="EHOSTUNREACH"), "storage-port", "error", "failed"),
        (replace(DROPPED, answers_ping=False), "storage-route", "error", "failed"),
        (TcpPath(error="ENETUNREACH"), "storage-route", "error", "failed"),
        (replace(GOOD, lost_bytes=9000), "storage-mtu", "error", "failed"),
        (replace(GOOD, peer_mtu=1500), "storage-mtu", "note", "ok"),
        (replace(GOOD, answers_ping=False), "storage-unknown", "note", "unknown"),
    ],
)
def test_doctor_and_the_status_agree_on_a_fault(nodes, path, check, weight, result):
    nodes.to_n3 = path
    answers = paths.examine_used(ADDRESSES)
    found = [(finding.check, finding.weight, *finding.nodes) for finding in paths.path_findings(answers)]
    assert found == [(check, weight, "n1"), (check, weight, "n2")]
    assert [row.result for row in paths.path_rows(answers)] == ["ok", result] * 2
    assert bool(nodes.check() or nodes.check()) == (weight == "error")


def test_no_disk_is_erased_or_shared_behind_a_broken_path(nodes, monkeypatch):
    def call(request, timeout_s=0):
        assert isinstance(request, GetDisks) or request.dry_run
        return [] if isinstance(request, GetDisks) else ClaimedDisk(wwid="", address=ADDRESSES[request.node])

    monkeypatch.setattr(local, "call", call)
    nodes.to_n3, disks = DROPPED, [local.NodeDisk("n2", "/dev/sdb"), local.NodeDisk("n3")]
    sharing = local.shared(disks, ClaimDisk(node="", volume="v1", overwrite=True))
    with pytest.raises(CommandFailed, match=r"Nothing was changed\n  on n2, the storage path to n3"), sharing:
        pass


def test_an_older_node_causes_a_warning_and_no_refusal(nodes, capsys):
    nodes.to_n3, nodes.older = replace(GOOD, error="ECONNREFUSED"), {"n3"}
    paths.require_paths(ADDRESSES, ["n1", "n2"])
    assert "on n3, its storage paths were not tested" in capsys.readouterr().err


def test_the_port_is_open_only_for_the_test_and_may_belong_to_the_target(nodes, monkeypatch):
    with socket.create_server((ADDRESSES["n1"], 0)) as target:
        portal = target.getsockname()
        monkeypatch.setattr(watch, "PORT", portal[1])
        nodes.trial("", "n1", OPEN_PORT, "", ADDRESSES, 1)
    for action, is_open in ((OPEN_PORT, True), (CLOSE_PORT, False)):
        nodes.trial("", "n1", action, "", ADDRESSES, 1)
        with socket.socket() as client:
            assert (client.connect_ex(portal) == 0) == is_open
    with pytest.raises(RequestRefused):
        nodes.trial("", "n1", TEST_PATHS, "", {"n2": "not an address"}, 1)


@pytest.mark.parametrize(
    ("mib", "pool", "logged", "says"),
    [
        (600, "10/100 50/50 - rw", "", ""),
        (600, "10/100 50/50 - out_of_data_space", "", "the thin pool vg-pool below /dev/dm-91 is full"),
        (600, "100/100 9/50 - ro", "", "the thin pool vg-pool below /dev/dm-91 is full"),
        (600, "10/100 9/50 - rw", "critical space allocation error, dev dm-90,", "the storage behind /dev/dm-91"),
        (500, "10/100 9/50 - rw", "", "/dev/dm-91 has shrunk to 500 MiB"),
    ],
)
def test_a_device_that_is_full_or_has_shrunk_is_named(nodes, tmp_path, monkeypatch, mib, pool, logged, says):
    record = f"{target_of('disk-n1')}/tpgt_1/lun/lun_0/link/udev_path"
    files = {record: "/dev/dm-91", "dm-91/size": mib << 11, "dm-91/slaves/dm-90": "", "dm-90/dm/name": "vg-pool"}
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    for module, name in ((_devices, "TARGETS"), (_devices, "SYS_BLOCK"), (_space, "SYS_BLOCK")):
        monkeypatch.setattr(module, name, tmp_path)
    monkeypatch.setattr(_space, "LOG", KernelLog(str(tmp_path / "kmsg")))
    monkeypatch.setattr(_space._dm, "status", lambda name: ("", 0, f"thin-pool 0 {pool} discard_passdown"))
    for text in ("", logged):
        (tmp_path / "kmsg").write_text(text)
        asyncio.run(nodes.watches["n1"].check_devices())
    found = [finding.says[: len(says)] for finding in paths.device_findings(paths.examine_used(["n1"]))]
    assert found == ([says] if says else [])
    assert bool(nodes.watches["n1"].troubles) == bool(says)
