"""Which paths are missed."""

from __future__ import annotations

from hactl.volume.storage.redundancy import PathCount, PathCounter

BOTH = {"sda": "", "sdb": ""}


def test_a_path_that_does_not_work_is_named() -> None:
    found = PathCounter().count({"naa.1": {"sda": "", "sdb": "transport-offline"}, "naa.2": BOTH})
    assert (found.working, found.lost) == (3, 1)
    assert found.trouble == "1 of 2 paths to naa.1 work (sdb is transport-offline)"


def test_a_path_whose_device_is_gone_is_missed_until_there_are_as_many_again() -> None:
    counter = PathCounter()
    assert counter.count({"naa.1": BOTH}) == PathCount(working=2)
    gone = counter.count({"naa.1": {"sda": ""}})
    assert (gone.lost, gone.trouble) == (1, "1 of 2 paths to naa.1 work (the others are gone)")
    # It returns under another name, while the kernel still has the old device for a moment.
    assert counter.count({"naa.1": {"sda": "", "sdb": "offline", "sdc": ""}}).lost == 1
    assert counter.count({"naa.1": {"sda": "", "sdc": ""}}) == PathCount(working=2)


def test_one_path_is_all_that_a_disk_may_have() -> None:
    assert PathCounter().count({"naa.1": {"sda": ""}}) == PathCount(working=1)
