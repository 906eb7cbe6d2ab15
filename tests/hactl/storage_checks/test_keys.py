"""What a reservation key means."""

from __future__ import annotations

import pytest

from fencing.model import Identity, Key, cluster_tag
from hactl.storage_checks.keys import explain_key, other_clusters
from tests.fencing.conftest import CLUSTER, label_for

OURS = Identity(cluster_uuid=CLUSTER, node=1, node_name="n1")


@pytest.mark.parametrize(
    ("key", "epoch", "words"),
    [
        (OURS.key(4).value, 4, "n1, epoch 4: the current key"),
        (OURS.key(3).value, 4, "should have been removed"),
        (OURS.key(5).value, 4, "an acquisition is in progress"),
        (OURS.key(0).value, 4, "temporary key"),
        (OURS.key(4).value, None, "no label of this cluster"),
        (Key(cluster_tag=OURS.tag, node=9, epoch=4).value, 4, "node number 9, which is no longer configured"),
        (0x1000000000030002, 4, "it has the form of LVM"),
        (0xD8E50002, 4, "fence_scsi"),
        (0x77, 4, "another cluster or an unknown tool"),
    ],
)
def test_every_key_is_explained(key: int, epoch: int | None, words: str) -> None:
    assert words in explain_key(key, OURS.tag, {1: "n1"}, epoch)


def test_another_hactl_cluster_is_known_by_its_label_only() -> None:
    theirs = cluster_tag("11111111-0000-4000-8000-000000000009")
    key = Key(cluster_tag=theirs, node=2, epoch=13).value
    assert "unknown tool" in explain_key(key, OURS.tag, {}, 4)
    words = 'hactl, cluster "archive", node number 2, epoch 13'
    assert words in explain_key(key, OURS.tag, {}, 4, {theirs: "archive"})


def test_our_own_label_names_no_other_cluster() -> None:
    assert other_clusters(label_for("naa.1"), OURS.tag) == {} == other_clusters(None, OURS.tag)
