"""The comparison with a plain NFS server is fair to both sides, and its table shows what was measured."""

import json
import subprocess
import sys
from pathlib import Path

from hwlab.bench import throughput
from hwlab.bench.measurement import BenchRecord
from hwlab.bench.throughput import HACTL, PLAIN, UNDELEGATED


def test_the_servers_take_their_turns_in_every_order() -> None:
    assert len({tuple(throughput.turns({HACTL, PLAIN, UNDELEGATED})) for _ in range(300)}) == 6


def test_writes_are_repeated_until_their_interval_decides():
    series = [0.9] * 3, [0.9, 1.0] * 10, [0.9] * 20, [1.0] * 20, [0.9, 1.0] * 50
    assert [throughput.is_decided(ours, [1] * len(ours)) for ours in series] == [False, False, True, True, True]


def test_file_creation_is_compared_without_delegations_and_with_them():
    rates = {HACTL: 100, UNDELEGATED: 125, PLAIN: 200}
    values = {f"ext4: {server}": {throughput.LOADS["create"]: [rate]} for server, rate in rates.items()}
    without, granted = throughput.table(BenchRecord(part="", date="", commit="", machine="", values=values))[2:]
    assert without.endswith("| 0.80 |") and granted.endswith("| 0.50 |") and "grants delegations" in granted


def test_the_table_compares_within_pairs_and_survives_an_incomplete_record() -> None:
    values = {
        "ext4: hactl": {"Load": [90, 450, 500]},
        "ext4: plain": {"Load": [100, 900, 500]},
        "XFS: hactl": {"Load": [100]},
    }
    record = BenchRecord(part="throughput", date="", commit="", machine="", values=values)
    assert throughput.table(record)[2:] == [
        "| Load | ext4 | 450 (90 to 500) | 500 (100 to 900) | 0.90 |",
        "| Load | XFS | 100 (100 to 100) | - | - |",
    ]


def test_the_confidence_interval_has_the_ranks_of_the_sign_test() -> None:
    def ratio(count):
        return throughput.paired_ratio(range(1, count + 1), [1] * count)

    assert ratio(5) == "3.00"
    assert ratio(6) == "3.50 (1.00 to 6.00)"
    assert ratio(36) == "18.50 (12.00 to 25.00)"


def test_the_client_reports_four_rates_and_removes_its_large_file(tmp_path: Path) -> None:
    argv = [sys.executable, "-c", throughput.CLIENT, tmp_path, *throughput.LOADS]
    rates = json.loads(subprocess.run(argv, capture_output=True, check=True).stdout)
    assert [rates[load] > 0 for load in throughput.LOADS] == [True] * 4
    assert not (tmp_path / "large").exists()
