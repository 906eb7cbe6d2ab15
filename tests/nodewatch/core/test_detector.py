"""When a peer counts as silent."""

from __future__ import annotations

from nodewatch import events as ev
from nodewatch.config.timing import Timing
from nodewatch.consensus.stable import Stable
from nodewatch.core import detector
from nodewatch.core.peer import Peer
from nodewatch.core.state import FAR_MS
from nodewatch.core.watch import NodeWatch
from tests.nodewatch.cluster_sim import KEY, cluster

TIMING = Timing(heartbeat_ms=200, overdue_ms=800, gate_lifetime_s=1, gate_slack_ms=250)


def run_to(watch: NodeWatch, now_ms: int) -> None:
    """The process runs all the time."""
    for at_ms in range(watch.state.now_ms, now_ms + 1, 100):
        watch.step(ev.Tick(now_ms=at_ms))
    watch.step(ev.Tick(now_ms=now_ms))


def new_watch() -> tuple[NodeWatch, Peer]:
    """It heard n2 at 0, and never n3."""
    config = cluster(3)
    watch = NodeWatch(config=config, me=config.nodes[0], key=KEY, stored=Stable(joined=True), now_ms=0)
    peer = watch.state.peers[2]
    peer.heard_ms = 0
    return watch, peer


def test_a_node_is_overdue_after_its_silence_and_alive_when_heard_again() -> None:
    watch, peer = new_watch()
    run_to(watch, 799)
    assert peer.condition == "alive"
    run_to(watch, 800)
    assert peer.condition == "overdue"
    detector.hear_again(watch.state, peer)
    assert peer.condition == "alive"


def test_silence_while_we_did_not_run_ourselves_is_excused() -> None:
    watch, peer = new_watch()
    watch.step(ev.Tick(now_ms=5000))
    assert peer.alive
    run_to(watch, 5399)
    assert peer.alive
    run_to(watch, 5400)
    assert peer.overdue


def test_a_goodbye_counts_at_once_and_until_a_new_process_speaks() -> None:
    watch, peer = new_watch()
    detector.take_goodbye(watch.state, peer)
    detector.hear_again(watch.state, peer)
    assert peer.condition == "overdue"
    peer.begin_process()
    detector.hear_again(watch.state, peer)
    assert peer.condition == "alive"


def test_an_unheard_node_never_becomes_overdue_by_itself() -> None:
    watch, peer = new_watch()
    peer.heard_ms = None
    run_to(watch, 100_000)
    assert peer.condition == "unheard"
    assert detector.deadline_ms(watch.state) == FAR_MS
