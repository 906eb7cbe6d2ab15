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


def test_a_resynchronization_does_not_change_what_was_read(drive):
    assert drive("torn_write") == {"values": 1, "during_copy": True, "avoided": 1}


def test_a_disk_that_gains_a_write_cache_gets_every_flush(drive):
    assert min(drive("gained_cache").values()) >= 100


def test_the_check_of_another_program_is_cancelled_and_has_no_result(drive):
    seen = drive("foreign_check")
    assert seen == {"results": [None, *[64 << 10] * 3], "cancelled": [None, "check", "repair"], "repaired": False}


def test_the_kernel_announces_what_a_resting_keeper_must_know(drive):
    assert drive("announced") == {"check": True, "failed write": True, "in flight": True}
