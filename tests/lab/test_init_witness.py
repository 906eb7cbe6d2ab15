"""One command sets up two nodes with a quorum witness, and can be repeated."""

import json

import pytest

from hwlab.cluster.setup import wait_until
from tests.lab.labs import fresh_lab
from tests.lab.test_first_day import prepare

pytestmark = [pytest.mark.lab, pytest.mark.long]
INIT = "hactl init demo --ssh n1 n2 --witness naa.60014055fa1c0de0f010000000000000 --json"


def test_the_witness_that_init_formats_gives_the_survivor_its_vote():
    with fresh_lab("initwitness", "two") as lab:
        lab.up(print)
        prepare(lab)
        first = lab.hosts["n1"]
        created, repeated = (json.loads(first.sh(INIT, timeout_s=300)) for _ in range(2))
        assert "initialized the quorum witness" in created["output"] and not repeated["changed"]
        first.sh("until hactl status --check; do sleep 1; done", timeout_s=90)
        lab.hosts["n2"].power.off()

        def leads_alone():
            state = json.loads(first.sh("hactl status --json"))
            return state["quorum"] and state["witness"]["used_by"] == ["n1"]

        wait_until(leads_alone, "n1 to use the witness")
