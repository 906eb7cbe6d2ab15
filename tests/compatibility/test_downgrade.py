"""Release 0.2.0 reads the votes, epochs and heartbeats of this release, and this release reads what it wrote."""

import json
import pickle
from pathlib import Path

import pytest

from hactl.volume.record import Records
from nodewatch.consensus import _reserved_file
from nodewatch.consensus._stable import FILE
from nodewatch.consensus.stable import Stable, from_text, to_text
from nodewatch.wire.heartbeat import OrderKind
from tests.compatibility import previous_release
from tests.nodewatch.consensus.test_storing import NOTICED_MS, quiet_cluster, refuse_writes
from tests.nodewatch.lease.test_last_life import restart, switch_off

VOTE_AGAIN = """
import sys
from dataclasses import replace
from nodewatch.consensus._stable import StableFile
file = StableFile(sys.argv[1])
stable = file.load()
print(stable.term, stable.voted_for)
file.save(replace(stable, term=stable.term + 1, voted_for=3))
"""
USE_NEXT_EPOCH = """
import sys
from pathlib import Path
from hactl.volume.record import Records
records = Records(Path(sys.argv[1]), Path(sys.argv[1]))
print(records.floor("v1"))
records.intend("v1", records.floor("v1") + 1)
"""
READ_HEARTBEAT = """
import pickle, sys
from nodewatch.core import receiver
from nodewatch.core.watch import NodeWatch
from nodewatch.consensus.stable import Stable
from nodewatch.transport.admission import Admitted
from nodewatch.wire.heartbeat import HEARTBEAT, PULSE, START
config, status, entries, generation = pickle.loads(bytes.fromhex(sys.argv[1]))
stored = Stable(generation=generation, joined=True)
watch = NodeWatch(config=config, me=config.nodes[int(sys.argv[2]) - 1], key=bytes(32), stored=stored, now_ms=0)
state, sender = watch.state, int(sys.argv[3])
state.sending.beat_seq = 1
body = START.pack(HEARTBEAT, len(status), 0) + status + bytes(PULSE.size * entries)
receiver._take_heartbeat(state, state.peers[sender], Admitted(sender, 1, body, HEARTBEAT, 0, False))
watch.step(receiver.ev.Tick(now_ms=1))
print(state.peers[sender].takes_part, state.has_state, state.revocation.promises.held)
"""


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    return previous_release.unpack(tmp_path_factory.mktemp("release"))


def test_votes_survive_downgrades_and_upgrades_after_a_torn_write(old, tmp_path):
    path = tmp_path / FILE
    for term in (10, 20):
        for newer in (term - 1, term):
            _reserved_file.write(path, to_text(Stable(term=newer, voted_for=2)))
        path.with_name(f"{FILE}.spare").write_text('{"format": 1, "ter')
        assert previous_release.run(old, VOTE_AGAIN, tmp_path) == f"{term} 2"
        assert from_text(path.read_text()) == Stable(term=term + 1, voted_for=3)


def test_epochs_survive_downgrades_and_upgrades(old, tmp_path):
    records = Records(tmp_path, tmp_path)
    for epoch in (10, 20):
        records.intend("v1", epoch - 1)
        records.intend("v1", epoch)
        assert json.loads(previous_release.run(old, USE_NEXT_EPOCH, tmp_path)) == epoch
        assert records.floor("v1") == epoch + 1


def test_a_follower_that_cannot_vote_and_holds_an_old_promise_is_an_ordinary_peer(old):
    sim = quiet_cluster(3)
    reader, sender, dead = sim.nodes.values()
    switch_off(sim, dead)
    restart(sim, reader)
    if sender.watch.state.leads:
        reader, sender = sender, reader
    refuse_writes(sender)
    sim.run_until(sim.now + NOTICED_MS)
    peer = reader.watch.state.peers[sender.number]
    assert peer.cannot_vote and [order.kind for order in peer.status.orders] == [OrderKind.HELD_SINCE]
    given = pickle.dumps((sim.config, peer.status_bytes, len(peer.status.entries), reader.stable.generation))
    assert previous_release.run(old, READ_HEARTBEAT, given.hex(), reader.number, sender.number) == "True True {}"


READ_LABEL = """
import sys
from fencing import errors, label
try:
    label.newest([open(sys.argv[1], "rb").read()] * 2)
except errors.LabelError as error:
    print(error.problem.name)
"""


@pytest.mark.parametrize("commit", ["f94137ab", "fca23508"])
def test_an_older_release_refuses_a_volume_with_the_snapshot_layer(tmp_path, commit):
    sample = Path(__file__).parent / "stored/0.4.0/label-f11.bin"
    assert previous_release.run(previous_release.unpack(tmp_path, commit), READ_LABEL, sample) == "NEWER_FORMAT"
