"""Release 0.2.0 reads the votes, epochs and heartbeats of this release, and this release reads what it wrote."""

import json

import pytest

from hactl.volume.record import Records
from nodewatch.consensus import _reserved_file
from nodewatch.consensus._stable import FILE
from nodewatch.consensus.stable import Stable, from_text, to_text
from tests.compatibility import previous_release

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
