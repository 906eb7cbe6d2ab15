"""QEMU and PostgreSQL run as an ordinary user through planned moves and failovers. test_programs.py has others."""

import json
import subprocess
import threading
import time
from itertools import pairwise

import pytest

from hwlab.cluster import users
from hwlab.cluster.setup import mount, wait_until, wait_until_serving
from hwlab.image.archive import Archive, host_suite, run
from hwlab.machines.ssh import end_process, in_parallel
from hwlab.machines.topology import HostRole
from tests.lab.labs import HERE, fail_over, served_lab, server

pytestmark = [pytest.mark.lab, pytest.mark.long]

USER = "worker"
TOPOLOGY = f"""
base = "default"
name = "applications"
hosts.c1.memory_mb = 768
volume.clients = ["10.77.1.0/24,manage_gids"]
volume.user = "{USER}"

[hosts.c2]
role = "client"
memory_mb = 768
addresses = {{ mgmt = "10.77.0.22", lan = "10.77.1.22" }}
"""
PACKAGES = {
    "c1": ["qemu-system-x86", "qemu-utils", "postgresql", "python3-psycopg2"],
    "c2": ["qemu-system-x86", "qemu-utils"],
}
UNUSED_FILES = (
    *(f"./usr/share/{name}" for name in ("doc", "locale", "i18n", "iso-codes", "xml", "perl5")),
    *("bitcode", "libLLVM*", "libz3*", "qemu-system-i386", "man"),
)
MOVES = 3
FAILOVERS = 3
OPERATIONS_BETWEEN_FAULTS = 3


def argv_of(action):
    return [
        *users.acting_as(USER),
        "env",
        "--chdir=/mnt/v1",
        "HOME=/",
        "python3",
        "/run/applications_client.py",
        action,
    ]


class Load:
    """One program on one client. It keeps every result and every error."""

    def __init__(self, client, program):
        self.program, self.name = program, f"{program} on {client.name}"
        self.results, self.times, self.errors = [], [], []
        argv = argv_of(f"{program}_load")
        self._process = client.command.start(argv, stdin=subprocess.PIPE, stderr=subprocess.STDOUT)
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self):
        for line in self._process.stdout:
            event = json.loads(line) if line.startswith(b"{") else {"error": line.decode(errors="replace").rstrip()}
            if "ok" in event:
                self.results.append(event["ok"])
                self.times.append(time.monotonic())
            else:
                self.errors.append(event["error"])
                print(f"ERROR of {self.name}: {event['error']}")

    def tell(self, line):
        self._process.stdin.write(f"{line}\n".encode())
        self._process.stdin.flush()

    def is_running(self):
        return self._process.poll() is None

    def end(self):
        self.tell("quit")
        assert self._process.wait(120) == 0, self.errors
        self._reader.join(30)
        end_process(self._process)

    def longest_pause_s(self, since):
        return max(later - earlier for earlier, later in pairwise(self.times) if later > since)


def await_progress(loads, timeout_s=120):
    goals = [len(load.results) + OPERATIONS_BETWEEN_FAULTS for load in loads]
    for load, goal in zip(loads, goals, strict=True):

        def reached(load=load, goal=goal):
            assert load.is_running(), (load.name, load.errors)
            return len(load.results) >= goal

        wait_until(reached, f"{load.name} to complete operations", timeout_s)


def play(name, fault, loads):
    began = time.monotonic()
    fault()
    await_progress(loads)
    print(f"{name}, longest pauses:", ", ".join(f"{load.name} {load.longest_pause_s(began):.1f} s" for load in loads))


def stored(client, program):
    """Checks the program's data, and returns the operations that it contains."""
    [line] = client.command.run(argv_of(f"{program}_check"), timeout_s=300).text.splitlines()
    return set(json.loads(line)["found"])


def files_of(debs, tree):
    """Returns a tar archive. A client would need minutes to install the packages properly."""
    for deb in debs:
        run(["dpkg-deb", "--extract", str(deb), str(tree)])
    argv = ["tar", "--create", f"--directory={tree}", *(f"--exclude={name}" for name in UNUSED_FILES), "."]
    return subprocess.run(argv, check=True, stdout=subprocess.PIPE).stdout


def prepare(lab, work):
    run(["as", "--32", "-o", str(work / "guest.o"), str(HERE / "stamping_guest.s")])
    run(["objcopy", "--output-target=binary", "--only-section=.text", str(work / "guest.o"), str(work / "guest.img")])
    files = {
        "/run/applications_client.py": HERE / "applications_client.py",
        "/run/stamping_guest.img": work / "guest.img",
    }

    def install(client):
        client.command.put(files)
        installed = client.sh("cat /var/lib/dpkg/status")
        debs = Archive(host_suite(), work / client.name).missing(PACKAGES[client.name], installed)
        extract = ["tar", "--extract", "--keep-directory-symlink", "--directory=/"]
        client.command.run(extract, input=files_of(debs, work / client.name / "tree"), timeout_s=300)

    in_parallel(install, lab.with_role(HostRole.CLIENT))


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    work = tmp_path_factory.mktemp("applications")
    (work / "applications.toml").write_text(TOPOLOGY)
    with served_lab("tapplications", str(work / "applications.toml")) as made:
        prepare(made, work)
        yield made


def test_real_programs_keep_their_data_and_a_running_guest_keeps_its_image(lab):
    c1, c2 = lab.hosts["c1"], lab.hosts["c2"]
    volume, nodes = lab.topology.volume, lab.with_role(HostRole.NODE)
    postgres = Load(c1, "postgres")
    await_progress([postgres], timeout_s=400)
    guest = Load(c1, "qemu")
    await_progress([guest, postgres])
    intruder = Load(c2, "intruder")
    loads = [guest, intruder, postgres]
    await_progress(loads)

    def move():
        server(lab).sh("hactl volume move v1", timeout_s=120)
        wait_until_serving(volume, nodes)

    for _ in range(MOVES):
        play("planned move", move, loads)
    for _ in range(FAILOVERS):
        play("failover", lambda: fail_over(lab), loads)
    postgres.end()

    # The host of a paused guest is an idle client, which learns of a failover only when it renews its NFS lease.
    def guest_host_is_idle():
        rows = json.loads(server(lab).sh("hactl client list v1 --json"))
        return any(row["address"] == c1.addresses["lan"] and row["state"] == "idle" for row in rows)

    guest.tell("stop")
    for name, fault in (("planned move", move), ("failover", lambda: fail_over(lab, wait_for_return=False))):
        wait_until(guest_host_is_idle, "the guest's host to become idle", 60)
        play(f"{name} with a paused guest", fault, [intruder])
    guest.tell("cont")
    await_progress([guest, intruder])
    intruder.end()
    guest.end()
    assert set(intruder.results) == {"refused"}

    successor = Load(c2, "intruder")
    await_progress([successor])
    successor.end()
    assert (set(successor.results), successor.errors) == ({"opened"}, [])

    for client in (c1, c2):  # The checks must not read from a client's cache.
        client.sh("umount /mnt/v1")
        mount(client, volume)
    checked_on = {"qemu": c2, "postgres": c1}
    found = {program: stored(client, program) for program, client in checked_on.items()}
    for load in loads:
        print(f"{load.name}: {len(load.results)} operations, errors: {load.errors}")
    for load in (guest, postgres):
        assert set(load.results) - found[load.program] == set(), f"{load.name} lost acknowledged operations"
    assert (guest.errors, intruder.errors, postgres.errors) == ([], [], [])
