"""The count of shared blocks, against a count of every block. The lab compares it with thin_ls on a real pool."""

import itertools
import random
from collections import Counter

import pytest

from fs.mount.thin.space import _sharing
from fs.mount.thin.space._sharing import TreeNode


def store(nodes, entries, fanout):
    """Returns the root. Equal nodes are stored once, and a leaf ends at certain keys, so trees share leaves."""
    is_leaf = True
    while True:
        runs = [list(run) for _, run in itertools.groupby(entries, key=lambda entry: entry[0] // fanout)] or [[]]
        made = (TreeNode(is_leaf, tuple(key for key, _ in run), tuple(value for _, value in run)) for run in runs)
        entries = [(node.keys[0] if node.keys else 0, nodes.setdefault(node, len(nodes))) for node in made]
        if len(entries) == 1:
            return entries[0][1]
        is_leaf, fanout = False, fanout * 4


@pytest.mark.parametrize("seed", range(60))
def test_each_block_is_counted_for_exactly_its_snapshots(seed, monkeypatch):
    draw, numbers = random.Random(seed), itertools.count()
    monkeypatch.setattr(_sharing, "_WINDOW", draw.choice((3, 16, 1000)))
    live, devices, nodes = {}, {}, {}
    for device in range(1, 7):
        live |= {draw.randrange(300): next(numbers) for _ in range(draw.choice((0, 1, 150)))}
        live = {key: block for key, block in live.items() if draw.random() > 0.05}
        devices[device] = live
        live = dict(draw.choice(list(devices.values())) if draw.random() < 0.2 else live)  # That is a restore.
    order, devices[0] = list(range(7)), live
    roots = [(device, store(nodes, sorted(devices[device].items()), draw.choice((5, 5, 5, 7)))) for device in order]
    top = store(nodes, roots, 2)
    data, _ = _sharing.count(list(nodes).__getitem__, top, order)
    old = {block for mapping in devices.values() for block in mapping.values()} - set(live.values())
    assert data == Counter(sum(1 << n for n in order if block in devices[n].values()) for block in old)


def test_the_blocks_of_all_devices_but_the_ignored_ones_are_mapped():
    nodes, blocks = {}, {0: [3, 40, 7, 8], 1: [3, 9], 2: [], 77: [11, 50]}
    trees = {device: list(enumerate(block << 24 | 5 for block in own)) for device, own in blocks.items()}
    top = store(nodes, [(device, store(nodes, entries, 2)) for device, entries in trees.items()], 2)
    flags = _sharing.mapped(list(nodes).__getitem__, top, [77])
    assert [block for block, flag in enumerate(flags) if flag] == [3, 7, 8, 9, 40]


def test_a_block_that_is_no_node_is_refused():
    with pytest.raises(ValueError, match="not a node"):
        _sharing.parse(bytes(4096), 7)
