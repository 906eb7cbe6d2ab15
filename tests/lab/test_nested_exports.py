"""Each client tries each path of nested exports, also through the enclosing ones and through snapshots."""

import json
import statistics
import time
from contextlib import contextmanager
from posixpath import join, relpath

import pytest

from hwlab.checker.gather import kernel_failure
from hwlab.cluster.extra_clients import extra_clients
from hwlab.cluster.setup import wait_until
from hwlab.cluster.stage import LabStage
from tests.lab.labs import HERE, WritingClient, served_lab, server
from tests.lab.test_import import await_served, hactl
from tests.lab.test_sick_disks import write_topology
from tests.lab.test_snapshot_views import create, mounted, move, settle

pytestmark = [pytest.mark.lab, pytest.mark.long]

C1, ONE, TWO, OUTSIDER = "10.77.1.21", "10.77.1.100", "10.77.1.101", "10.77.1.102"
NAMESPACES = {ONE: "extra0", TWO: "extra1", OUTSIDER: "extra2"}
EVERYBODY = {C1: "rw", ONE: "rw", TWO: "rw"}
RULES = {
    "/": EVERYBODY,
    "/db": {ONE: "rw"},
    "/db/logs": {TWO: "rw", OUTSIDER: "ro"},
    "/pub": {**EVERYBODY, TWO: "ro"},
    "/wide": {**EVERYBODY, OUTSIDER: "rw"},
    "/wide/staff": EVERYBODY,
    "/a/b/deep": {TWO: "ro"},
    "/old": {ONE: "ro", OUTSIDER: "ro"},
    "/alias": {ONE: "rw"},
}
OPTIONS = {
    "/": "-fsid=0",
    "/old": "-inherit",
    "/alias": "-dir=/db/kept",
    "/pub": "",
    "/a/b/deep": "-snapshots=/history",
}
DIRECTORIES = sorted({*RULES, "/plain", "/db/inner", "/a/b"})
MOUNTED = ("/", "/db", "/db/inner", "/db/logs", "/wide", "/old")
OK, WRONG_FLAVOR = "0", "10016"
REFUSALS = {"EACCES", "EPERM", "ENOENT", "ESTALE", "EROFS", "521"}
"""The last one is EBADHANDLE, which NFSv3 clients get in a passage."""


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    disks = (f"hosts.{node}.disks_mb = [512, 256]" for node in ("n1", "n2"))
    with served_lab("exports-nested", write_topology(tmp_path_factory.mktemp("lab"), "programs", *disks)) as made:
        hactl(made.hosts["n3"], "volume snapshot schedule v1 none")
        hactl(made.hosts["n3"], "volume set v1 --nfs-versions 3,4.0,4.1,4.2")
        settle(made)
        yield made
        assert not any(kernel_failure(host.console()) for host in made.hosts.values())


def replace_exports(lab, lines):
    lab.hosts["n3"].command.put({"/run/exports": "\n".join(lines).encode()})
    lab.hosts["n3"].sh("hactl export import v1 /run/exports --replace", timeout_s=180)


def line(path):
    return " ".join((path, OPTIONS.get(path, ""), *(f"{host}({rights})" for host, rights in RULES[path].items())))


def inside(path, top):
    return f"{path}/".startswith(f"{top.rstrip('/')}/")


def rights(host, path, top):
    """The rule of the manual: the innermost export decides, but with `inherit` the enclosing one comes first."""
    export = max((each for each in RULES if inside(path, each)), key=len)
    if export != "/old":
        return RULES[export].get(host)
    return (RULES["/"] | RULES["/old"] if top == "/old" else RULES["/old"] | RULES["/"]).get(host)


def is_passage(host, path):
    """The client may not use the directory, but an export below it."""
    return not rights(host, path, path) and any(host in RULES[each] and inside(each, path) for each in RULES)


