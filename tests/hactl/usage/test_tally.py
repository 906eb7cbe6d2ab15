"""From the kernel's counters to the figures of exports and clients."""

import threading
import time

import pytest

from fs.nfs.load import _export_stats
from fs.nfs.load._export_stats import dropping_entries, read_export_stats
from hactl.usage.load import OTHER_EXPORTS, SERIES_MAX, with_series
from hactl.usage.tally import Tally, between, busiest, figures, merged, trimmed
from tests.hactl.usage.examples import MIB, MSS, reading

A, B, C = "10.0.0.1", "10.0.0.2", "fd00::3"


def test_a_stream_is_counted_by_its_replies_and_not_by_its_segments():
    old = reading(100, [("/t/a\\040b", A, 5, 7, MIB)], {A: (10, 10)}, disk={"read": (1, 1.0), "write": (5, 2.0)})
    new = reading(
        102,
        [("/t/a\\040b", A, 5, 7, 21 * MIB), ("/t/c", C, 101, 8 * MIB, 0)],
        {A: (10 + 20 * MIB // MSS, 30), C: (8, 8 * MIB // MSS)},
        disk={"read": (1, 1.0), "write": (15, 2.05)},
        names={A: "alpha", B: "silent"},
    )
    tally = between(old, new, 1000)
    assert tally.clients == {A: (0, 20 * MIB, 20), C: (8 * MIB, 0, 8)}
    assert tally.exports == {"/a b": (0, 20 * MIB, 20), "/c": (8 * MIB, 0, 8)}
    assert (tally.unix_s, tally.names) == (999, {A: "alpha"})
    shown = figures(tally, 0)
    assert (shown.read_bytes_per_s, shown.write_bytes_per_s, shown.requests_per_s) == (4 * MIB, 10 * MIB, 14)
    assert (shown.read_latency_ms, shown.write_latency_ms, shown.most_bytes) == (None, 5, f"alpha ({A})")


def test_file_data_in_both_directions_is_not_taken_for_requests():
    segments = 40 + 20 * MIB // MSS
    new = reading(2, [("/t/a", A, 1, 20 * MIB, 20 * MIB)], {A: (segments, segments)})
    assert between(reading(0), new, 0).clients[A][2] == 40


@pytest.mark.parametrize(
    ("before", "after", "written"),
    [
        ([("/t/a", A, 5, 0, 900)], [("/t/a", A, 101, 0, 1000)], 1000),
        ([("/t/a", A, 100, 0, 900)], [("/t/a", A, 100, 0, 30)], 30),
        ([], [("/t/a", A, 5, 0, 1 << 40)], 0),
        ([("/t/a", A, 5, 0, 900)], [], 0),
    ],
    ids=["flushed", "flushed within a second", "missed before", "missed now"],
)
def test_a_flush_or_a_missed_entry_causes_no_false_peak(before, after, written):
    assert between(reading(100.5, before), reading(102, after), 0).total == (0, written, 0)


def test_counters_that_wrap_or_restart_give_no_negative_figures():
    old = reading(0, segments={A: (2**32 - 5, 2**32 - 5)}, requests=500, disk={"read": (1, 4e6)})
    new = reading(2, segments={A: (5, 5)}, requests=3, disk={"read": (9, 1.0)})
    tally = between(old, new, 0)
    assert (tally.total, tally.disk) == ((0, 0, 10), (0, 0, 0, 0))


def test_the_count_of_the_whole_server_is_used_and_bounds_each_client():
    tally = between(reading(0, requests=10), reading(2, segments={A: (900, 900), B: (4, 4)}, requests=60), 0)
    assert (tally.total[2], tally.clients[A][2], tally.clients[B][2]) == (50, 50, 4)


@pytest.mark.parametrize(
    ("paths", "exports"), [(["/t", "/t/a", "/t/a/b"], ["/a/b"]), (["/t/a", "/t/ab"], []), (["/t"], [])]
)
def test_requests_without_file_data_go_to_an_export_only_if_there_is_no_other(paths, exports):
    tally = between(reading(0), reading(2, [(path, A, 1, 0, 0) for path in paths], {A: (9, 9)}), 0)
    assert tally.exports == dict.fromkeys(exports, (0, 0, 9))


def test_many_streams_hide_no_client_that_only_sends_requests():
    flows = {f"stream{number}": (0, 100 * MIB, 100) for number in range(50)} | {"stat": (0, 0, 500), "idle": (0, 0, 1)}
    assert [*busiest(flows, 2)] == ["stat", "stream0"]


def test_tallies_add_up_and_keep_the_last_space():
    one = Tally(unix_s=1, seconds=20, total=(1, 2, 3), clients={A: (1, 2, 3)}, names={A: "a"}, space=(9, 1, 0))
    two = Tally(unix_s=21, seconds=20, total=(50, 0, 50), clients={A: (1, 0, 0), B: (49, 0, 50)}, space=(9, 2, 0))
    whole = merged([one, two, Tally(unix_s=41, seconds=20)])
    assert (whole.seconds, whole.total, whole.space, whole.clients[A]) == (60, (51, 2, 53), (9, 2, 0), (2, 2, 3))
    assert (trimmed(whole, 1).clients, trimmed(whole, 1).names) == ({B: (49, 0, 50)}, {})


def test_the_metrics_have_a_bounded_number_of_series_and_lose_nothing():
    totals = {}
    for order in (range(300), reversed(range(300))):
        totals = with_series(totals, {f"/{number}": (1, 0, 0) for number in order})
    assert len(totals) == SERIES_MAX + 1
    assert (totals["/0"][0], totals[OTHER_EXPORTS][0]) == (2, 2 * (300 - SERIES_MAX))


def test_the_time_of_a_sample_grows_linearly_up_to_1000_clients_and_300_exports():
    def cpu_s(clients, exports):
        hosts = [f"10.0.{number >> 8}.{number & 255}" for number in range(clients)]
        used = [(f"/t/{(at + more) % exports}", host) for at, host in enumerate(hosts) for more in range(10)]
        began_s = time.thread_time()
        old, new = (reading(at, [(*key, 0, at, at) for key in used], dict.fromkeys(hosts, (at, at))) for at in (1, 99))
        assert trimmed(between(old, new, 0), 8).total[0] == 98 * len(used)
        return time.thread_time() - began_s

    small, large = (min(cpu_s(*size) for _ in range(3)) for size in ((100, 30), (1000, 300)))
    assert large < 30 * small  # Ten times the work would take a hundred times as long if it grew with the square.


def test_the_statistics_are_not_read_while_entries_are_dropped(tmp_path, monkeypatch):
    (tmp_path / "export_stats").write_text("text")
    monkeypatch.setattr(_export_stats, "_WAIT_S", 0.01)

    def drop():
        with dropping_entries():
            pass

    with dropping_entries():
        (other := threading.Thread(target=drop)).start()
        other.join()  # A flush that hangs delays no other one.
        with pytest.raises(TimeoutError):
            read_export_stats(tmp_path)
    assert read_export_stats(tmp_path) == "text"
