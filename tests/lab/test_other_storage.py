"""Storage that differs from the default lab: tgt, an ALUA standby port, a target that pauses, and large sectors."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest

from hwlab.cluster.setup import serve, status, wait_until
from hwlab.machines.protocols import Lab
from hwlab.machines.topology import HostRole
from tests.lab.fencing_bench import FencingBench
from tests.lab.labs import WritingClient, assert_valid, fresh_lab, served_lab, server
from tests.lab.preflight import preflight, start_nodes
from tests.lab.test_fencing import FEWER_SESSIONS, MORE_SESSIONS

pytestmark = [pytest.mark.lab, pytest.mark.long]

DROP_SESSION = """
session=$(tgtadm --mode conn --op show --tid 1 | grep -B2 "Initiator: .*:$1$" | sed -n 's/^Session: //p')
tgtadm --mode conn --op delete --tid 1 --sid "$session" --cid 0
"""


def volume(lab: Lab) -> dict:
    return status(lab.with_role(HostRole.NODE))["volumes"][0]


def test_tgt_keeps_the_contract_and_agrees_with_its_fake() -> None:
    with fresh_lab("tgtcontract", "tgt") as lab:
        lab.up(print)
        bench, n1, devices = FencingBench(lab, "/dev/sda"), lab.hosts["n1"], ["/dev/sda", "/dev/sdb", "/dev/sdc"]
        n1.sh(MORE_SESSIONS)
        n1.sh("for i in $(seq 100); do [ -b /dev/sdb ] && [ -b /dev/sdc ] && exit; sleep 0.1; done; exit 1")
        cases = bench.contract("cases", *devices)
        assert cases and [case for case in cases if not case["ok"]] == []
        assert bench.contract("compare", "--seed", "11", "--count", "3000", *devices) == []
        n1.sh(FEWER_SESSIONS)


class TestTgt:
    @pytest.fixture(scope="class")
    def lab(self) -> Iterator[Lab]:
        with fresh_lab("tgt", "tgt") as made:
            start_nodes(made)
            yield made

    def test_preflight_names_what_is_missing_in_a_report_without_names(self, lab: Lab) -> None:
        node, disk = lab.hosts["n1"], lab.disks["v1"].device
        code, verdicts, report = preflight(node, disk, "--rounds", "1", "--report", "/root/report.json")
        assert code == 5 and not report["left"], report
        assert {name for name, verdict in verdicts.items() if verdict != "kept"} == {"persistence", "abort"}, report
        text = node.sh("cat /root/report.json")
        assert json.loads(text)["devices"][0]["storage"]["vendor"] == "IET"
        assert not [word for word in ("n1", "san1", "10.77.", "iqn.", "6001405") if word in text]

    def test_a_volume_needs_an_accepted_risk_and_records_it(self, lab: Lab) -> None:
        add = f"hactl volume add v1 {lab.disks['v1'].device} --address 10.77.1.50/24 --clients 10.77.1.0/24 --format"
        refusal = lab.hosts["n1"].sh(f"! {add} 2>&1", timeout_s=120)
        assert "--accept-risk" in refusal and "preempt and abort" in refusal
        serve(lab, print)
        assert volume(lab)["risk"] == "persistence, abort"

    @pytest.mark.parametrize("drill", ["tgt-kill-primary", "planned-move", "pause-primary"])
    def test_a_drill_is_valid_three_times(self, lab: Lab, drill: str) -> None:
        assert_valid(lab, drill, runs=3)

    def test_an_idle_primary_notices_that_a_new_login_cost_its_registration(self, lab: Lab) -> None:
        serve(lab, print)
        epoch = volume(lab)["epoch"]
        lab.hosts["san1"].sh(DROP_SESSION, server(lab).name)
        wait_until(lambda: (now := volume(lab))["epoch"] > epoch and now["state"] == "serving", "a new epoch", 120)
        assert WritingClient(lab.hosts["c1"]).end()["errors"] == []


class TestAlua:
    @pytest.fixture(scope="class")
    def lab(self) -> Iterator[Lab]:
        with fresh_lab("alua", "alua") as made:
            start_nodes(made)
            yield made

    def test_preflight_passes_and_names_the_standby_paths(self, lab: Lab) -> None:
        code, _, report = preflight(lab.hosts["n1"], lab.disks["v1"].device, "--rounds", "1", "--read-mib", "4")
        assert code == 0, report
        assert sorted(path["node"] for path in report["paths"] if path["state"] == "standby") == ["n1", "n2", "n3"]

    def test_doctor_accepts_a_number_of_retries(self, lab: Lab) -> None:
        serve(lab, print)
        wait_until(lambda: volume(lab)["storage_pause_s"] == 60, "the timeouts to be read")
        findings = json.loads(lab.hosts["n1"].sh("hactl doctor --json", timeout_s=180))["findings"]
        assert [finding["check"] for finding in findings] == ["guest-timing"]

    @pytest.mark.parametrize("drill", ["kill-primary", "path-loss"])
    def test_a_drill_is_valid(self, lab: Lab, drill: str) -> None:
        assert_valid(lab, drill)


class TestPause:
    @pytest.fixture(scope="class")
    def lab(self) -> Iterator[Lab]:
        with served_lab("patient", "patient") as made:
            yield made

    @pytest.mark.parametrize("drill", ["array-pause", "cut-storage", "switch-of-two"])
    def test_a_drill_is_valid(self, lab: Lab, drill: str) -> None:
        assert_valid(lab, drill)


def test_a_volume_with_sectors_of_4096_bytes_fails_over() -> None:
    with served_lab("sector4k", "sector4k") as lab:
        assert server(lab).sh("cat /sys/block/sda/queue/logical_block_size").strip() == "4096"
        assert_valid(lab, "kill-primary")
