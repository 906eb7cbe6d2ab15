"""`hactl top`, its history, and quotas, on Linux 6.1 and 6.12. The tests share a lab, and run in their order."""

import json
import re
import subprocess
import time
from contextlib import contextmanager
from types import SimpleNamespace

import pytest

from hwlab.cluster.extra_clients import extra_clients
from hwlab.cluster.setup import status, wait_until, wait_until_serving
from hwlab.cluster.stage import LabStage
from hwlab.machines.topology import HostRole
from tests.lab.labs import HERE, WEBHOOK, fail_over, served_lab, server
from tests.lab.test_recovery import VIRTUAL
from tests.lab.test_sick_disks import write_topology

pytestmark = [pytest.mark.lab, pytest.mark.long]
BYTES = {"stream": 256 << 10, "create": 4096, "stat": 0}
"""What one operation of `paced_clients.py` writes."""
CPU_PERCENT = 0.5
SAMPLES = """
import json, subprocess, sys, time
from hactl.protocol.client import call
from hactl.usage.requests import GetLoad, StoreLoad

show = "systemctl show --value --property=MainPID hactld hactl-nodewatch"
pids = subprocess.check_output(show.split(), text=True).split()

def cpu_s():
    fields = (open(f"/proc/{pid}/stat").read().rpartition(")")[2].split() for pid in pids)
    return sum(int(each[11]) + int(each[12]) for each in fields) / 100

flows = {f"10.0.0.{number}": [number, 1, 1] for number in range(8)}
tallies = {"cost": {"unix_s": int(time.time()), "seconds": 20, "clients": flows}}
began_s, before_s = time.monotonic(), cpu_s()
for _ in range(100):
    call(GetLoad(volume="v1", interval_s=0.001, limit=8))
    for node in ("n1", "n2", "n3"):
        call(StoreLoad(node=node, tallies=tallies))
print((cpu_s() - before_s) / 100)
"""
"""Prints the CPU time of more than one sample: it reads the counters twice, and includes the daemons' other work."""


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    hosts = 'hosts.n1.kernel = "6.1"', 'hosts.n2.kernel = "6.12"', "hosts.c1.memory_mb = 768"
    with served_lab("usage", write_topology(tmp_path_factory.mktemp("usage"), "local", VIRTUAL, *hosts)) as lab:
        yield SimpleNamespace(lab=lab, node=lab.hosts["n3"], client=lab.hosts["c1"])


def shown(site, words):
    return json.loads(site.node.sh(f"hactl {words} --json", timeout_s=180))


def serving(site):
    wait_until_serving(site.lab.topology.volume, site.lab.with_role(HostRole.NODE))


@contextmanager
def paced(site, clients):
    """Yields a function that returns the counts of operations between two Unix times."""
    site.client.command.put({"/run/paced_clients.py": HERE / "paced_clients.py"})
    site.client.sh("mkdir -p /mnt/v1/small")
    places = clients[0].mount_point, f"{clients[1].mount_point}/small", clients[2].mount_point
    process = site.client.command.start(["python3", "/run/paced_clients.py", *places], stdin=subprocess.PIPE)

    def counts(start_s=0, end_s="inf"):
        process.stdin.write(f"{start_s} {end_s}\n".encode())
        process.stdin.flush()
        return json.loads(process.stdout.readline())

    try:
        wait_until(lambda: all(counts().values()), "the three clients to begin", 120)
        yield counts
    finally:
        process.communicate(timeout=120)


def assert_named(load, clients):
    assert {each["address"] for each in load["clients"][:3]} == {str(client.address.ip) for client in clients}


def assert_measured(site, clients, counts):
    began_s, [load] = time.monotonic(), shown(site, "top")
    print(f"named after {time.monotonic() - began_s:.1f} s on {server(site.lab).name}:", load["clients"][:3])
    assert_named(load, clients)
    [load] = shown(site, "top v1 --interval 20 --limit 100")
    rows, start_s = {each["address"]: each for each in load["clients"]}, load["start_unix_s"] + 0.5
    done = counts(start_s, start_s + load["total"]["measured_s"])
    for (kind, size_bytes), client in zip(BYTES.items(), clients, strict=True):
        per_s, row = done[kind] / load["total"]["measured_s"], rows[str(client.address.ip)]
        print(f"{kind}: {per_s:.1f} operations and {per_s * size_bytes:.0f} bytes per second; shown: {row}")
        assert (row["read_bytes_per_s"], row["write_bytes_per_s"]) == (0, pytest.approx(per_s * size_bytes, rel=0.1))
        assert kind != "stat" or row["requests_per_s"] == pytest.approx(per_s, rel=0.1)
    estimated, counted = sum(row["requests_per_s"] for row in rows.values()), load["total"]["requests_per_s"]
    print(f"the clients' requests add up to {estimated:.1f} per second, and nfsd has counted {counted}")
    assert estimated == pytest.approx(counted, rel=0.25)
    assert load["total"]["write_latency_ms"] is not None and [each["name"] for each in load["exports"]] == ["/"]


