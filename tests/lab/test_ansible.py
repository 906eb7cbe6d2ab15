"""The Ansible role, with Debian's ansible-core and the latest one. The tests that use the lab build on each other."""

import base64
import json
import os
import re
import shutil
import subprocess
import sys
import time
from copy import deepcopy
from pathlib import Path

import pytest

from hwlab.cluster.setup import CONFIG, KEY, status
from hwlab.image.archive import Archive, host_suite, run
from hwlab.image.package import ensure_package
from hwlab.machines import netns
from hwlab.machines.guests import key_file
from hwlab.machines.ssh import in_parallel
from hwlab.machines.topology import LAN, MGMT, HostRole
from tests.lab.labs import fresh_lab, history
from tests.lab.test_bare_hosts import debian_mirror
from tests.lab.test_first_day import LUN

pytestmark = [pytest.mark.lab, pytest.mark.long]

ROLES = Path(__file__).parents[2] / "deploy/ansible/roles"
TOPOLOGY = """
base = "default"
name = "ansible"
without = ["volume"]
hosts.n1.disks_mb = [256]
hosts.n2.disks_mb = [256]
"""
VOLUMES = [
    {
        "name": "v1",
        "disks": [LUN],
        "address": "10.77.1.50/24",
        "settings": ["--threads=12"],
        "exports": ["/home 10.77.1.0/24(rw)", "/images 10.77.1.21(rw,no_root_squash)"],
    },
    {
        "name": "v2",
        "disks": ["n2:/dev/ubdb", "n1:/dev/ubdb"],
        "witness": "n3",
        "address": "10.77.1.51/24",
        "add_options": ["--storage-network=10.77.2.0/24"],
        "snapshots": "hourly=6",
        "protection": 3,
        "exports": ["/ -quota=64M 10.77.1.0/24(rw)"],
    },
]
PASSWORD, TOKEN = "it's a {long} $password", "token-of-the-webhook"
NOTIFICATIONS = {"mail": ["a@example.org", "b@example.org"], "smtp": "127.0.0.1", "webhook": f"http://127.0.0.1/{TOKEN}"}
HOST_STATE = """
find /etc/hactl /etc/systemd/system /var/lib/dpkg/status /var/lib/apt/lists ! -type d -printf '%p %m %T@\\n' | sort
systemctl show --property=MainPID,UnitFileState hactl-nodewatch hactld
"""
VOLUME_STATE = ("name", "uuid", "epoch", "server", "address", "threads", "clients", "exports", "snapshot_schedule")


@pytest.fixture(scope="module")
def debian_environment(tmp_path_factory):
    """Runs Debian's Ansible without installing it: the packages that this machine lacks are only unpacked."""
    work = tmp_path_factory.mktemp("ansible")
    installed = Path("/var/lib/dpkg/status").read_text()
    for deb in Archive(host_suite(), work).missing(["ansible-core", "ansible-lint"], installed):
        run(["dpkg-deb", "--extract", str(deb), str(work / "tree")])
    return {
        "PATH": f"{work}/tree/usr/bin:{os.defpath}",
        "PYTHONPATH": f"{work}/tree/usr/lib/python3/dist-packages",
        "HOME": str(work),
        "LC_ALL": "C.UTF-8",
        "ANSIBLE_ROLES_PATH": str(ROLES),
        "ANSIBLE_PIPELINING": "true",
        "ANSIBLE_SSH_TRANSFER_METHOD": "piped",
        "ANSIBLE_SSH_ARGS": "-F none -o ControlMaster=auto -o ControlPersist=60 -o UserKnownHostsFile=/dev/null",
        "ANSIBLE_HOST_KEY_CHECKING": "false",
        "ANSIBLE_TIMEOUT": "60",
    }


