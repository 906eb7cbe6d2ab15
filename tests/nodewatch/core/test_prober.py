"""Probes: nothing while nothing is silent, first-hand answers, hearsay for people only, and what loss they bridge."""

from __future__ import annotations

from pathlib import Path

import pytest

from nodewatch import events as ev
from nodewatch.config.timing import Timing
from nodewatch.core import detector, prober
from nodewatch.core.prober import Probe
from nodewatch.core.state import FAR_MS, State
from nodewatch.wire import heartbeat as wire
from nodewatch.wire.frames import Cipher, parse_header
from nodewatch.wire.heartbeat import SIGHTING_REQUEST, Sighting, SightingRequest, kind_of
from tests.nodewatch.cluster_sim import KEY, UUID, SimNode, Simulation, new_state
from tests.sim.conftest import take_shortcuts  # noqa: F401

TIMING = Timing()


PING = Probe(2, ping=True)


def heard(nodes: int = 5) -> State:
    """Everybody was heard at 0."""
    state = new_state(nodes)
    for peer in state.peers.values():
        peer.heard_ms = 0
    return state


def hear(state: State, now_ms: int, *numbers: int) -> list[Probe]:
    """A packet of each of them came."""
    state.now_ms = now_ms
    found = []
    for number in numbers:
        state.peers[number].heard_ms, state.peers[number].overdue = now_ms, False
        found += prober.take_answer(state, state.peers[number])
    return found


def due(state: State, now_ms: int) -> list[Probe]:
    state.now_ms = now_ms
    return prober.due(state)


def settled(seed: int = 3, nodes: int = 3, links: int = 1) -> Simulation:
    sim = Simulation(seed, nodes=nodes, links=links)
    sim.run_until(5000)
    assert sim.settled() is None, sim.settled()
    return sim


class Wiretap:
    """Counts what kinds of packets are sent."""

    def __init__(self, sim: Simulation) -> None:
        self.kinds: list[tuple[int, int, int]] = []
        self._sent = sim.transmit
        sim.transmit = self.transmit  # type: ignore[method-assign]

    def transmit(self, sender: SimNode, receiver: SimNode, datagram: bytes, link: int = 0) -> None:
        header = parse_header(datagram)
        assert not isinstance(header, str)
        body = Cipher(KEY, UUID, header.sender, header.generation).open(datagram)
        assert body is not None
        self.kinds.append((sender.number, receiver.number, kind_of(body)))
        self._sent(sender, receiver, datagram, link)

    def count(self, kind: int) -> int:
        return sum(each[2] == kind for each in self.kinds)


# --- the rules ----------------------------------------------------------------------------------------------------


def test_nobody_is_pinged_before_half_of_the_limit_and_then_again_and_again() -> None:
    state = heard(2)
    assert prober.deadline_ms(state) == 400
    assert due(state, 399) == []
    assert due(state, 400) == [PING]
    assert due(state, 449) == []
    assert prober.deadline_ms(state) == 450
    assert due(state, 450) == [PING]
    hear(state, 460, 2)
    assert due(state, 500) == []
    assert prober.deadline_ms(state) == 860
    silence = state.peers[2].silence
    assert silence is not None
    assert silence.answered_ms == 460


def test_who_is_heard_again_after_a_long_time_is_watched_again() -> None:
    state = heard(3)
    for now in range(0, 3000, 100):
        hear(state, now, 3)
        detector.find_overdue(state)
        due(state, now)
    assert not state.peers[2].alive
    hear(state, 3000, 2)
    sent = []
    for now in range(3000, 3500, 10):
        hear(state, now, 3)
        sent += [now] if PING in due(state, now) else []
    assert sent == [3400, 3450]


def test_two_others_are_asked_once_per_silence_and_not_always_the_same() -> None:
    state = heard()
    helped = []
    for begin in (0, 1000, 2000):
        hear(state, begin + 400, 3, 4, 5)
        found = [*due(state, begin + 400), *due(state, begin + 450)]
        helpers = [probe.to for probe in found if isinstance(probe.message, SightingRequest)]
        assert len(helpers) == 2
        assert 2 not in helpers
        helped.append(tuple(helpers))
        hear(state, begin + 460, 2)
        hear(state, begin + 1000, 2)
    assert len(set(helped)) == 3


