"""The storage goes away while the primary serves without its hactld."""

import re
import subprocess

import pytest

from hwlab.cluster.faults import inject
from hwlab.cluster.setup import status, wait_until
from hwlab.machines.topology import HostRole
from tests.lab.labs import assert_valid, served_lab, server
from tests.lab.test_failed_io import DATA_SECTOR, READER

pytestmark = [pytest.mark.lab, pytest.mark.long]


def test_clients_of_a_shared_lun_get_no_error():
    with served_lab("unwatched") as lab:
        assert_valid(lab, "storage-loss-without-hactld")


def test_a_read_from_the_last_leg_of_a_mirror_waits_instead_of_failing():
    """The primary's own disk has failed, so it reads from that of the other server."""
    with served_lab("lastleg", "localdm") as lab:
        nodes, primary = lab.with_role(HostRole.NODE), server(lab)
        partner = lab.hosts["n2" if primary.name == "n1" else "n1"]
        argv = ["python3", "-uc", READER]
        reader = lab.hosts["c1"].command.start(argv, stdin=subprocess.PIPE, stderr=subprocess.PIPE)
        assert reader.stdout.readline() == b"written\n"
        inject("fail-disk", primary)
        primary.sh("touch /srv/v1/export/new && sync -f /srv/v1")
        wait_until(lambda: "stale" in str(status(nodes)["volumes"][0]), "the failed leg to be dropped")
        primary.sh("fsfreeze -f /srv/v1 && fsfreeze -u /srv/v1 && dd if=/srv/v1/export/cold iflag=nocache count=0")
        known = len(primary.console())

        def failed():
            sectors = re.findall(r"error, dev \w+, sector (\d+) op \w+:\(READ\)", primary.console()[known:])
            return any(int(sector) >= DATA_SECTOR for sector in sectors)

        inject("hang-controller", primary)
        inject("cut-partner", partner)
        reader.stdin.write(b"\n")
        reader.stdin.flush()
        wait_until(failed, "the read to fail")
        inject("heal-partner", partner)
        inject("thaw-daemon", primary)
        _, errors = reader.communicate(timeout=180)
        assert reader.returncode == 0, errors
