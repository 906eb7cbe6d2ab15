"""A deleted file that a client has open does not survive a move, and the plan says so."""

from __future__ import annotations

import subprocess

import pytest

from hwlab.cluster.setup import wait_until_serving
from hwlab.machines.topology import HostRole
from tests.lab.labs import fail_over, served_lab, server

pytestmark = [pytest.mark.lab, pytest.mark.long]

READ_TWICE = """import mmap, os, sys
fd, page = os.open(sys.argv[1], os.O_RDONLY | os.O_DIRECT), mmap.mmap(-1, 4096)
print(os.preadv(fd, [page], 0), flush=True)
sys.stdin.read()
try:
    print(os.preadv(fd, [page], 0))
except OSError as error:
    print(error.strerror)
"""
NAMES = ("replaced", "deleted", "kept", "own")


@pytest.mark.parametrize("topology", ["default", "xfs"])
def test_a_plan_names_exactly_the_files_that_are_lost(topology):
    with served_lab("deleted", topology) as lab:
        client = lab.hosts["c1"]
        address = client.addresses.get("clients", client.addresses.get("lan"))
        for event in ("move", "move", "crash"):
            wait_until_serving(lab.topology.volume, lab.with_role(HostRole.NODE))
            primary, folder = server(lab), client.sh("mktemp -d -p /mnt/v1").strip().rpartition("/")[2]
            client.sh(f"cd /mnt/v1/{folder}; for name; do dd if=/dev/zero of=$name bs=4k count=1; done", *NAMES)
            argv = ["python3", "-c", READ_TWICE]
            readers = [
                client.command.start([*argv, f"/mnt/v1/{folder}/{name}"], stdin=subprocess.PIPE) for name in NAMES
            ]
            assert [reader.stdout.readline() for reader in readers] == [b"4096\n"] * len(NAMES)
            client.sh(f"rm /mnt/v1/{folder}/own")  # The client only renames a file that it has open.
            assert "deleted" not in primary.sh("hactl volume move v1 --plan 2>&1")

            primary.sh(f"cd /srv/v1/export/{folder}; echo new >new; mv new replaced; rm deleted; sync -f .")
            for command in ("volume move v1", f"node drain {primary.name}", "volume stop v1"):
                assert f": {address} (deleted, replaced)\n" in primary.sh(f"hactl {command} --plan 2>&1") + "\n"
            if event == "move":
                primary.sh("hactl volume move v1", timeout_s=90)
            else:
                fail_over(lab, wait_for_return=False)
            results = [reader.communicate(timeout=90)[0] for reader in readers]
            print(event, results)
            assert [result == b"4096\n" for result in results] == [False, False, True, True]
