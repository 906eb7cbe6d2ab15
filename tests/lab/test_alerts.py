"""What an administrator gets of a fault: a real Prometheus scrapes the cluster, a real Alertmanager sends mail."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Iterator
from email.message import EmailMessage

import pytest

from hwlab.cluster.faults import inject
from hwlab.cluster.monitoring import CONFIGURATION, PROBE_PORT, Monitoring, monitoring, start_probe
from hwlab.cluster.setup import CLUSTER, status, wait_until, wait_until_serving
from hwlab.machines.protocols import Lab
from hwlab.machines.ssh import in_parallel
from hwlab.machines.topology import HostRole
from tests.lab.labs import served_lab

pytestmark = [pytest.mark.lab, pytest.mark.long]

NODES = ["n1", "n2", "n3"]
START_S = 60.0
MAIL_S = 240.0
NO_MAIL_S = 90.0
"""Longer than any alert that a fault could still raise waits."""
SHOW = f'print(get("http://127.0.0.1:{PROBE_PORT}").read().decode())'
EXERCISE = """
[exercise]
window = "daily {begin:02d}:00-{end:02d}:00"
read_mb = 8
swap = false
"""


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with served_lab("alerts", "multipath") as made:
        yield made


@pytest.fixture(scope="module")
def watched(lab: Lab) -> Iterator[Monitoring]:
    assert lab.topology.volume is not None
    start_probe(lab.hosts["c1"], lab.topology.volume)
    with monitoring(lab.name, lab.topology, NODES, ["c1"]) as made:
        yield made


def mail(watched: Monitoring, fits: Callable[[EmailMessage], bool]) -> EmailMessage:
    """The first that fits, waited for."""
    end = time.monotonic() + MAIL_S
    while time.monotonic() < end:
        for each in watched.mails():
            if fits(each):
                return each
        time.sleep(1)
    subjects = [each["Subject"] for each in watched.mails()]
    raise AssertionError(f"no such mail, but {subjects}\n{watched.log()}")


def with_subject(watched: Monitoring, subject: str) -> str:
    """The body of the mail. Each subject begins with the cluster's name."""
    body = mail(watched, lambda each: each["Subject"] == f"{CLUSTER}: {subject}").get_body(("plain",))
    assert body is not None
    print(subject, body.get_content(), sep="\n")
    return str(body.get_content())


def subjects(watched: Monitoring) -> list[str]:
    return sorted(str(each["Subject"]).removeprefix(f"{CLUSTER}: ") for each in watched.mails())


def probed(lab: Lab, name: str) -> float:
    """The sum of these samples of the probe, which answers in any state of the volume."""
    page = lab.hosts["c1"].sh(f"python3 -c 'from urllib.request import urlopen as get; {SHOW}'", timeout_s=20)
    return sum(float(line.rpartition(" ")[2]) for line in page.splitlines() if line.startswith(name))


def test_every_panel_of_the_dashboard_has_data(watched: Monitoring) -> None:
    panels = json.loads((CONFIGURATION / "grafana.json").read_text())["panels"]
    expressions = [target["expr"] for panel in panels for target in panel["targets"]]
    asked = [each.replace("$cluster", CLUSTER).replace("$__rate_interval", "30s") for each in expressions]
    end, empty = time.monotonic() + START_S, asked
    while empty and time.monotonic() < end:
        time.sleep(1)
        empty = [each for each in asked if not watched.query(each)]
    assert not empty
    for each in asked:
        print(each, *watched.query(each)[:3], sep="\n  ")


def test_a_lost_path_of_a_served_volume_is_one_mail_and_a_problem_that_names_it(lab: Lab, watched: Monitoring) -> None:
    before = status([lab.hosts["n1"]])["volumes"][0]
    server = lab.hosts[before["server"]]
    inject("cut-path", server)
    assert "hactl status" in with_subject(watched, f"Node {server.name} lost a path to a disk")
    after = status([lab.hosts["n1"]])["volumes"][0]
    assert (after["server"], after["state"], after["epoch"]) == (server.name, "serving", before["epoch"])
    assert any("1 of 2 paths" in each for each in after["problems"]), after
    inject("heal-storage", server)
    with_subject(watched, f"over: Node {server.name} lost a path to a disk")
    assert not status([lab.hosts["n1"]])["volumes"][0]["problems"]
    assert subjects(watched) == sorted(f"{over}Node {server.name} lost a path to a disk" for over in ("", "over: "))


def test_a_takeover_that_succeeded_is_one_mail_of_information(lab: Lab, watched: Monitoring) -> None:
    known = subjects(watched)
    failed = lab.hosts[status([lab.hosts["n1"]])["volumes"][0]["server"]]
    inject("kill", failed)
    taken = "Volume v1 failed over and is served again"
    assert "hactl history" in with_subject(watched, taken)
    assert "Check the host and its network" in with_subject(watched, f"Node {failed.name} is unreachable")
    inject("power-on", failed)
    with_subject(watched, f"over: Node {failed.name} is unreachable")
    about_the_node = [f"{over}Node {failed.name} is unreachable" for over in ("", "over: ")]
    assert subjects(watched) == sorted([*known, taken, *about_the_node])


def test_a_total_outage_is_one_mail_and_its_end_another(lab: Lab, watched: Monitoring) -> None:
    wait_until_serving(lab.topology.volume, lab.with_role(HostRole.NODE))
    known = subjects(watched)
    outage = "No node reports quorum: no volume is served, or no hactld answers"
    in_parallel(lambda host: inject("kill", host), lab.with_role(HostRole.NODE))
    assert "HactlNoQuorum.md" in with_subject(watched, outage)
    time.sleep(NO_MAIL_S)
    assert subjects(watched) == sorted([*known, outage])
    assert probed(lab, "hactl_probe_success_age_seconds") > NO_MAIL_S
    in_parallel(lambda host: inject("power-on", host), lab.with_role(HostRole.NODE))
    with_subject(watched, f"over: {outage}")
    wait_until(lambda: probed(lab, "hactl_probe_success_age_seconds") < 10, "the probe to go on by itself", 180)


def test_a_path_of_a_backup_that_died_unseen_is_a_mail_and_no_outage(lab: Lab, watched: Monitoring) -> None:
    before = status([lab.hosts["n1"]])["volumes"][0]
    backup = next(lab.hosts[node] for node in NODES if node != before["server"])
    inject("cut-path", backup)
    hour = int(backup.sh("date -u +%H"))
    section = EXERCISE.format(begin=hour, end=(hour + 2) % 24)
    script = "cat >> /etc/hactl/hactl.toml && systemctl restart hactld"
    backup.command.run(["sh", "-c", script], input=section.encode())
    text = with_subject(watched, "The scheduled exercise (reads) of volume v1 found a fault")
    assert "The volume is still served" in text
    after = status([lab.hosts[before["server"]]])["volumes"][0]
    assert (after["server"], after["state"], after["epoch"]) == (before["server"], "serving", before["epoch"])
    problems = "\n".join(status([backup])["problems"])
    assert "exercise" in problems, problems
    inject("heal-storage", backup)
