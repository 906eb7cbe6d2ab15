"""Failovers of many mirrors on a busy machine do not feed themselves."""

import os
import subprocess
import sys
from contextlib import ExitStack

import pytest

from hwlab.bench.measurement import Measurement
from hwlab.bench.pauses import events
from hwlab.bench.pauses.cluster import BenchCluster
from hwlab.bench.pauses.many_volumes import add_mirrors
from tests.lab.labs import fresh_lab

pytestmark = [pytest.mark.lab, pytest.mark.long, pytest.mark.alone]

FAILOVERS = int(os.environ.get("FAILOVERS", "4"))
BUSY_LOOP = "import os\nparent = os.getppid()\nwhile os.getppid() == parent: sum(range(10**6))"


def test_each_failover_of_sixteen_mirrors_takes_one_epoch_beside_a_load_on_half_of_the_cores(tmp_path):
    with fresh_lab("overload", "manylocal") as lab, ExitStack() as loops:
        cluster = BenchCluster(lab, Measurement(lab_name=lab.name, out_dir=tmp_path, log=print, runs=FAILOVERS))
        names = add_mirrors(cluster)
        primary = cluster.gather(names)
        expected = {name: volume["epoch"] for name, volume in cluster.settled().items()}
        for _ in range(len(os.sched_getaffinity(0)) // 2):
            # In the tests' own session, the loop would share its weight with the guests.
            loop = loops.enter_context(subprocess.Popen([sys.executable, "-c", BUSY_LOOP], start_new_session=True))
            loops.callback(loop.kill)
        with cluster.loaded(names) as feed:
            for number in range(1, FAILOVERS + 1):
                run = events.observe(feed, primary.power.off)
                volumes = cluster.settled()
                print(f"failover {number} from {primary.name}: the longest pause was {max(run['pauses_ms'])} ms")
                expected = {name: epoch + 1 for name, epoch in expected.items()}
                assert {name: volume["epoch"] for name, volume in volumes.items()} == expected, cluster.hactl("history")
                assert run["problems"] == []
                primary = lab.hosts[volumes["v1"]["server"]]
