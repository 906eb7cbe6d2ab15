"""A lock keeps its owner when a host setting is changed, and when nfsd expires the owner during an outage."""

from __future__ import annotations

import json
import subprocess
from contextlib import contextmanager

import pytest

from hwlab.cluster.setup import status, wait_until, wait_until_serving
from hwlab.machines.topology import HostRole
from hwlab.runner.feed import program
from tests.lab.labs import HERE, locks, served_lab, server

pytestmark = [pytest.mark.lab, pytest.mark.long]

LEASES = "/proc/sys/fs/leases-enable"
TIME_RESTORATION = """import sys, time, pathlib
setting = pathlib.Path(sys.argv[1])
before, start = setting.read_text(), time.monotonic()
setting.write_text(sys.argv[2])
while setting.read_text() != before and time.monotonic() - start < 5:
    time.sleep(0.02)
print(time.monotonic() - start)
"""
SLOW_STOP = b"""[Service]
RemainAfterExit=yes
ExecStart=/bin/rm -f /run/stopping
ExecStop=/bin/sh -c 'touch /run/stopping; while test -e /run/stopping; do sleep 0.1; done'
"""


@pytest.fixture(scope="module", params=["default", "xfs"])
def lab(request):
    with served_lab("lock-owner", request.param) as made:
        made.hosts["c1"].command.put({"/run/locking_client.py": program(HERE / "locking_client.py").encode()})
        yield made


@contextmanager
def client(lab, number):
    """Yields a function that runs a command of locking_client.py."""
    host, address = lab.hosts["c1"], lab.topology.volume.address.partition("/")[0]
    link = host.sh(f"ip -o route get {address}").partition(" dev ")[2].split()[0]
    argv = ["python3", "/run/locking_client.py", link, address, str(number)]
    with host.command.start(argv, stdin=subprocess.PIPE) as process:

        def ask(command):
            process.stdin.write(f"{command}\n".encode())
            process.stdin.flush()
            return process.stdout.readline().decode().strip()

        assert ask("connect") == "done"
        try:
            yield ask
        finally:
            process.communicate(b"connect\n", timeout=60)


@contextmanager
def delegations_allowed(node):
    """hactld cannot restore the setting meanwhile, so the test does not race with its check."""
    node.sh(f"touch /run/leases && mount --bind {LEASES} /run/leases && mount --bind -o ro {LEASES} {LEASES}")
    try:
        node.sh("echo 1 > /run/leases")
        yield
    finally:
        node.sh(f"umount {LEASES} /run/leases")


def volume(lab):
    return status(lab.with_role(HostRole.NODE))["volumes"][0]


def has_problem(lab, text):
    return any(text in problem for problem in volume(lab)["problems"])


def settle(lab):
    wait_until_serving(lab.topology.volume, lab.with_role(HostRole.NODE))


def make_files(node, *names):
    node.sh('cd /srv/v1/export && for name; do echo data > "$name"; done', *names)


def describe_files(node, *names):
    return node.sh('cd /srv/v1/export && stat -c "%s %y %z" "$@"', *names)


def test_a_changed_setting_is_restored_without_disturbing_the_volume(lab):
    primary = server(lab)
    changes = {LEASES: "1"}
    if lab.topology.volume.fs == "xfs":
        changes["/proc/sys/fs/xfs/xfssyncd_centisecs"] = "3000"
    identity = "cat /run/hactl/nfs/v1/nfsd/clients/*/info | grep clientid"
    before = volume(lab)["epoch"], primary.sh(identity)
    for path, value in changes.items():
        took_s = float(primary.command.run(["python3", "-c", TIME_RESTORATION, path, value]).text)
        print(f"{path} was restored after {took_s:.2f} s")
        assert took_s < 1.5
    assert "fs.leases-enable was 1; set it back to 0" in primary.sh("journalctl --no-pager --unit hactld")
    with delegations_allowed(primary):
        wait_until(lambda: has_problem(lab, "fs.leases-enable cannot be set to 0"), "status to name the setting", 15)
    wait_until(lambda: not volume(lab)["problems"], "the problem to end", 15)
    assert (volume(lab)["epoch"], primary.sh(identity)) == before


def test_a_lock_under_a_delegation_is_reported_until_the_server_knows_it(lab):
    primary = server(lab)
    make_files(primary, "reported")
    before = describe_files(primary, "reported")
    with client(lab, 1) as owner:
        with delegations_allowed(primary):
            assert owner("cut reported") == "cached"
        wait_until(lambda: has_problem(lab, "1 file delegated to locking1"), "status to name the client", 8)
        owner("connect")
        wait_until(lambda: not volume(lab)["problems"], "the delegation to be returned", 30)
        assert locks(primary) == 1
        assert describe_files(primary, "reported") == before


def test_locks_under_delegations_keep_their_owner_in_a_planned_move(lab):
    """The locks are taken while the move waits for a service to stop, so only the move's own recall can save them."""
    primary, names = server(lab), ("read", "written")
    make_files(primary, *names)
    before = describe_files(primary, *names)
    primary.command.put({"/etc/systemd/system/slow-stop.service": SLOW_STOP})
    primary.sh("systemctl add-wants hactl-volume@v1.target slow-stop.service && systemctl start slow-stop.service")
    with client(lab, 2) as owner, client(lab, 3) as rival:
        with primary.command.start(["hactl", "volume", "move", "v1"]) as move:
            primary.sh("until test -e /run/stopping; do sleep 0.1; done", timeout_s=30)
            with delegations_allowed(primary):
                assert (owner("read read"), owner("write written")) == ("cached", "cached")
            primary.sh("rm /run/stopping")
            move.communicate(timeout=60)
        settle(lab)
        assert server(lab) is not primary
        assert (rival("write read"), rival("write written")) == ("refused", "refused")
    assert describe_files(server(lab), *names) == before
    last = [each for each in json.loads(primary.sh("hactl history --json")) if each["kind"] == "takeover"][-1]
    assert "(recalled for 2 files)" in json.dumps(last)


def test_an_owner_that_nfsd_expires_behind_the_blocked_floating_ip_reclaims_its_lock(lab):
    """The test orders the expiry. By itself, this kernel expires a lock holder only if another client waits for it."""
    primary, address = server(lab), lab.topology.volume.address.partition("/")[0]
    make_files(primary, "expired")
    with client(lab, 4) as owner, client(lab, 5) as rival:
        assert (owner("write expired"), rival("write expired")) == ("granted", "refused")
        primary.sh("hactl maintenance on && systemctl stop hactld && systemctl kill --signal=STOP hactl-nodewatch")
        try:
            lab.hosts["c1"].sh(f"while ping -c 3 -W 1 {address}; do :; done", timeout_s=60)
            primary.sh("echo expire > $(dirname $(grep -l locking4 /run/hactl/nfs/v1/nfsd/clients/*/info))/ctl")
            assert locks(primary) == 0
        finally:
            primary.sh("systemctl kill --signal=CONT hactl-nodewatch; systemctl start hactld")
        wait_until(lambda: locks(primary) == 1, "the owner to reclaim its lock", 60)
        assert rival("write expired") == "refused"
    primary.sh("hactl maintenance off")
    settle(lab)
