"""Several exports of one volume, with real clients. A long test starts from the exports that the one before it left."""

from __future__ import annotations

import json
from collections.abc import Iterator
from operator import methodcaller

import pytest

from hwlab.cluster.extra_clients import extra_clients
from hwlab.cluster.setup import status, wait_until, wait_until_serving
from hwlab.cluster.stage import LabStage
from hwlab.machines.protocols import Lab
from hwlab.machines.ssh import in_parallel
from hwlab.machines.topology import HostRole
from tests.lab.differential.comparison import Comparison
from tests.lab.differential.scenario import Scenario
from tests.lab.differential.servers import both_servers
from tests.lab.labs import HERE, WritingClient, fail_over, locks, server, shared_lab

pytestmark = pytest.mark.lab

C1 = "10.77.1.21"
NAMES = {"host.a.test": "10.77.1.100", "any.b.test": "10.77.1.101", "late.c.test": "10.77.1.102"}
"""The addresses are those of the clients extra0 to extra2."""


class Site:
    def __init__(self, lab: Lab) -> None:
        self.lab, self.client, self.nodes = lab, lab.hosts["c1"], lab.with_role(HostRole.NODE)

    def export(self, *commands: str) -> str:
        """Runs them on a backup node, which must forward them."""
        primary = status(self.nodes)["volumes"][0]["server"]
        node = next(each for each in self.nodes if each.name != primary)
        return node.sh(" && ".join(f"hactl export {each}" for each in commands), timeout_s=180)

    def works(self, script: str) -> bool:
        done = self.client.command.run(["sh", "-ec", script], check=False, timeout_s=90)
        print(script, "->", done.status, done.stderr)
        return done.status == 0

    def mounts(self, path: str, at: str, *, netns: str = "", options: str = "") -> bool:
        enter = f"nsenter --net=/run/netns/{netns}" if netns else ""
        return self.works(f"mkdir -p {at}; {enter} mount -t nfs4 -o vers=4.2,retry=0{options} 10.77.1.50:{path} {at}")

    def epoch(self) -> int:
        return int(status(self.nodes)["volumes"][0]["epoch"])

    def wait_until_serving(self) -> None:
        wait_until_serving(self.lab.topology.volume, self.nodes)


@pytest.fixture(scope="module")
def site(request: pytest.FixtureRequest) -> Iterator[Site]:
    with shared_lab(request, "exports", "onemac") as lab:
        yield Site(lab)


def test_changes_take_effect_while_a_client_writes_and_the_volume_stays(site: Site) -> None:
    epoch, writer = site.epoch(), WritingClient(site.client)
    site.export(f"add v1 /home '{C1}(rw,all_squash,anonuid=150,anongid=100)'", f"add v1 /pub {C1} --dir /a/b --fsid 7")
    assert site.mounts("/home", "/mnt/home") and site.mounts("/pub", "/mnt/pub")
    assert site.client.sh("touch /mnt/home/file && stat -c %u:%g /mnt/home/file") == "150:100"
    assert not site.works("touch /mnt/pub/file")
    site.export(f"set v1 /pub --clients {C1},no_root_squash", "set v1 /home '10.77.1.99(rw)'")
    assert site.works("touch /mnt/pub/file") and not site.works("touch /mnt/home/other")
    assert server(site.lab).sh("stat -c %u /srv/v1/export/a/b/file") == "0"
    site.export("remove v1 /pub", "remove v1 /home")
    assert not site.works("touch /mnt/pub/other")
    site.client.sh("umount -l /mnt/home /mnt/pub")
    assert "/exports/" not in server(site.lab).sh("cat /proc/mounts")
    assert writer.end()["acknowledged"] and site.epoch() == epoch


def test_a_nested_export_with_the_same_rights_is_an_ordinary_directory_and_keeps_its_file_handles(site: Site) -> None:
    site.export("add v1 /same '10.77.1.0/24(rw,no_root_squash,anonuid=7)'")
    assert site.mounts("/same", "/mnt/same")
    writer = WritingClient(site.client, "/mnt/same/records")
    site.export("set v1 /same '10.77.1.0/24(rw,no_root_squash)'")
    site.client.sh("echo 2 >/proc/sys/vm/drop_caches")  # It remembers that the directory was another file system.
    assert site.works("cd /mnt/v1; touch one; ln one same/two; test $(stat -c %d .) = $(stat -c %d same/.)")
    assert site.works("rm /mnt/same/two /mnt/v1/one") and writer.end()["acknowledged"]
    site.client.sh("umount /mnt/same")
    site.export("remove v1 /same")


def test_a_stopped_volume_takes_changes_and_a_symbolic_link_exports_nothing(site: Site) -> None:
    node = server(site.lab)
    node.sh("ln -s / /srv/v1/export/link")
    assert "symbolic link" in site.export(f"add v1 /etc {C1} --dir /link/etc 2>&1 || :")
    node.sh("hactl volume stop v1 2>&1", timeout_s=120)
    assert "/exports/" not in node.sh("cat /proc/mounts")
    site.export(f"add v1 /etc {C1} --dir /link/etc", f"add v1 /new '{C1}(rw)' --dir /kept")
    node.sh("hactl volume start v1 2>&1", timeout_s=120)
    assert site.mounts("/new", "/mnt/new") and site.works("touch /mnt/new/file; umount /mnt/new")
    assert not site.mounts("/etc", "/mnt/etc")
    wait_until(lambda: "/etc is not exported" in node.sh("hactl status", check=False), "the status to name it", 60)
    site.export("remove v1 /etc")
    server(site.lab).sh("cd /srv/v1/export && mv kept old && mkdir kept && touch kept/restored")
    site.export(f"set v1 /new {C1}")
    assert site.mounts("/new", "/mnt/new") and site.works("ls /mnt/new/restored; umount /mnt/new")
    site.export("remove v1 /new")


