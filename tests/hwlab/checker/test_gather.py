"""From the words of scripts and nodes to a history."""

from hwlab.checker import gather
from hwlab.checker.clocks import BootClock
from hwlab.checker.gather import HostClocks
from hwlab.checker.history import DiskWrite, LockOwner, RecordWrite
from hwlab.cluster.client import parse_status

CLOCK = BootClock(host="c1", boot="b", mono_offset_ms=1000, wall_offset_ms=5000, uncertainty_ms=1)


def test_the_writers_log_is_read_and_a_torn_line_left_out() -> None:
    log = """\
{"seq": 1, "submit_ns": 2000000000, "done_ns": 2010000000, "error": ""}
{"seq": 2, "submit_ns": 2020000000, "done_ns": 2030000000, "error": "Input/output error"}
{"seq": 3, "subm"""
    writes = gather.logged(RecordWrite, log, CLOCK) or ()
    assert [(w.seq, w.submit_ms, w.done_ms, w.error) for w in writes] == [
        (1, 1000, 1010, ""),
        (2, 1020, 1030, "Input/output error"),
    ]


def test_an_owner_that_did_not_reach_its_end_gives_no_evidence() -> None:
    def owner(*events: gather.Row) -> tuple[LockOwner, ...]:
        return gather.things(LockOwner, gather.timed(events, CLOCK), "released")

    final = {"t": "final", "at_ns": 1_900_000_000, "acknowledged": 3}
    assert owner(final) == ()
    released = {"t": "released", "at_ns": 2_001_000_000, "releasing_ns": 2_000_000_000, "touches": 3, "trouble": ""}
    assert owner(final, released) == (LockOwner(releasing_ms=1000, touches=3),)


def test_the_order_of_writes_is_mapped_to_the_drills_clock_and_a_lost_one_left_out() -> None:
    row = {"at_ns": 2_000_000_000, "done": True, "offset": 4096, "length": 512}
    told = [{"t": "writes", "device": "d", "at_ns": 1, "rows": rows} for rows in ([row], None)]
    (write,) = gather.things(DiskWrite, gather.timed(told, CLOCK), "writes")
    assert write == DiskWrite(device="d", at_ms=1000, done=True, offset=4096, length=512)


def entry(epoch: int, start: float) -> dict[str, object]:
    step = {"name": "fence", "start_unix_ms": start, "end_unix_ms": start + 10, "node": "n2", "detail": "d"}
    ended = {"cause": "c", "verdict": "serving", "steps": [step]}
    return {"volume": "v1", "from": "n1", "to": "n2", "epoch": epoch, **ended}


def test_recoveries_of_this_run_are_told_once_in_the_drills_clock() -> None:
    hosts = {"n2": HostClocks(before=CLOCK, after=CLOCK)}
    found = gather.recoveries([entry(4, 5100), {**entry(5, 5200), "fenced": "power"}, entry(5, 5200)], 4, hosts)
    assert [recovery.fenced for recovery in found] == ["power"]
    assert [(r.epoch, r.steps[0].start_ms, r.steps[0].end_ms) for r in found] == [(5, 200, 210)]


def test_a_rebooted_nodes_times_are_mapped_by_the_boot_they_were_taken_in() -> None:
    after = BootClock(host="n2", boot="c", mono_offset_ms=0, wall_offset_ms=5300, uncertainty_ms=1)
    clocks = HostClocks(before=CLOCK, after=after, rebooted_ms=1000)
    assert clocks.wall(5900) == 900
    assert clocks.wall(7300) == 2000


def test_kernel_complaints_before_the_run_do_not_count() -> None:
    log = "[1] NFS: lock reclaim failed!\n[2] run begins\n[3] debug: oopsie is well\n[4] NFS: Lock reclaim failed!\n"
    assert gather.complaints(log, "run begins") == ("[4] NFS: Lock reclaim failed!",)
    assert gather.complaints(log, "another run") is None


def test_the_lock_contender_counts_only_as_a_client_of_its_own() -> None:
    both = 'address: "10.77.1.21:957"\nname: "c1"\naddress: "10.77.1.22:764"\n'
    assert gather.distinct(both, "10.77.1.22/24")
    assert not gather.distinct('address: "10.77.1.22:764"\naddress: "10.77.1.22:765"\n', "10.77.1.22/24")
    assert not gather.distinct('address: "10.77.1.21:957"\n', "10.77.1.22/24")
    assert gather.distinct('{"monitored": ["10.77.1.21", "10.77.1.22"], "silent": []}', "10.77.1.22/24")
    assert not gather.distinct('{"monitored": ["10.77.1.21"], "silent": ["10.77.1.22"]}', "10.77.1.22/24")


def test_status_of_a_volume_that_is_not_served_names_no_server() -> None:
    volume = {"name": "v1", "state": "down", "server": "n1", "next": None, "problems": ["p"]}
    nodes = [{"name": "n1", "ready": False, "reasons": ["unreachable"]}, {"name": "n2", "ready": True}]
    status = parse_status({"leader": None, "nodes": nodes, "volumes": [volume]}, "v1")
    assert (status.server, status.following, status.ready, status.leader) == ("", "", ("n2",), "")
    assert status.reasons == ("n1: unreachable",)
    served = parse_status({"nodes": nodes, "volumes": [{**volume, "state": "serving"}]}, "v1")
    assert served.server == "n1"


def test_the_target_watches_of_two_lives_of_the_target_are_one() -> None:
    later = BootClock(host="san1", boot="c", mono_offset_ms=-9000, wall_offset_ms=0, uncertainty_ms=1)
    first = [{"t": "started", "at_ns": 2_000_000_000}, {"t": "alive", "at_ns": 3_000_000_000, "gap_ms": 4}]
    second = [{"t": "started", "at_ns": 500_000_000}, {"t": "final", "at_ns": 900_000_000, "gap_ms": 7}]
    both = [*gather.timed(first, CLOCK), *gather.timed(second, later)]
    seen = gather.target_watch(both)
    assert seen is not None
    assert (seen.started_ms, seen.ended_ms, seen.gap_ms_max) == (1000, 9900, 7)
    died = gather.target_watch(both[:-1])
    assert died is not None and died.ended_ms is None
    assert gather.target_watch([]) is None


def test_what_a_target_watch_finds_at_its_start_may_be_as_old_as_the_last_word_of_the_one_before() -> None:
    def state(since_s: float, key: int) -> gather.Row:
        times = {"since_ns": int(since_s * 1e9), "at_ns": int(since_s * 1e9) + 10_000_000}
        return {"t": "pr", "device": "d", "generation": 1, "type": 5, "holder": key, "registrants": [key], **times}

    later = BootClock(host="san1", boot="c", mono_offset_ms=-9000, wall_offset_ms=0, uncertainty_ms=1)
    first = [state(2.0, 1), state(2.5, 2), {"t": "alive", "at_ns": 3_000_000_000, "gap_ms": 1}]
    second = [{"t": "started", "at_ns": 500_000_000}, state(0.5, 2), state(0.7, 3)]
    found = gather.reservations([*gather.timed(first, CLOCK), *gather.timed(second, later)])
    assert [(each.since_ms, each.at_ms) for each in found] == [
        (1000, 1010),
        (1500, 1510),
        (2000, 9510),
        (9700, 9710),
    ]
