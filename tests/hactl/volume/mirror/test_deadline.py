"""Which leg is late. Each disk keeps a number of requests in flight, with a constant latency."""

import pytest

from fs.mount.mirror.model import LegIo
from hactl.volume.storage.mirror.deadline import LegDeadlines


def disk(depth, latency_s, size=4096):
    def counters(now_s):
        done = int(now_s * depth / latency_s)
        return LegIo((0, depth), (0, round(done * latency_s * 1000)), done, done * size)

    return counters


def idle(now_s):
    return LegIo((0, 0), (0, 0), 0, 0)


SSD, HUNG, SLOW = disk(1, 0.001), disk(4, 1e9), disk(8, 1.5)
SEEKING, STREAMING = disk(256, 256 * 0.02), disk(128, 128 / 20, 10**6)


def dropped(a, b, *, complete="ab", seconds=20, deadline_s=5):
    deadlines, found = LegDeadlines(), set()
    for step in range(seconds * 5):
        deadlines.add(step / 5, {"a": a(step / 5), "b": b(step / 5)}, complete, deadline_s)
        found |= {wwid for wwid, late in deadlines.late.items() if late.droppable}
    return found


@pytest.mark.parametrize(("a", "b"), [(SSD, HUNG), (SSD, SLOW), (SEEKING, HUNG), (STREAMING, HUNG)])
def test_a_sick_leg_is_dropped_at_its_deadline_if_the_other_is_complete(a, b):
    assert dropped(a, b, seconds=6) == {"b"}
    assert not dropped(a, b, seconds=5) and not dropped(a, b, deadline_s=30) and not dropped(a, b, complete="b")


@pytest.mark.parametrize(
    ("a", "b"), [(SSD, SEEKING), (SSD, STREAMING), (SLOW, SLOW), (disk(8, 0.5), SLOW), (SLOW, HUNG), (idle, HUNG)]
)
def test_load_and_a_common_delay_drop_no_leg_and_silence_is_not_health(a, b):
    assert not dropped(a, b)


def test_a_leg_is_kept_if_it_has_the_whole_queue_but_the_other_is_as_busy():
    assert not dropped(disk(1, 1 / 20), disk(64, 64 / 20))


@pytest.mark.parametrize(("b", "reported"), [(HUNG, {"b"}), (SLOW, {"b"}), (SEEKING, set())])
def test_a_sick_leg_is_reported_before_its_deadline(b, reported):
    deadlines = LegDeadlines()
    for step in range(15):
        deadlines.add(step / 5, {"a": SSD(step / 5), "b": b(step / 5)}, "ab", 30)
    assert deadlines.late.keys() == reported


def test_a_pause_of_this_host_is_not_held_against_a_leg():
    deadlines = LegDeadlines()
    for now_s in (0, 0.2, 60, 60.2):
        deadlines.add(now_s, {"a": SSD(now_s), "b": HUNG(now_s)}, "ab", 5)
    assert not deadlines.late


@pytest.mark.parametrize(("errors", "reads", "erring"), [(1, 1, {"a"}), (0, 1, set()), (1, 0, set())])
def test_a_leg_is_distrusted_if_it_has_had_an_error_and_a_read_hangs_at_the_other(errors, reads, erring):
    deadlines, quiet = LegDeadlines(), idle(0)
    deadlines.add(0, {"a": quiet, "b": quiet}, "ab", 5)
    for now_s in (0.2, 0.4):
        deadlines.add(now_s, {"a": quiet._replace(errors=errors), "b": quiet._replace(in_flight=(reads, 0))}, "ab", 5)
    assert deadlines.erring == erring
