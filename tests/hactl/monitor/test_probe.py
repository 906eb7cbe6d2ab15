"""The probe: what touches a mount may hang, what answers never does."""

from __future__ import annotations

import json
import sys
from pathlib import Path

from hactl.monitor import _client
from hactl.monitor.probe import ProbedVolume, ProbeMetrics, Source

ROUND = json.dumps(dict.fromkeys(_client.OPERATIONS, 0.002))


def made():
    metrics = ProbeMetrics()

    def shown(name, **labels):
        return metrics.registry.get_sample_value(name, {"volume": "v1", **labels})

    return ProbedVolume(Source.parse("v1=192.0.2.50:/"), metrics), shown


def test_a_round_times_every_operation_and_leaves_one_file(tmp_path: Path) -> None:
    for _ in range(2):
        took = _client.work(tmp_path)
        assert tuple(took) == _client.OPERATIONS and all(each >= 0 for each in took.values())
    assert len(list(tmp_path.iterdir())) == 1


def test_rounds_are_counted_and_an_error_is_a_failure() -> None:
    probe, shown = made()
    probe.run([sys.executable, "-c", f"print('{ROUND}'); print('{ROUND}'); print('{json.dumps({'error': 'stale'})}')"])
    assert shown("hactl_probe_operation_seconds_count", operation="fsync") == 2
    assert shown("hactl_probe_failures_total") == 1


def test_a_client_that_hangs_is_killed_and_its_volume_ages() -> None:
    probe, shown = made()
    hangs = f"import time; print('{ROUND}', flush=True); time.sleep(600)"
    probe.run([sys.executable, "-c", hangs], hang_s=0.5)  # returns
    assert shown("hactl_probe_failures_total") == 1
    assert shown("hactl_probe_success_age_seconds") >= 0.5
