"""The devices of a mirror on each supported kernel, since md and device-mapper differ between them."""

import json

import pytest

from hwlab.cluster.setup import start_cluster
from tests.lab.labs import HERE, fresh_lab

pytestmark = [pytest.mark.lab, pytest.mark.long, pytest.mark.independent]
TOPOLOGY = """
name = "mdkernels"
base = "default"
without = ["san1", "v1", "c1", "volume"]
hosts.n1.kernel = "6.1"
hosts.n2.kernel = "6.12"
"""


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    topology = tmp_path_factory.mktemp("topology") / "mdkernels.toml"
    topology.write_text(TOPOLOGY)
    with fresh_lab("mdkern", str(topology)) as made:
        start_cluster(made, print)
        yield made


@pytest.fixture(params=["n1", "n2", "n3"], ids=["6.1", "6.12", "newest"])
def drive(lab, request):
    node = lab.hosts[request.param]
    node.command.put({"/run/mirror_driver.py": HERE / "mirror_driver.py"})
    return lambda scenario: json.loads(node.sh(f"python3 /run/mirror_driver.py {scenario}", timeout_s=240))


def test_a_leg_is_not_read_before_it_has_been_copied(drive):
    good = {"stale_reads": 0, "during_copy": True, "missing": 0}
    assert drive("stale_first_leg") == {"returning": good, "new": good}


def test_the_far_leg_is_not_read_from_the_assembly_on(drive):
    assert drive("far_leg_avoided") == {"avoided": 1, "action": "idle"}


def test_a_resynchronization_does_not_change_what_was_read(drive):
    assert drive("torn_write") == {"values": 1, "during_copy": True, "avoided": 1}


def test_a_suspect_leg_is_neither_read_nor_copied_after_an_assembly(drive):
    assert drive("suspect_first") == {"read": True, "missing": 0}


def test_a_disk_that_gains_a_write_cache_gets_every_flush(drive):
    assert min(drive("gained_cache").values()) >= 100


def test_a_commit_reaches_md_in_one_piece_with_its_flushes_and_waits_for_a_failed_leg(drive):
    print(seen := drive("merged"))
    assert seen.pop("writes") < 3.5 and seen.pop("flushes") >= 2 and all(seen.values())


def test_a_range_that_md_skips_fails_the_copy_and_is_repeated_by_the_next_owner(drive):
    print(seen := drive("skipped_range"))
    assert seen["failure"] and seen["missing"] == 0 and seen["write"] in ("done", "held")


def test_a_copy_counts_only_if_the_target_has_the_data_and_writes_in_flight_are_no_difference(drive):
    assert drive("wrong_copy") == {"damaged": "b", "finished_by_md": False, "sound": 0}


def test_an_unreadable_bitmap_counts_as_completely_set(drive):
    assert drive("bad_bitmap") == {"assembly": 0, "return": 0}


def test_a_third_leg_waits_for_the_resynchronization_after_a_crash(drive):
    assert drive("third_leg") == {"missing": 0}


def test_a_block_that_both_legs_have_lost_is_not_replaced_by_the_old_contents_of_a_third(drive):
    undisturbed = {"repaired": ["right", None], "complete": [True, None], "recheck": "DIFFERENT"}
    assert drive("lost_on_both") == undisturbed | {"read": "error", "intact": [True, True]}


def test_a_leg_without_a_slot_is_not_confirmed(drive):
    seen = drive("half_attached")
    assert "in_sync" in seen["state"] and seen["leg"] == "working"


def test_the_marks_of_recent_writes_outlast_the_absence_of_a_leg(drive):
    assert drive("kept_marks") == {"copied_mib": 4, "missing": 0}


def test_a_stop_clears_the_marks_unless_they_are_frozen(drive):
    assert drive("frozen_marks") == [0, 1]


def test_a_comparison_repairs_bad_sectors_without_counting_them(drive):
    assert drive("compared") == [{"1": False, "2": False, "9": True}, {"9": True}]


def test_the_kernel_announces_what_a_resting_keeper_must_know(drive):
    assert drive("announced") == {"check": True, "failed write": True, "in flight": True}