# The seeds 107 and 173 have found faults.
@pytest.mark.parametrize("seeds", [(0, 1, 2, 3, 107, 173), pytest.param(range(200), marks=pytest.mark.long)], ids=len)
def test_clients_get_the_same_results_as_from_nfs_utils(site, seeds):
    comparison = Comparison()
    with both_servers(site.lab) as servers:
        for scenario in map(Scenario, seeds):
            comparison.add(scenario, *in_parallel(methodcaller("play", scenario), servers))
    print(comparison)
    assert not comparison.differences, "\n\n".join(comparison.differences)
    assert not comparison.gaps(thorough=len(seeds) >= 200)


@pytest.mark.long
def test_locks_and_names_survive_a_failover_while_the_name_server_is_dead(site: Site) -> None:
    client = site.client
    client.command.put({"/run/name_server.py": HERE / "name_server.py"})
    hosts = " ".join(f"{name}={address}" for name, address in NAMES.items())
    client.sh(f"systemd-run --unit name-server python3 /run/name_server.py {C1} {hosts}")
    for node in site.nodes:
        node.sh(
            f"rm -f /etc/resolv.conf; echo nameserver {C1} >/etc/resolv.conf; echo 'staff (late,,)' >/etc/netgroup; "
            "sed -i 's/^netgroup:.*/netgroup: files/' /etc/nsswitch.conf; sync"
        )
    with extra_clients(LabStage(site.lab), 3):
        client.sh("umount /mnt/v1 /run/extra/*")
        text = f"""
            /srv/home      -rw,no_root_squash,sync {C1} host.a.test *.b.test(insecure) @staff
            /srv/projects  10.77.1.0/255.255.255.192(rw,no_root_squash,fsid=7)
            /srv/secret    10.77.9.0/24"""
        site.export(f"import v1 - --replace <<END\n{text}\nEND\n:")
        assert site.mounts("/", "/mnt/root") and client.sh("ls /mnt/root/srv").split() == ["home", "projects"]
        assert not site.mounts("/srv/home", "/run/extra/extra0", netns="extra0", options=",noresvport")
        assert site.mounts("/srv/home", "/run/extra/extra0", netns="extra0")
        assert site.mounts("/srv/home", "/run/extra/extra1", netns="extra1", options=",noresvport")
        files = ("/mnt/root/srv/home/a", "/mnt/root/srv/projects/b", "/run/extra/extra0/c", "/run/extra/extra1/d")
        writers = [WritingClient(client, file) for file in files]
        identities = "stat --cached=never -c '%d %i' /mnt/root /mnt/root/srv /mnt/root/srv/*"
        before = client.sh(identities)

        client.sh("systemctl kill --signal STOP name-server")
        epoch, primary = site.epoch(), server(site.lab)
        assert not site.mounts("/srv/home", "/run/extra/extra2", netns="extra2")
        wait_until(lambda: "cannot look up" in primary.sh("journalctl -u hactld"), "a lookup to time out", 90)
        assert site.epoch() == epoch
        print("clients were back after", fail_over(site.lab).back_ms, "ms")
        assert locks(server(site.lab)) == len(files) and client.sh(identities) == before
        server(site.lab).sh("systemctl restart hactld")
        site.wait_until_serving()
        client.sh("systemctl kill --signal CONT name-server")
        wait_until(lambda: site.mounts("/srv/home", "/run/extra/extra2", netns="extra2"), "the netgroup's member", 60)
        assert all(writer.end()["acknowledged"] for writer in writers)

        site.export("remove v1 /srv/home '*.b.test'")
        assert site.works("touch /run/extra/extra0/e") and not site.works("touch /run/extra/extra1/f")
    client.sh("umount -R /mnt/root")


@pytest.mark.long
def test_a_dormant_client_keeps_the_locks_that_it_takes_in_any_export(site: Site) -> None:
    assert site.mounts("/srv/home", "/mnt/home") and site.mounts("/srv/projects", "/mnt/projects")
    for path in ("/mnt/home/a", "/mnt/projects/b"):
        assert site.works("touch /mnt/home/a /mnt/projects/b")
        wait_until(lambda: dormant(site), "the client to become dormant", 90)
        writer = WritingClient(site.client, path)
        assert not dormant(site)
        server(site.lab).sh("until hactl volume move v1 2>&1; do sleep 0.5; done", timeout_s=120)
        site.wait_until_serving()
        assert locks(server(site.lab)) == 1 and writer.end()["acknowledged"]
    site.client.sh("umount /mnt/home /mnt/projects")


def dormant(site: Site) -> bool:
    rows = json.loads(server(site.lab).sh("hactl client list v1 --json"))
    return [row["dormant"] for row in rows if row["address"] == C1] == [True]


@pytest.mark.long
def test_the_first_export_of_a_volume_starts_its_nfs_server(site: Site) -> None:
    site.export(*(f"remove v1 {row['path']}" for row in json.loads(site.export("list v1 --json"))))
    server(site.lab).sh("until hactl volume move v1 2>&1; do sleep 0.5; done", timeout_s=120)
    assert server(site.lab).sh("cat /run/hactl/nfs/v1/nfsd/threads") == "0"
    site.export("add v1 / --clients 10.77.1.0/24,no_root_squash")
    assert site.mounts("/", "/mnt/v1") and site.works("touch /mnt/v1/file")
    volume = status(site.nodes)["volumes"][0]
    assert (volume["clients"], volume["exports"]) == (["10.77.1.0/24"], [])