def ways(top, snapshot):
    """Yields how each directory is reached from a mount, that directory, and the export whose snapshot it is in."""
    for path in (each for each in DIRECTORIES if inside(each, top)):
        yield relpath(path, top), path, None
        for owner in (each for each in RULES if inside(path, each) and inside(each, top) and each != "/a/b/deep"):
            yield join(relpath(owner, top), ".snapshots", snapshot, relpath(path, owner)), path, owner
    if top == "/":
        yield f"history/{snapshot}", "/a/b/deep", "/history"


def expected(host, version, top, path, owner):
    """Returns the rights of the client. A passage lets only NFSv4 clients through, and none in a snapshot."""
    steps = [each for each in DIRECTORIES if inside(path, each) and inside(each, top)]
    if owner == "/history":
        closed = [each for each in ["/"] if version == "3" and not rights(host, each, top)]
    else:
        closed = [
            each
            for each in steps
            if not rights(host, each, top) and (version == "3" or (owner and inside(each, owner)))
        ]
    found = None if closed else rights(host, path, top if version == "3" else "/")
    return "ro" if found and owner else found


def differences(lab, snapshot):
    client = lab.hosts["c1"]
    client.command.put({"/run/walking_client.py": HERE / "walking_client.py"})
    client.sh("udevadm control --stop-exec-queue")  # It would start a worker for each of hundreds of mounts.
    visits = [(host, version, top) for host in NAMESPACES for version in ("4.2", "3") for top in MOUNTED]
    plan = [(NAMESPACES[host], version, top, [way for way, *_ in ways(top, snapshot)]) for host, version, top in visits]
    done = client.command.run(["python3", "/run/walking_client.py"], input=json.dumps(plan).encode(), timeout_s=300)
    client.sh("udevadm control --start-exec-queue")
    counts = {"rw": 0, "ro": 0, None: 0}
    for (host, version, top), results in zip(visits, json.loads(done.stdout), strict=True):
        if (results is not None) != bool(rights(host, top, top) or (version != "3" and is_passage(host, top))):
            yield f"{host} with NFSv{version} can{'not' * (results is None)} mount {top}"
        for (way, path, owner), (listed, read, written) in zip(ways(top, snapshot), results or (), strict=False):
            counts[wanted := expected(host, version, top, path, owner)] += 1
            if wanted:
                is_right = "file" in listed and (read, written) == (path, "written" if wanted == "rw" else "EROFS")
            elif isinstance(listed, list):
                is_right = not owner and is_passage(host, path) and listed and "file" not in listed
                is_right = is_right and {read, written} <= REFUSALS
            else:
                is_right = {listed, read, written} <= REFUSALS
            if not is_right:
                yield f"{host} with NFSv{version} mounts {top} and uses {way}: {listed, read, written}, not {wanted}"
    print("paths by their rights:", counts)
    assert min(counts.values()) > 20


def in_one_request(client, snapshot):
    """No client has entered these views yet, so they lack their nested exports."""
    client.command.put({"/run/compound_client.py": HERE / "compound_client.py"})
    with mounted(client, "/") as top:
        client.sh(f"ls {top}/.snapshots {top}/wide/.snapshots", timeout_s=90)
    # The answer for the Linux client at the same address stays valid for a few seconds.
    wait_until(lambda: client.sh("python3 /run/compound_client.py /wide", timeout_s=90) == OK, "the real root", 30)
    for path, wanted in (f"/.snapshots/{snapshot}/db/file", WRONG_FLAVOR), (f"/wide/.snapshots/{snapshot}/file", OK):
        if (status := client.sh(f"python3 /run/compound_client.py {path}", timeout_s=90)) != wanted:
            yield f"one request for {path} gets {status}, not {wanted}"


def test_each_client_gets_what_the_rules_say_on_every_path(lab):
    made = {"/db/kept" if path == "/alias" else path: path for path in DIRECTORIES}
    script = "; ".join(f"install -dm 777 .{place}; echo {path} >.{place}/file" for place, path in made.items())
    server(lab).sh(f"set -e; cd /srv/v1/export; mkdir alias; {script}")
    snapshot = create(lab.hosts["n3"])
    with extra_clients(LabStage(lab), len(NAMESPACES)):
        replace_exports(lab, map(line, RULES))
        found = [*in_one_request(lab.hosts["c1"], snapshot), *differences(lab, snapshot)]
        assert not found, "\n".join(found)


