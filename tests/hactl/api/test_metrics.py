"""What Prometheus gets of a node: from hactld's answer to the text."""

from __future__ import annotations

import shutil
import subprocess
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from prometheus_client import generate_latest

from hactl.api import exporter
from hactl.api.metrics import families
from hactl.cluster.history.counts import TakeoverCounts, cause_of
from hactl.cluster.messages import ClientCounts
from hactl.monitor._server import Unavailable
from hactl.protocol.codec import decode, encode
from hactl.protocol.metrics import NodeMetrics
from hactl.protocol.status import ClusterStatus
from nodewatch.ipc.details import FallbackView
from tests.hactl.api.examples import node_metrics, takeover, typed_status
from tests.hactl.cluster.examples import SERVED, node, volume
from tests.test_alert_rules import PATH

USAGE = {"size_bytes": 1000, "free_bytes": 400, "files_free": 7, "errors": 0, "mirror": [1, 1]}


def answer(counts: TakeoverCounts | None = None, status: ClusterStatus | None = None) -> NodeMetrics:
    """Of hactld on n1, as it arrives."""
    disks = {"v1": {"paths": (1, 1), "usage": USAGE}, "v2": {"paths": (2, 0), "usage": None}}
    return node_metrics(status or typed_status(**SERVED), disks, counts)


def render(metrics, cluster):
    return generate_latest(SimpleNamespace(collect=lambda: exporter.of_cluster(metrics, cluster)))


def text(counts: TakeoverCounts | None = None, **changed: Any) -> str:
    return render(families(answer(counts, **changed)), "demo").decode()


def test_clients_are_counted_where_the_server_counts_them() -> None:
    counts = ClientCounts(known=5, back=3, states=40, grace_left_s=8)
    lines = text(status=typed_status(**{**SERVED, "n1": node(volume("reclaiming", nfs=counts))})).splitlines()
    assert 'hactl_volume_clients_known{cluster="demo",volume="v1"} 5.0' in lines
    assert 'hactl_volume_clients_back{cluster="demo",volume="v1"} 3.0' in lines
    assert 'hactl_volume_grace_left_seconds{cluster="demo",volume="v1"} 8.0' in lines
    assert "hactl_volume_clients_known{" not in text()


def test_fallbacks_to_patient_mode_are_counted() -> None:
    fallbacks = FallbackView(counts={"stall": 2, "loss": 0}, total_ms=41_500, cause="did not run for 450 ms")
    reply = replace(answer(), quick={"n1": False}, fallbacks=fallbacks)
    lines = render(families(decode(NodeMetrics, encode(reply))), "demo").decode().splitlines()
    assert 'hactl_node_quick{cluster="demo",node="n1"} 0.0' in lines
    assert 'hactl_timing_fallbacks_total{cluster="demo",reason="stall"} 2.0' in lines
    assert 'hactl_timing_fallback_seconds_total{cluster="demo"} 41.5' in lines


def test_exports_have_their_traffic_and_quota() -> None:
    shares = {"traffic": {'/a"b': (1, 2, 3)}, "exports": {"/home": {"used_bytes": 4, "files": 5, "limit_bytes": 6}}}
    reply = node_metrics(typed_status(**SERVED), {"v1": {"paths": (1, 0), "usage": None, "shares": shares}}, None)
    assert [line for line in render(families(reply), "c").decode().splitlines() if line.startswith("hactl_export")] == [
        r'hactl_export_nfs_bytes_total{cluster="c",direction="read",export="/a\"b",volume="v1"} 1.0',
        r'hactl_export_nfs_bytes_total{cluster="c",direction="write",export="/a\"b",volume="v1"} 2.0',
        r'hactl_export_nfs_requests_total{cluster="c",export="/a\"b",volume="v1"} 3.0',
        'hactl_export_used_bytes{cluster="c",export="/home",volume="v1"} 4.0',
        'hactl_export_files{cluster="c",export="/home",volume="v1"} 5.0',
        'hactl_export_quota_bytes{cluster="c",export="/home",volume="v1"} 6.0',
    ]


