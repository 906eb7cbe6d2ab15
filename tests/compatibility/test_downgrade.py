"""The previous release reads the votes, epochs and labels of this one, and this release reads what it wrote."""

import json
import re

import pytest

from fencing import label
from hactl.volume.record import Records
from nodewatch.consensus import _reserved_file
from nodewatch.consensus._stable import FILE
from nodewatch.consensus.stable import Stable, from_text, to_text
from tests.compatibility import previous_release
from tests.compatibility.surface import TOP
from tests.compatibility.test_stored_data import LABELS, STORED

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
READ_LABEL = """
import sys
from fencing import errors, label
try:
    read = label.newest([bytes.fromhex(sys.argv[1])] * 2).label
    print(label.encode(read).hex())
except errors.LabelError as error:
    print(error.problem.name)
"""
NEWER_LABELS = [path for path in LABELS if path.parent == STORED / "0.6.0"]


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


@pytest.mark.parametrize("path", [path for path in LABELS if path not in NEWER_LABELS], ids=lambda path: path.stem)
def test_a_label_that_this_release_rewrote_survives_a_downgrade_and_an_upgrade(old, path):
    ours = label.decode(path.read_bytes())
    theirs = previous_release.run(old, READ_LABEL, label.encode(ours).hex())
    assert label.decode(bytes.fromhex(theirs)) == ours


@pytest.mark.parametrize("path", NEWER_LABELS, ids=lambda path: path.stem)
def test_the_previous_release_refuses_a_label_with_a_feature_that_it_lacks(old, path):
    rewritten = label.encode(label.decode(path.read_bytes()))
    assert previous_release.run(old, READ_LABEL, rewritten.hex()) == "NEWER_FORMAT"


def test_the_upgrade_command_of_the_previous_release_finds_the_label_format_of_this_package():
    assert re.findall("(?m)^FORMAT = (.*)", (TOP / "fencing/label.py").read_text()) == [str(label.FORMAT)]
