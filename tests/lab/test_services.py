"""An administrator's services on a volume, as docs/recipes tells to set them up."""

from __future__ import annotations

import json
import shlex
import subprocess
from collections.abc import Iterator

import pytest

from hwlab.bench.lun_race import farm
from hwlab.cluster.packages import install_packages
from hwlab.cluster.setup import status, wait_until
from hwlab.machines.protocols import Host, Lab
from hwlab.machines.ssh import in_parallel
from hwlab.machines.topology import HostRole
from tests.lab.labs import HERE, lapses, power_cycle, served_lab, steps

pytestmark = [pytest.mark.lab, pytest.mark.long]

KILLS = 3


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    """With PostgreSQL on the volume `db` and Samba on `files`."""
    with served_lab("services") as made, farm(made, 2, 512, "5e7f", print) as [first, second]:
        nodes, clients = made.with_role(HostRole.NODE), made.with_role(HostRole.CLIENT)
        install_packages([*nodes, *clients], ["postgresql", "samba", "cifs-utils"], tmp_path_factory.mktemp("debs"))
        make, _, configure, begin, _ = steps("postgresql.md")
        follow(nodes, make.replace("DISK", first), configure)
        owner = server(made)
        owner.sh(begin, timeout_s=60)
        sql = "CREATE TABLE records (n int); CREATE ROLE app SUPERUSER LOGIN PASSWORD 'secret'"
        owner.sh('until su postgres -c "psql -c \\"$1\\""; do sleep 0.5; done', sql, timeout_s=60)
        make, install_and_add, configure, begin, _ = steps("samba.md")
        follow(nodes, make.replace("DISK", second), install_and_add.replace("apt install samba", "") + configure)
        server(made, "files").sh(begin.replace("-a anna", "-s -a anna <<END\nsecret\nsecret\nEND"), timeout_s=60)
        yield made


def follow(nodes: list[Host], make: str, configure: str) -> None:
    """The steps of a recipe that make the volume, and that prepare each node."""
    nodes[0].sh(make, timeout_s=120)
    in_parallel(lambda node: node.sh(f"{configure}sync", timeout_s=60), nodes)  # they lose their power soon


def server(lab: Lab, name: str = "db") -> Host:
    """Once the volume is served."""
    found = ""

    def served() -> bool:
        nonlocal found
        [volume] = [each for each in status(lab.with_role(HostRole.NODE))["volumes"] if each["name"] == name]
        found = volume["server"] if volume["state"] == "serving" else ""
        return bool(found)

    wait_until(served, f"volume {name} to be served", 60)
    return lab.hosts[found]


def add_service(lab: Lab, name: str, text: str) -> None:
    """A unit that runs where the volume `v1` is."""
    for node in lab.with_role(HostRole.NODE):
        node.command.put({f"/etc/systemd/system/{name}": text.encode()})
        node.sh(f"systemctl daemon-reload; systemctl add-wants hactl-volume@v1.target {name}")
    server(lab, "v1").sh("systemctl start hactl-volume@v1.target")


def test_no_confirmed_commit_is_lost_when_the_primary_is_killed(lab: Lab) -> None:
    [login] = shlex.split(steps("postgresql.md")[-1])[1:]
    lose_nothing(lab, "db", "committing_client.py", login)


def test_no_file_that_a_samba_client_saved_is_lost_when_the_primary_is_killed(lab: Lab) -> None:
    [client] = lab.with_role(HostRole.CLIENT)
    client.sh(f"mkdir -p /mnt/files; {steps('samba.md')[-1].replace('=anna', '=anna,password=secret')}")
    lose_nothing(lab, "files", "saving_client.py", "/mnt/files")


def lose_nothing(lab: Lab, volume: str, program: str, argument: str) -> None:
    """What a client was told is done is there after the volume's primary lost its power, several times."""
    [client] = lab.with_role(HostRole.CLIENT)
    client.command.put({f"/root/{program}": HERE / program})
    argv = ["env", "PGPASSWORD=secret", "python3", f"/root/{program}", argument]
    writer = client.command.start(argv, stdin=subprocess.PIPE)
    assert writer.stdout is not None and writer.stdout.readline() == b"began\n"
    for _ in range(KILLS):
        power_cycle(server(lab, volume))
        wait_until(lambda: all(node["ready"] for node in status(lab.with_role(HostRole.NODE))["nodes"]), "nodes", 120)
    output, _ = writer.communicate(b"end\n", timeout=60)
    result = json.loads(output)
    print("client:", result)
    assert result["confirmed"] and not result["lost"]


def test_a_service_that_does_not_stop_is_killed_and_the_volume_moves(lab: Lab) -> None:
    stubborn = """[Service]
        TimeoutStopSec=300
        ExecStart=/bin/sh -c 'cd /srv/v1; trap "" TERM; while :; do sleep 1; done'
        """
    add_service(lab, "stubborn.service", stubborn)
    old = server(lab, "v1")
    before = lapses(old)
    assert "killed stubborn.service" not in old.sh("journalctl --unit hactld")
    old.sh("hactl volume move v1", timeout_s=60)
    assert server(lab, "v1") != old
    assert "killed stubborn.service" in old.sh("journalctl --unit hactld")
    assert lapses(old) == before, "a node goes on with its other volumes"
    assert old.sh("pgrep --full 't[r]ap .. TERM'", check=False) == ""


def test_a_service_that_fails_is_reported_and_moves_the_volume_if_it_says_so(lab: Lab) -> None:
    fragile = """[Service]
        ExecStart=/bin/sh -c 'until test -e /run/broken; do sleep 0.1; done; exit 1'
        """
    add_service(lab, "fragile.service", fragile)
    add_service(lab, "mover.service", f"[Unit]\nOnFailure=hactl-move@v1.service\n{fragile.replace('broken', 'bad')}")
    old = server(lab, "v1")
    old.sh("touch /run/broken")
    wait_until(lambda: "failed: fragile.service" in old.sh("hactl status", check=False), "the report", 20)
    assert server(lab, "v1") == old
    old.sh("touch /run/bad")
    wait_until(lambda: server(lab, "v1") != old, "the volume to move", 30)
