"""When a volume gets another handle generation."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from fs.mount.thin.catalog import REMOVE, RESTORE, Catalog
from hactl.cli.volume import handles
from hactl.volume.handles import with_orders
from tests.hactl.volume.test_import import SITES, served

CATALOG = Catalog(layout=Mock(), fstype="ext4")


def ordered(label, verb, name, catalog=CATALOG, *, may_renew=True):
    orders = catalog.with_order(label.snapshot_orders, verb, name)
    return with_orders(label, orders, catalog, may_renew=may_renew and verb == RESTORE)


@pytest.mark.parametrize("generation", [0, 7])
def test_only_a_restore_that_is_not_cancelled_changes_it(generation):
    label = replace(served("a"), handle_generation=generation)
    first = ordered(label, RESTORE, "x")
    other = ordered(ordered(first, REMOVE, "z"), RESTORE, "y")
    done = replace(CATALOG, last_order=1)
    again = ordered(first, RESTORE, "x", done)
    assert len({each.handle_generation for each in (label, first, other, again)}) == 4
    assert ordered(label, REMOVE, "z").handle_generation == generation
    for later in (ordered(first, REMOVE, "z"), ordered(first, REMOVE, "z", done), with_orders(again, (), done)):
        assert later.handle_generation == first.handle_generation
    assert with_orders(other, (), CATALOG) == with_orders(first, (), CATALOG) == label


def test_a_label_that_release_0_5_0_must_read_keeps_generation_0():
    label = ordered(served("a"), RESTORE, "x", may_renew=False)
    assert label.handle_generation == with_orders(label, (), CATALOG).handle_generation == 0


@pytest.mark.parametrize(
    ("others", "is_first", "is_next"), [({}, True, True), ({"n3": ""}, False, True), ({"n3": "0.5.0"}, False, False)]
)
def test_a_node_of_another_release_prevents_it_and_one_that_never_reported_only_for_a_new_volume(
    monkeypatch, capsys, others, is_first, is_next
):
    monkeypatch.setattr(handles, "call", lambda request: others)
    assert bool(handles.first_generation()) == is_first and bool(handles.announced_generation(served("a"))) == is_next
    assert capsys.readouterr().err.count("warning") == 2 - is_first - is_next
    assert handles.announced_generation(replace(served("a"), handle_generation=7)) not in (0, 7)


@pytest.mark.parametrize("name", SITES)
def test_an_import_changes_it_unless_the_disks_are_known_to_have_every_write(name):
    site, is_current = SITES[name](), name in ("one LUN", "LVM", "a mirror", "two legs", "a leg and the witness")
    assert site.plan().label.handle_generation == 0
    site.options = {**site.options, "generation": 7}
    assert site.take().handle_generation == (0 if is_current else 7)