@contextmanager
def private_directory(lab, path):
    """The client c1 uses the directory, and then an export for another host takes it away."""
    replace_exports(lab, ["/ 10.77.1.0/24(rw)"])
    server(lab).sh(f"cd /srv/v1/export; chmod 777 .; umask 0; mkdir -p .{path}; echo secret >.{path}/file")
    with mounted(lab.hosts["c1"], "/") as top:
        assert lab.hosts["c1"].sh(f"cat {top}{path}/file") == "secret"
        said = hactl(lab.hosts["n3"], f"export add v1 {path} '10.77.1.99(rw)'")
        assert f"lose access to {path}: 10.77.1.0/24 (except 10.77.1.99)" in said
        yield top


def test_a_mounted_client_loses_the_directory_and_cannot_rename_it_away_from_its_rules(lab):
    client = lab.hosts["c1"]
    with private_directory(lab, "/x/y/private") as top:
        read = f"cat {top}/x/y/private/file 2>&1"
        wait_until(lambda: "not permitted" in client.sh(read, check=False), "the client's cache to expire", 120, 1)
        for then in (lambda: move(lab), lambda: hactl(lab.hosts["n3"], "export remove v1 /x/y/private")):
            client.sh(f"cd {top} && ! mv x z && ! mv x/y x/z && test -d x/y")
            assert client.sh(f"cd {top}; touch one; ln one x/y/two; rm one x/y/two; ls x/y") == "private"
            assert "not permitted" in client.sh(f"! ls {top}/x/y/private 2>&1")
            then()
        assert client.sh(f"mv {top}/x {top}/z && cat {top}/z/y/private/file") == "secret"


def test_a_nested_export_stays_closed_while_hactld_is_away(lab):
    """nfsd gives up on a cache 30 s after its channel was closed."""
    client, primary = lab.hosts["c1"], server(lab)
    with private_directory(lab, "/closed"), mounted(client, "/", "4.1") as top:
        hactl(lab.hosts["n3"], "maintenance on")
        primary.sh(
            "mkdir -p /run/systemd/system/hactld.service.d; cd /run/systemd/system/hactld.service.d; "
            "printf '[Service]\\nRestartSec=45\\n' >late.conf; systemctl daemon-reload; "
            "kill -KILL $(systemctl show --value -p MainPID hactld); sleep 33",
            timeout_s=90,
        )
        primary.sh("! systemctl is-active hactld")
        assert "not permitted" in client.sh(f"! cat {top}/closed/file 2>&1", timeout_s=180)
        primary.sh("rm /run/systemd/system/hactld.service.d/late.conf; systemctl daemon-reload")
        wait_until(lambda: primary.sh("systemctl is-active hactld", check=False) == "active", "hactld", 120, 1)
        hactl(lab.hosts["n3"], "maintenance off")
    settle(lab)


LIST = """
import subprocess, sys, time
begin = time.monotonic()
assert len(subprocess.check_output(["ls", "-l", sys.argv[1]]).splitlines()) > 64
print(time.monotonic() - begin)
"""
TAKE_SNAPSHOTS = """
import os
from hactl.protocol.client import call
from hactl.snapshots.requests import ManageSnapshots
def manage(verb):
    return call(ManageSnapshots(node=os.uname().nodename, volume="v1", verb=verb, name="", keep=64))
while len(manage("list").snapshots) < 64:
    manage("create")
"""
OTHER = "v2 n1:/dev/ubdc n2:/dev/ubdc --witness n3 --address 10.77.1.51/24 --clients 10.77.1.0/24,no_root_squash"