@pytest.fixture(scope="module", params=["debian", "latest"])
def environment(request, debian_environment, tmp_path_factory):
    if request.param == "debian":
        return debian_environment
    venv = tmp_path_factory.mktemp("latest")
    run([sys.executable, "-m", "venv", str(venv)])
    run([f"{venv}/bin/pip", "install", "--quiet", "ansible-core"])
    return debian_environment | {"PATH": f"{venv}/bin:{os.defpath}", "PYTHONPATH": ""}


class Site:
    """The second volume is backed up to n3, which is only its witness."""

    def __init__(self, lab, environment, work):
        self.lab, self.nodes = lab, lab.with_role(HostRole.NODE)
        self._environment, self._work = environment, work
        self.output = ""
        target = lab.hosts["n3"]
        target.sh("mkdir -p /var/backups/v2 && touch /var/backups/v2/.hactl-accepts-v2")
        host = target.addresses[LAN]
        login = {"ssh_key": self._key.read_text(), "known_hosts": target.sh('ssh-keyscan "$1"', host), "at": "12:30"}
        self.volumes = deepcopy(VOLUMES)
        self.volumes[1]["backups"] = {
            "restic": login | {"repository": f"sftp:root@{host}:/var/backups/restic", "password": PASSWORD},
            "offsite": login | {"hosts": [host], "directory": "/var/backups/v2", "keep": 3},
        }
        self.volumes[1]["backups"]["restic"] |= {"forget": "--keep-daily 7", "environment": {"AWS_SECRET": TOKEN}}

    def play(self, *options, volumes=None, notifications=NOTIFICATIONS, fails_on=("error",), **keywords):
        """Returns the names of the tasks that report a change."""
        login = {"ansible_python_interpreter": "/usr/bin/python3", "ansible_ssh_private_key_file": str(self._key)}
        hosts = {node.name: {"ansible_host": node.addresses[MGMT], **login} for node in self.nodes}
        variables = {
            "hactl_cluster": "demo",
            "hactl_package": str(ensure_package(print).file),
            "hactl_nodes": [
                {"name": node.name, "number": number, "addresses": [node.addresses[LAN]]}
                for number, node in enumerate(self.nodes, start=1)
            ],
            "hactl_init_options": ["--metrics-port=9747"],
            "hactl_doctor_fails_on": list(fails_on),
            "hactl_notifications": notifications,
            "hactl_volumes": volumes or self.volumes,
        }
        play = {"hosts": "all", "gather_facts": False, "roles": ["hactl"], "vars": variables, **keywords}
        (self._work / "hosts.json").write_text(json.dumps({"all": {"hosts": hosts}}))
        (self._work / "site.json").write_text(json.dumps([play]))
        argv = [*netns.entering(self.lab.name), "ansible-playbook", "-i", "hosts.json", "site.json", *options]
        began = time.monotonic()
        with open(self._work / "output", "w") as output:  # The kept ssh connections would hold a pipe open.
            streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
            code = subprocess.run(argv, cwd=self._work, env=self._environment, timeout=900, **streams).returncode
        self.output = (self._work / "output").read_text()
        print(options, f"{time.monotonic() - began:.0f} s", self.output.rpartition("PLAY RECAP")[2][-500:])
        assert code == 0, self.output[-6000:]
        assert not any(secret in self.output for secret in ("$password", TOKEN, self._key.read_text().split()[6]))
        tasks = re.findall(r"^TASK \[hactl : (.*?)\] \*(.*?)(?=^TASK|\Z)", self.output, re.MULTILINE | re.DOTALL)
        changed = {name for name, text in tasks if "\nchanged: [" in text}
        assert bool(changed) == bool(re.search(r" changed=[1-9]", self.output))
        return changed

    @property
    def _key(self):
        return key_file(self.lab.name)

    def state(self):
        hosts = in_parallel(lambda node: node.sh(HOST_STATE, check=False), self.nodes)
        if self.nodes[0].command.run(["test", "-e", CONFIG], check=False).status:
            return hosts
        return hosts, [{name: volume[name] for name in VOLUME_STATE} for volume in status(self.nodes)["volumes"]]

    def commands(self):
        return [entry["command"] for entry in history(self.nodes[0]) if entry.get("command")]

    def shown(self, command):
        return json.loads(self.nodes[0].sh(f"hactl {command} --json", timeout_s=90))

    def exported(self, volume):
        return [row["path"] for row in self.shown(f"export list {volume}")]


