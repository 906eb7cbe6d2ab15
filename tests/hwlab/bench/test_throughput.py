"""The comparison with a plain NFS server is fair to both sides, and its table shows what was measured."""

import json
import subprocess
import sys
from pathlib import Path

from hwlab.bench import throughput
from hwlab.bench.measurement import BenchRecord
from hwlab.bench.throughput import HACTL, PLAIN


def test_the_servers_take_turns_in_going_first() -> None:
    assert throughput.order(3) == [HACTL, PLAIN, PLAIN, HACTL, HACTL, PLAIN]


def test_the_table_divides_the_medians_and_survives_an_incomplete_record() -> None:
    values = {"ext4: hactl": {"Load": [90, 450, 500]}, "ext4: plain": {"Load": [500]}, "XFS: hactl": {"Load": [100]}}
    record = BenchRecord(part="throughput", date="", commit="", machine="", values=values)
    assert throughput.table(record)[2:] == [
        "| Load | ext4 | 450 (90 to 500) | 500 (500 to 500) | 0.90 |",
        "| Load | XFS | 100 (100 to 100) | - | - |",
    ]


def test_the_client_reports_four_rates_and_removes_its_large_file(tmp_path: Path) -> None:
    done = subprocess.run([sys.executable, "-c", throughput.LOADS, tmp_path], capture_output=True, check=True)
    assert [rate > 0 for rate in json.loads(done.stdout).values()] == [True] * 4
    assert not list(tmp_path.glob("*/large"))
