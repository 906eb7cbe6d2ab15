"""`hactl upgrade` of release 0.5.0 names a nested export that the new release closes, before it installs that one."""

import pytest

from hwlab.cluster.setup import serve, wait_until
from hwlab.image.package import ensure_package, ensure_previous
from hwlab.machines.topology import HostRole
from tests.lab.labs import fresh_lab
from tests.lab.test_first_day import prepare
from tests.lab.test_import import hactl

pytestmark = [pytest.mark.lab, pytest.mark.long]
UPGRADE = "upgrade /root/hactl_VERSION_all.deb"


def test_no_node_is_upgraded_until_the_administrator_accepts_that_clients_lose_access():
    with fresh_lab("exports-upgrade", "programs") as lab:
        lab.up(print)
        serve(lab, print, ensure_previous)
        prepare(lab)
        first, client, nodes = lab.hosts["n1"], lab.hosts["c1"], lab.with_role(HostRole.NODE)

        def upgraded():
            return [ensure_package(print).version in node.sh("dpkg-query --show hactl") for node in nodes]

        hactl(first, "export add v1 /db '10.77.1.99(rw)'")
        client.sh("echo secret >/mnt/v1/db/file")
        said = hactl(first, UPGRADE, fails=True)
        assert "would lose access to v1:/db" in said and not any(upgraded())
        [named] = (node for node in nodes if f"accepted' on {node.name}" in said)
        named.sh("touch /run/hactl-nested-exports-accepted")
        hactl(first, UPGRADE)
        assert all(upgraded())
        read = "cat /mnt/v1/db/file 2>&1"
        wait_until(lambda: "not permitted" in client.sh(read, check=False), "the client to be refused", 120, 1)