def test_every_sample_says_of_which_cluster_it_is() -> None:
    lines = [line for line in text().splitlines() if not line.startswith("#")]
    assert lines and all('cluster="demo"' in line for line in lines)
    assert 'hactl_quorum{cluster="demo"} 1.0' in lines
    assert 'hactl_node_alive{cluster="demo",node="n3"} 1.0' in lines
    assert 'hactl_volume_down{cluster="demo",volume="v1"} 0.0' in lines


def test_a_lost_path_and_a_disk_that_a_mirror_lacks_are_counted() -> None:
    lines = text().splitlines()
    assert 'hactl_volume_paths{cluster="demo",node="n1",state="lost",volume="v1"} 1.0' in lines
    assert 'hactl_volume_mirror_disks{cluster="demo",node="n1",state="lost",volume="v1"} 1.0' in lines
    assert 'hactl_volume_free_bytes{cluster="demo",volume="v1"} 400.0' in lines
    assert not any(line.startswith("hactl_volume_free_bytes") and "v2" in line for line in lines)  # served elsewhere


def test_takeovers_are_counted_from_zero_and_their_steps_only_add_up() -> None:
    counts = TakeoverCounts()
    serving = 'hactl_takeovers_total{cause="failure",cluster="demo",result="serving",volume="v1"} '
    assert f"{serving}0.0" in text(counts).splitlines()
    for ms in (100, 700, 200_000):
        counts.add(replace(takeover(fence=ms), after_fault=True))
    lines = text(counts).splitlines()
    assert f"{serving}3.0" in lines
    found = [line.rpartition(" ")[2] for line in lines if "step_seconds_bucket" in line]
    assert found == ["1.0", "1.0", "1.0", "2.0", "2.0", "2.0", "2.0", "2.0", "2.0", "2.0", "2.0", "3.0"]
    assert any(line.startswith("hactl_takeover_step_seconds_sum") and line.endswith(" 200.8") for line in lines)


def test_the_cause_of_a_takeover() -> None:
    assert cause_of(takeover(detect=400)) == "failure"
    assert cause_of(replace(takeover("n1 makes no progress (mounting)"), after_fault=True)) == "failure"
    assert cause_of(takeover("planned move", leave=3)) == "move"
    assert cause_of(takeover("started by an administrator")) == "start"
    assert cause_of(replace(takeover("nobody serves it"), from_="")) == "start"


def test_promtool_finds_nothing_wrong(tmp_path: Path) -> None:
    promtool = shutil.which("promtool", path=PATH)
    if promtool is None:
        pytest.skip("no promtool: the Debian package prometheus, or a run of tests/lab/test_alerts.py, brings it")
    counts = TakeoverCounts()
    counts.add(takeover(fence=100))
    found = [*families(answer(counts)), *exporter.processes({"hactld": 1})]
    page = render(found, 'a "quoted" \\ name\nof two lines')
    done = subprocess.run([promtool, "check", "metrics"], input=page, capture_output=True, timeout=60)
    assert (done.returncode, done.stdout + done.stderr) == (0, b"")


def test_without_hactld_a_scrape_fails(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("hactl.protocol.client.SOCKET", str(tmp_path / "none.sock"))
    with pytest.raises(Unavailable, match="hactld does not answer"):
        exporter.NodeCollector(("192.0.2.11", 9747)).collect()


def test_an_accepted_risk_has_its_own_metric_and_is_no_problem() -> None:
    lines = text(status=typed_status(**{**SERVED, "n1": node(volume("serving", risk="abort"))})).splitlines()
    assert 'hactl_volume_problems{cluster="demo",volume="v1"} 0.0' in lines
    assert 'hactl_volume_risk_accepted{cluster="demo",volume="v1"} 1.0' in lines