@pytest.fixture(scope="module")
def site(environment, tmp_path_factory):
    """The nodes lack hactl, one of its dependencies, and the library for local disks."""
    work = tmp_path_factory.mktemp("site")
    (work / "ansible.toml").write_text(TOPOLOGY)
    with fresh_lab("tansible", str(work / "ansible.toml")) as lab:
        lab.up(print)
        made = Site(lab, environment, work)
        purge = "dpkg --purge hactl python3-tomlkit targetcli-fb python3-rtslib-fb"
        in_parallel(lambda node: node.sh(purge, timeout_s=120), made.nodes)
        with debian_mirror(lab, host_suite(), work, ["python3-apt", "python3-rtslib-fb", "restic", "rsync"]) as source:
            use_mirror = f"echo '{source}' >/etc/apt/sources.list; rm -f /etc/apt/apt.conf.d/99mmdebstrap"
            in_parallel(lambda node: node.sh(use_mirror), made.nodes)
            yield made


def test_the_role_passes_ansible_lint(debian_environment, tmp_path):
    environment = debian_environment
    shutil.copytree(ROLES, tmp_path / "roles")
    argv = ["ansible-lint", "--offline", "--nocolor", "--strict", "--profile=production", "roles/hactl"]
    done = subprocess.run(argv, cwd=tmp_path, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize(
    ("others", "volume", "message"),
    [
        (["absent"], {}, "must run on exactly the hosts"),
        ([], {"settings": ["--force"]}, "must not have --force"),
        ([], {"add_options": ["--clients=0.0.0.0/0"]}, "must not have --force or --clients"),
        ([], {"export": ["/ *(rw)"]}, "Supported parameters include"),
    ],
)
def test_a_wrong_declaration_is_refused(environment, tmp_path, others, volume, message):
    """The play runs on this machine, in check mode."""
    names = [os.uname().nodename.partition(".")[0], *others]
    variables = {
        "hactl_cluster": "demo",
        "hactl_package": "hactl.deb",
        "hactl_nodes": [{"name": name, "number": 1, "addresses": ["127.0.0.1"]} for name in names],
        "hactl_volumes": [VOLUMES[0] | volume],
    }
    play = {"hosts": "localhost", "gather_facts": False, "roles": ["hactl"], "vars": variables}
    (tmp_path / "site.json").write_text(json.dumps([play]))
    argv = ["ansible-playbook", "--check", "site.json"]
    done = subprocess.run(argv, cwd=tmp_path, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    assert done.returncode == 2 and message in done.stdout, done.stdout + done.stderr


@pytest.mark.parametrize(("leader", "is_ready"), [(None, False), ("n1", True)])
def test_the_role_waits_for_a_leader(environment, tmp_path, leader, is_ready):
    """Since ansible-core 2.19, a condition that is not a boolean is an error."""
    condition = re.search(r"(?s)until: >-(.*?)retries", (ROLES / "hactl/tasks/cluster.yml").read_text())[1].strip()
    answer = {"rc": 0, "stdout": json.dumps({"leader": leader, "nodes": [{"state": "alive"}]})}
    task = {"ansible.builtin.debug": {"msg": "ready"}, "when": condition, "vars": {"hactl_status": answer}}
    (tmp_path / "site.json").write_text(json.dumps([{"hosts": "localhost", "gather_facts": False, "tasks": [task]}]))
    argv = ["ansible-playbook", "site.json"]
    done = subprocess.run(argv, cwd=tmp_path, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    assert (done.returncode, '"ready"' in done.stdout) == (0, is_ready), done.stdout + done.stderr


def test_check_mode_works_on_hosts_without_hactl(site):
    before = site.state()
    assert site.play("--check") == {
        "Report the missing packages",
        "Report a missing configuration",
        "Report the creation of volume v1",
        "Report the creation of volume v2",
    }
    assert site.state() == before


def test_the_first_run_serves_the_exports_and_prints_no_key(site):
    assert site.play("-vvv", "--diff")
    [key] = {node.command.run(["cat", KEY]).stdout for node in site.nodes}
    assert key.decode().strip() not in site.output and base64.b64encode(key).decode() not in site.output
    assert {node.sh(f"stat --format=%a {KEY} {CONFIG}") for node in site.nodes} == {"600\n644"}
    assert [volume["snapshot_schedule"] for volume in status(site.nodes)["volumes"]] == [None, "hourly=6"]
    assert (site.exported("v1"), site.exported("v2")) == (["/home", "/images"], ["/"])
    write = 'mount -t nfs4 -o vers=4.2,hard "$1" /mnt && echo data >/mnt/file && cat /mnt/file && umount /mnt'
    for source in ("10.77.1.50:/home", "10.77.1.50:/images", "10.77.1.51:/"):
        assert site.lab.hosts["c1"].sh(write, source) == "data"
    site.nodes[0].sh("until hactl status --check; do sleep 1; done; systemctl is-active hactl-metrics", timeout_s=180)


def test_the_declared_backups_work_and_leave_no_secret_behind(site):
    node = site.nodes[0]
    for kind in ("restic", "offsite"):
        node.sh('hactl volume backup run v2 "$1"', kind, timeout_s=300)
    site.nodes[2].sh('RESTIC_PASSWORD=$1 restic -r /var/backups/restic ls latest', PASSWORD, timeout_s=90)
    assert site.nodes[2].sh("cat /var/backups/v2/latest/export/file") == "data"
    assert {row["channel"] for row in site.shown("notify show")} == {"mail", "webhook"}
    assert site.shown("volume show v2")["protect_days"] == 3
    assert [row["quota_bytes"] for row in site.shown("export list v2")] == [64 << 20]
    assert {each.sh("find /run -maxdepth 1 -name 'hactl-ansible*'") for each in site.nodes} == {""}


def test_the_second_run_changes_nothing(site):
    before, commands = site.state(), site.commands()
    assert site.play() == set()
    assert site.state() == before
    # `export import` always reaches the primary, which completes an interrupted change and records the request.
    assert [command for command in site.commands()[len(commands) :] if " replaces=" not in command] == []
    with pytest.raises(AssertionError, match=r"NOTE n\d: a storage pause"):  # The lab's iSCSI timeouts are short.
        site.play("--check", fails_on=["note"])
    assert not re.search(r" changed=[1-9]", site.output)


def test_check_mode_reports_a_new_declaration_and_a_run_applies_it(site):
    volumes = deepcopy(site.volumes)
    volumes[0] |= {"settings": ["--threads=16"], "exports": ["/home 10.77.1.0/24(ro)"]}
    volumes[1] |= {"snapshots": "daily=3", "protection": "adaptive", "exports": ["/ 10.77.1.0/24(rw)"]}
    del volumes[1]["backups"]["offsite"]
    volumes[1]["backups"]["restic"]["environment"] = {"AWS_SECRET": f"{TOKEN}-2"}
    expected = {"Apply the settings of volume v1", "Apply the exports of volume v1"}
    parts = ("snapshot schedule", "protection", "exports", "restic backup", "offsite backup")
    expected |= {"Apply the notifications", *(f"Apply the {part} of volume v2" for part in parts)}
    before, commands = site.state(), site.commands()
    assert site.play(volumes=volumes, notifications={}, check_mode=True) == expected
    assert (site.state(), site.commands()) == (before, commands)
    assert site.play(volumes=volumes, notifications={}) == expected
    assert site.shown("notify show") == []
    assert [row["kind"] for row in site.shown("volume backup show v2")] == ["restic"]
    assert [row["quota_bytes"] for row in site.shown("export list v2")] == [None]