class Crowd:
    """v1 has 64 snapshots, and its primary also serves v2."""

    def __init__(self, lab):
        hactl(lab.hosts["n3"], "volume set v1 --nfs-versions 4.1,4.2")
        settle(lab)
        self.lab, self.client, self.primary = lab, lab.hosts["c1"], server(lab)
        self.primary.sh("cd /srv/v1/export; echo text >file; for n in $(seq 99); do mkdir -p many/$n; done")
        self.primary.sh('PYTHONPATH=/usr/lib/hactl python3 -c "$1"', TAKE_SNAPSHOTS, timeout_s=300)
        hactl(self.primary, f"volume add {OTHER} --format")
        await_served(self.primary, "v2")
        hactl(self.primary, f"volume move v2 {self.primary.name}")
        self.client.sh("mkdir /mnt/v2; mount -t nfs4 -o vers=4.2 10.77.1.51:/ /mnt/v2", timeout_s=90)
        self.listing_s(100)  # The primary mounts each snapshot once.

    def mounts(self):
        return int(self.primary.sh("grep -c /.snapshots/ /proc/self/mountinfo", check=False))

    def listing_s(self, count):
        """Returns its duration, and the longest write to v2 in ms. The changed exports have no view yet."""
        nested = [f"/many/{number} 10.77.9.{number}(rw)" for number in range(1, count)]
        replace_exports(self.lab, ["/ 10.77.1.0/24(rw)", *nested])
        assert self.mounts() == 0
        with mounted(self.client, "/") as top:
            writer = WritingClient(self.client, "/mnt/v2/records")
            took_s = float(self.client.sh('python3 -c "$1" "$2"', LIST, f"{top}/.snapshots", timeout_s=200))
            return took_s, max(writer.end()["stalls"])


@pytest.fixture(scope="module")
def crowd(lab):
    return Crowd(lab)


def test_listing_64_snapshots_of_100_exports_takes_at_most_three_times_as_long_as_with_one(crowd):
    rounds = [(*crowd.listing_s(1), *crowd.listing_s(100)) for _ in range(3)]
    print("seconds of the listing and the longest write to v2 in ms, with one export and with 100:", rounds)
    one_s, one_ms, hundred_s, hundred_ms = map(statistics.median, zip(*rounds, strict=True))
    assert hundred_s <= 3 * one_s and hundred_ms <= 3 * one_ms and crowd.mounts() == 64
    assert "does not finish" not in crowd.primary.sh("journalctl -u hactld")


def test_a_repeated_listing_does_too_and_a_client_that_enters_all_snapshots_causes_a_limited_number_of_mounts(crowd):
    """A client that has forgotten the attributes of the views asks for them by their file handles."""
    client, took_s = crowd.client, {}
    for count in (100, 1):
        crowd.listing_s(count)
        with mounted(client, "/", "4.2,actimeo=5") as top:
            again = f'ls -l {top}/.snapshots >/dev/null; sleep 6; python3 -c "$1" {top}/.snapshots'
            took_s[count] = float(client.sh(again, LIST, timeout_s=300))
            assert crowd.mounts() == 64
            if count == 100:
                enter_all(crowd, top)
    print("seconds of a repeated listing, by the number of exports:", took_s)
    assert took_s[100] <= 3 * took_s[1]


def enter_all(crowd, top):
    """A file that is open in a snapshot stays readable although its view is unmounted meanwhile."""
    client, writer = crowd.client, WritingClient(crowd.client, "/mnt/v2/records")
    _, oldest, *others = client.sh(f"ls {top}/.snapshots").split()
    read = "dd bs=4k count=1 status=none <&3"
    began_s = time.monotonic()
    listed = client.sh(f"cd {top}/.snapshots; exec 3<{oldest}/file; ls {' '.join(others)}; {read}", timeout_s=200)
    print(f"entering {len(others)} snapshots took {time.monotonic() - began_s:.1f} s")
    assert listed.split().count("file") == listed.split().count("many") == len(others) and listed.endswith("text")
    assert writer.end()["acknowledged"] and 64 < crowd.mounts() < 1000
    assert "not permitted" in client.sh(f"! ls {top}/.snapshots/{oldest}/many/7 2>&1")
