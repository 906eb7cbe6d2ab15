"""LIO hangs its host if a PREEMPT meets a reservation command of its victim. hactl's own commands avoid that."""

import pytest

from tests.lab.labs import HERE, fresh_lab

pytestmark = [pytest.mark.lab, pytest.mark.long, pytest.mark.independent]
TOPOLOGY = """
name = "alone"
base = "default"
without = ["san1", "v1", "n2", "n3", "c1", "volume"]
"""
HOSTS = {"one CPU": "", "two CPUs": 'kernel = "6.12"\nhosts.n1 = { driver = "qemu", cpus = 2, memory_mb = 512 }'}


@pytest.fixture(scope="module", params=HOSTS)
def node(request, tmp_path_factory):
    topology = tmp_path_factory.mktemp("topology") / "alone.toml"
    topology.write_text(TOPOLOGY + HOSTS[request.param])
    with fresh_lab("liohang", str(topology)) as lab:
        lab.up(print)
        lab.hosts["n1"].command.put({"/run/preempting_guest.py": HERE / "preempting_guest.py"})
        yield lab.hosts["n1"]


@pytest.mark.parametrize(("victim", "rounds"), [("owner", 60), ("rival", 100)])
def test_the_target_survives_the_preemption_of_a_busy_node(node, victim, rounds):
    assert node.sh(f"python3 /run/preempting_guest.py {victim} {rounds}", timeout_s=600).split()[-1] == str(rounds)