def test_who_is_overdue_said_goodbye_or_was_never_heard_is_not_pinged() -> None:
    state = heard(3)
    detector.take_goodbye(state, state.peers[2])
    state.now_ms = 900
    detector.find_overdue(state)
    assert state.peers[3].overdue
    assert due(state, 900) == []
    assert prober.deadline_ms(state) == FAR_MS
    assert due(new_state(2), 5000) == []


def complain(state: State, now_ms: int, missed_ms: int, *, overdue: bool = False, ping: bool = False) -> None:
    hear(state, now_ms, 2)
    prober.take_complaint(state, state.peers[2], missed_ms=missed_ms, overdue=overdue, ping=ping)


def test_a_complaint_is_answered_again_until_it_ends_and_not_for_ever() -> None:
    state = heard(2)
    complain(state, 1000, 500)
    sent = []
    for now in range(1000, 2000):
        hear(state, now, 2)
        sent += [now] if Probe(2) in due(state, now) else []
    assert sent == [1000, 1050, 1100, 1150, 1200, 1250]
    complain(state, 2000, 500)
    due(state, 2000)
    complain(state, 2010, 10)
    assert due(state, 2060) == []


def test_a_ping_is_answered_once_and_a_flood_of_pings_not_each() -> None:
    state = heard(2)
    answers = 0
    for now in range(1000, 1100):
        complain(state, now, 5, ping=True)
        answers += len(due(state, now))
    assert 1 < answers <= 5


def test_who_has_me_overdue_gets_no_storm() -> None:
    state = heard(2)
    complain(state, 1000, 5000, overdue=True)
    assert due(state, 1000) == []


def request(state: State, now_ms: int, ident: int) -> list[Probe]:
    state.now_ms = now_ms
    return prober.take_request(state, 2, SightingRequest(3, ident))


def test_a_request_is_answered_at_once_when_the_node_was_just_heard_else_when_it_is_heard() -> None:
    state = heard()
    hear(state, 1000, 3)
    assert request(state, 1010, 77) == [Probe(2, Sighting(3, 77, 10))]
    assert request(state, 1300, 78) == [Probe(3, ping=True)]
    assert hear(state, 1310, 4) == []
    assert hear(state, 1320, 3) == [Probe(2, Sighting(3, 78, 0))]
    assert hear(state, 1330, 3) == []
    assert request(state, 1500, 79) == [Probe(3, ping=True)]
    assert hear(state, 1500 + 800, 3) == [], "too late to matter"


def test_an_answer_to_nothing_is_dropped() -> None:
    state = heard(3)
    hear(state, 400, 3)
    assert due(state, 400) == [PING, Probe(3, SightingRequest(2, 1))]
    state.now_ms = 420
    assert not prober.take_sighting(state, 3, Sighting(2, 9, 0))
    assert not prober.take_sighting(state, 2, Sighting(2, 1, 0))
    assert not prober.take_sighting(state, 3, Sighting(4, 1, 0))
    assert prober.take_sighting(state, 3, Sighting(2, 1, 5))
    silence = state.peers[2].silence
    assert silence is not None
    assert silence.sightings == {3: 415}


def test_missing_acknowledgements_ping_everybody() -> None:
    state = heard(3)
    hear(state, 300, 2, 3)
    state.probing.short_ms = 350
    assert prober.deadline_ms(state) == 350
    assert due(state, 350) == [PING, Probe(3, ping=True)]
    assert prober.deadline_ms(state) == 400
    state.probing.short_ms = FAR_MS
    assert due(state, 400) == []


# --- among others -------------------------------------------------------------------------------------------------


def test_a_quiet_cluster_sends_no_probe() -> None:
    sim = settled()
    tap = Wiretap(sim)
    sim.run_until(sim.now + 10_000)
    assert len(tap.kinds) > 200
    assert tap.count(wire.PING) == tap.count(SIGHTING_REQUEST) == 0


