"""The package hactl-clerk on a client that has nothing else of hactl."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator

import pytest

from hwlab.cluster.faults import inject
from hwlab.cluster.setup import serve, status, wait_until, wait_until_serving
from hwlab.image.package import ensure_package
from hwlab.machines.protocols import Lab
from hwlab.machines.topology import HostRole
from tests.lab.labs import fail_over, locks, server, shared_lab

pytestmark = pytest.mark.lab

LOCK = "hactl-clerk lock /mnt/v1/job"
TOKEN = f"{LOCK} --timeout 0 -- printenv HACTL_LOCK_TOKEN"


@pytest.fixture(scope="module")
def lab(request: pytest.FixtureRequest) -> Iterator[Lab]:
    with shared_lab(request, "clerk", "onemac", hand_on=False) as made:
        client = made.hosts["c1"]
        [package] = ensure_package(print).file.parent.glob("hactl-clerk_*.deb")
        hook = b'#!/bin/sh\necho "$@" >>/run/phases\n'
        client.command.put({"/run/clerk.deb": package, "/etc/hactl-clerk/hooks/note": hook}, mode=0o755)
        client.sh("touch /run/phases; dpkg --install /run/clerk.deb", timeout_s=120)
        await_hook(made, "serving")
        yield made


def await_hook(lab: Lab, phase: str) -> None:
    wanted = f"{phase} /mnt/v1 10.77.1.50"
    wait_until(lambda: lab.hosts["c1"].sh("tail -n 1 /run/phases").strip() == wanted, f"the hook to get {wanted}")


def test_nobody_waits_for_an_idle_client_that_holds_a_lock(lab: Lab) -> None:
    """With this lease it would notice the takeover by itself after 80 s."""
    server(lab).sh("hactl volume set v1 --lease-s 120 --grace-s 120", timeout_s=120)
    holder = lab.hosts["c1"].command.start(["flock", "/mnt/v1/held", "sh", "-c", "echo; cat"], stdin=subprocess.PIPE)
    assert holder.stdout.readline()
    wait_until(lambda: json.loads(server(lab).sh("hactl client list --json"))[0]["state"] == "idle", "an idle client")
    reclaim = fail_over(lab).steps["reclaim"]
    print("grace took", took_ms := reclaim["end_unix_ms"] - reclaim["start_unix_ms"], "ms")
    assert took_ms < 10_000 and locks(server(lab)) == 1
    assert status(lab.with_role(HostRole.NODE))["volumes"][0]["nfs"]["delaying"] == []
    holder.communicate(timeout=60)
    server(lab).sh("hactl volume set v1 --lease-s 10", timeout_s=120)
    lab.hosts["c1"].sh("hactl-clerk wait /mnt/v1")


def test_a_lock_survives_a_takeover_and_its_command_ends_when_the_client_is_cut_off(lab: Lab) -> None:
    client = lab.hosts["c1"]
    assert int(client.sh(TOKEN)) == 1
    holder = client.command.start(["sh", "-c", f"{LOCK} -- sh -c 'echo $$; exec sleep 600'"])
    running = ["grep", "-q", "sleep", f"/proc/{int(holder.stdout.readline())}/cmdline"]
    fail_over(lab, wait_for_return=False)
    client.command.run(running)
    assert client.command.run(TOKEN.split(), check=False).status == 75
    inject("cut", client)
    wait_until(lambda: client.command.run(running, check=False).status != 0, "the command to be stopped")
    await_hook(lab, "down")
    inject("heal", client)
    assert holder.wait(60) == 76
    await_hook(lab, "serving")
    assert int(client.sh(TOKEN)) == 3
    wait_until_serving(lab.topology.volume, lab.with_role(HostRole.NODE))


def test_a_command_ends_when_its_client_is_evicted(lab: Lab) -> None:
    holder = lab.hosts["c1"].command.start(["sh", "-c", f"{LOCK} -- sh -c 'echo; exec sleep 600'"])
    holder.stdout.readline()
    server(lab).sh("for each in /run/hactl/nfs/v1/nfsd/clients/*; do echo expire >$each/ctl; done")
    assert holder.wait(60) == 76


def test_what_waits_for_a_dead_server_can_be_aborted(lab: Lab) -> None:
    client = lab.hosts["c1"]
    assert "nothing was aborted" in client.sh("! hactl-clerk abort --yes /mnt/v1 2>&1")
    server(lab).sh("hactl volume stop v1", timeout_s=120)
    writer = client.command.start(["touch", "/mnt/v1/never"])
    assert "still down" in client.sh("! hactl-clerk wait --timeout 2 /mnt/v1 2>&1")
    assert writer.poll() is None
    client.sh("hactl-clerk abort --yes /mnt/v1", timeout_s=60)
    assert writer.wait(30) == 1
    lab.hosts["n1"].sh("hactl volume start v1 --timeout 1", check=False)
    client.sh("mount -t nfs4 -o vers=4.2,hard 10.77.1.50:/ /mnt/v1 && hactl-clerk wait /mnt/v1", timeout_s=120)
    serve(lab, print)