def test_three_busy_clients_among_fifty_are_named_now_and_after_a_failover_an_hour_later(site):
    nodes = site.lab.with_role(HostRole.NODE)
    with extra_clients(LabStage(site.lab), 49) as extras:
        clients, primary = [extras[number] for number in (7, 23, 41)], server(site.lab)
        cpu_s = float(primary.sh('PYTHONPATH=/usr/lib/hactl python3 -c "$1"', SAMPLES, timeout_s=300))
        print(f"with 50 idle clients, a sample costs less than {cpu_s * 1000:.0f} ms, or {cpu_s / 20:.2%} of a core")
        assert 100 * cpu_s / 20 <= CPU_PERCENT
        with paced(site, clients) as counts:
            assert_measured(site, clients, counts)
            print(site.node.sh("hactl top"))
            wait_until(lambda: len(shown(site, "top --at 0s")[0]["clients"]) >= 3, "a sample of this minute", 90)
            moment = site.node.sh("date -d '-20 seconds' '+%F %T'")
            fail_over(site.lab)
            assert_measured(site, clients, counts)
    for node in nodes:
        node.sh("date -s '+1 hour'")
    server(site.lab).sh("rm -r /var/lib/hactl/load")  # It must ask the others.
    for node in nodes:
        [load] = json.loads(node.sh('hactl top v1 --at "$1" --json', moment, timeout_s=60))
        assert_named(load, clients)
    print(site.node.sh("hactl top --since 2h; hactl history; hactl volume show v1", timeout_s=120))
    assert len(shown(site, "top --since 2h")[0]["failovers_unix_s"]) == 1
    assert "revoked" not in site.node.sh("hactl history").splitlines()[1]


def test_the_limit_of_a_user_survives_a_crash_right_after_the_command(site):
    node, change = site.node, "hactl volume set v1 --mount-options usrquota"
    assert "--mount-options usrquota" in node.sh("! hactl volume quota v1 1500 8M 2>&1")
    assert "hactl volume stop v1" in (refusal := node.sh(f"! {change} --plan 2>&1", timeout_s=60)), refusal
    assert "full copy" in refusal and "fences" not in refusal
    server(site.lab).sh(f"hactl volume stop v1 && {change} && hactl volume start v1", timeout_s=600)
    serving(site)
    wait_until(lambda: not status([node])["problem_details"], "the copy to end", 600, every_s=2)
    old = server(site.lab)
    node.sh("useradd --uid 1500 alice && hactl volume quota v1 alice 8M --files 500", timeout_s=120)
    old.power.off()
    wait_until(lambda: status([node])["volumes"][0]["server"] not in (None, old.name), "the failover", 120)
    old.power.on()
    serving(site)
    [row] = [row for row in shown(site, "volume usage v1")["rows"] if row["name"] == "alice"]
    assert (row["limit_bytes"], row["limit_files"]) == (8 << 20, 500)
    assert not shown(site, "volume quota v1 1500 8M")["changed"]


def test_an_export_and_a_user_at_their_limits_each_cause_one_message(site):
    node, client = site.node, site.client
    wait_until(lambda: not status([node])["problem_details"], "all problems to end", 600, every_s=2)
    client.sh('systemd-run python3 -c "$1" && touch /run/posted', WEBHOOK)
    client.sh("cd /mnt/v1 && mkdir -m 777 home team && head -c 1M /dev/zero >home/old", timeout_s=120)
    for words in ("/team --quota 6M", "/home"):
        node.sh(f"hactl export add v1 {words} '10.77.1.0/24(rw,no_root_squash)'", timeout_s=120)
    node.sh(f"hactl notify set --webhook http://{client.addresses['lan']}:8080/", timeout_s=120)

    def titles():
        posted = re.sub(r"}\s*{", "},{", client.sh("cat /run/posted"))
        return [notice["title"] for notice in json.loads(f"[{posted}]") if "quota" in notice["title"]]

    for number, (uid, path) in enumerate(((1501, "team"), (1500, "home")), 1):
        fill = f"dd if=/dev/zero of=/mnt/v1/{path}/big bs=64k count=200 oflag=sync"
        assert "quota exceeded" in client.sh(f"! setpriv --reuid={uid} --clear-groups {fill} 2>&1", timeout_s=120)
        wait_until(lambda number=number: len(titles()) >= number, "the message", 180, every_s=2)
    print(node.sh("hactl status; hactl volume usage v1", timeout_s=120))
    rows = {row["name"]: row["used_bytes"] for row in shown(site, "volume usage v1")["rows"]}
    assert (rows["/team"], rows["alice"]) == pytest.approx((6 << 20, 8 << 20), rel=0.02)
    assert rows["/home"] == rows["alice"] + (1 << 20) + 4096
    node.sh("hactl volume move v1", timeout_s=180)
    serving(site)
    wait_until(lambda: len(status([node])["problem_details"]) == 2, "the next primary to find both", 120)
    export, user = titles()
    assert "the export /team has" in export and "the user 1500 has" in user
    node.sh("hactl notify off; hactl volume quota v1 alice none; hactl export set v1 /team --quota 1G", timeout_s=180)
    wait_until(lambda: not status([node])["problem_details"], "the warnings to end", 120)


def test_a_new_quota_is_announced_and_its_count_continues_after_a_move(site):
    node, files = site.node, 40_000
    make = f"mkdir /srv/v1/export/many && cd /srv/v1/export/many && seq {files} | xargs touch && sync -f ."
    server(site.lab).sh(make, timeout_s=600)
    added = node.sh("hactl export add v1 /many 10.77.1.0/24 --quota 100M", timeout_s=120)
    assert "takes effect when the existing files are counted" in added

    def codes():
        return [problem["code"] for problem in status([node])["problem_details"]]

    def counted():
        return next(row for row in shown(site, "volume usage v1 --count-for 0")["rows"] if row["name"] == "/many")

    wait_until(lambda: "quota-pending" in codes(), "the warning", 60)
    node.sh("hactl volume move v1 --now", timeout_s=180)
    reached = 'import os; print(os.getxattr("/srv/v1/export/many", "trusted.hactl.quota-reached").decode())'
    print("the next primary continues at", path := server(site.lab).sh('python3 -c "$1"', reached), counted())
    assert path.startswith("/many/")
    wait_until(lambda: counted()["complete"], "the count to end", 600, every_s=3)
    assert counted()["files"] == files + 1
    wait_until(lambda: not codes(), "the warning to end", 120)