def test_a_node_that_only_one_does_not_hear_is_shown_as_reachable_through_the_other() -> None:
    sim = settled()
    assert sim.nodes[1].watch is not None
    sim.network.cuts.update({(3, 1), (1, 3)})
    sim.run_until(sim.now + 550)
    seen = sim.nodes[1].watch.view(sim.nodes[1].clock()).nodes["n3"]
    assert seen.state == "alive"
    assert seen.probe is not None
    assert (seen.probe.through, list(seen.probe.told_by), seen.probe.answered) == (("n2",), ["n2"], False)
    sim.run_until(sim.now + 1500)
    seen = sim.nodes[1].watch.view(sim.nodes[1].clock()).nodes["n3"]
    assert (seen.state, seen.reachable_from, seen.confirmed) == ("overdue", ("n2",), False)
    assert "it is reachable from n2" in seen.why


def test_hearsay_changes_neither_who_is_overdue_nor_a_lease() -> None:
    """n3 hears nobody's acknowledgements but is heard by n2, which tells n1 so."""
    sim = settled()
    sim.network.cuts.update({(3, 1), (1, 3), (2, 3)})
    sim.run_until(sim.now + 3000)
    watch = sim.nodes[1].watch
    assert watch is not None
    assert watch.view(sim.nodes[1].clock()).nodes["n3"].state == "overdue"
    three = sim.nodes[3].watch
    assert three is not None
    assert three.view(sim.nodes[3].clock()).lease_left_ms == 0


def false_overdue(timing: Timing, loss: float) -> float:
    """How probably a healthy node becomes overdue after any one heartbeat of it was heard, packets being lost
    independently, as docs/internals/nodewatch.md derives it."""
    beats = (timing.overdue_ms - 1) // timing.heartbeat_ms
    asks = (timing.overdue_ms - timing.overdue_ms // 2 - 1) // (timing.overdue_ms // 16) + 1
    return loss**beats * loss**asks * (1 + asks * (1 - loss))


def test_the_document_states_the_computed_chance_of_a_false_verdict() -> None:
    text = Path(__file__).parents[3].joinpath("docs/internals/nodewatch.md").read_text(encoding="utf-8")
    assert f"{false_overdue(TIMING, 0.2):.1e}" in text


@pytest.mark.parametrize("seed", range(2))
def test_a_fifth_of_all_packets_lost_makes_nobody_overdue_and_shuts_no_gate(seed: int) -> None:
    sim = settled(seed)
    sim.network.drop = 0.2
    said = len(sim.transcript)
    while sim.now < 125_000:
        sim.run_until(sim.now + 50)
        assert sim.nodes[sim.owner].gate_open()
    worse = "overdue", f"n{sim.owner} lease lost"
    assert not [line for line in sim.transcript[said:] if any(text in line for text in worse)]
    assert sim.takeovers == 0


def test_without_probes_the_same_loss_does_make_nodes_overdue(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(prober, "due", lambda state: [])
    monkeypatch.setattr(prober, "deadline_ms", lambda state: FAR_MS)
    sim = settled(0)
    sim.network.drop = 0.2
    while not any("alive->overdue" in line for line in sim.transcript):
        assert sim.now < 125_000
        sim.run_until(sim.now + 1000)


def test_a_request_of_a_confused_peer_is_dropped() -> None:
    for subject in (99, 2):
        assert prober.take_request(heard(3), 2, SightingRequest(subject, 1)) == []
    sim = settled()
    watch = sim.nodes[1].watch
    assert watch is not None
    session = watch.state.admission.session(2)
    assert session is not None
    cut_short = session.ciphers[0].seal(session.window.newest + 1, bytes([SIGHTING_REQUEST]) + b"xx")
    watch.step(ev.Datagram(now_ms=sim.nodes[1].clock(), source="10.0.0.2", data=cut_short))
    assert watch.view(sim.nodes[1].clock()).drops == {"authentic, but not understood": 1}
