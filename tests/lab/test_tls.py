"""NFS over TLS, with certificates of the test's own authority. Debian 13's tlshd runs on the hosts' Debian 12, too."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from hwlab.cluster.packages import install_packages
from hwlab.cluster.setup import status, wait_until, wait_until_serving
from hwlab.image.archive import Archive
from hwlab.machines.protocols import Host, Lab
from hwlab.machines.ssh import in_parallel
from hwlab.machines.topology import HostRole
from tests.lab.labs import WritingClient, power_cycle, served_lab, wait_until_dormant

pytestmark = [pytest.mark.lab, pytest.mark.long]

LIBRARIES = ["libgnutls30", "libglib2.0-0", "libkeyutils1", "libnl-genl-3-200"]
CONFIG = "/etc/tlshd.conf"
FILES = "/etc/ssl/lab"
NAMED = f"""
x509.truststore={FILES}/ca.pem
x509.certificate={FILES}/files.pem
x509.private_key={FILES}/files.key
"""
NEW_KEY = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 999"
CERTIFICATES = f"""
{NEW_KEY} -keyout ca.key -out ca.pem -subj /CN=authority
{NEW_KEY} -keyout files.key -out files.pem -subj /CN=files.lab -addext subjectAltName=DNS:files.lab \
    -CA ca.pem -CAkey ca.key
"""
MOUNT = "timeout 20 mount -t nfs4 -o vers=4.2,hard,xprtsec={} files.lab:/ /mnt/v1"


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    """All hosts have tlshd and the certificate, but only the client has been told of it."""
    made = tmp_path_factory.mktemp("certificates")
    subprocess.run(["sh", "-ec", CERTIFICATES], cwd=made, check=True, stderr=subprocess.DEVNULL)
    program = Archive("trixie", tmp_path_factory.mktemp("trixie")).unpacked(["ktls-utils"]) / "usr/sbin/tlshd"
    with served_lab("tls") as served:
        [client], nodes = served.with_role(HostRole.CLIENT), served.with_role(HostRole.NODE)
        install_packages([client, *nodes], LIBRARIES, tmp_path_factory.mktemp("debs"))

        def give(host: Host) -> None:
            host.command.put(
                {f"{FILES}/{name}": made / name for name in ("ca.pem", "files.pem", "files.key")}, mode=0o600
            )
            host.command.put({"/usr/sbin/tlshd": program}, mode=0o755)
            host.sh("sync")  # it loses its power soon

        in_parallel(give, [client, *nodes])
        client.command.put({CONFIG: f"[authenticate.client]{NAMED}".encode()})
        client.sh("echo 10.77.1.50 files.lab >>/etc/hosts; systemd-run --unit=tlshd /usr/sbin/tlshd")
        yield served


def test_only_nodes_with_a_certificate_are_ready_for_clients_with_tls(lab: Lab) -> None:
    nodes = lab.with_role(HostRole.NODE)
    [volume] = status(nodes)["volumes"]
    able = [lab.hosts[volume["server"]], lab.hosts[volume["next"]]]
    [lacking] = [node for node in nodes if node not in able]
    change = "hactl volume set v1 --clients 10.77.1.0/24,xprtsec=tls,no_root_squash"
    refused = able[0].command.run(change.split(), check=False, timeout_s=60)
    assert refused.status == 1 and CONFIG.encode() in refused.stderr, refused
    assert status(nodes)["volumes"][0]["clients"] == volume["clients"]

    def certify(node: Host) -> None:
        node.command.put({CONFIG: f"[authenticate.server]{NAMED}".encode()})
        node.sh("sync")

    in_parallel(certify, able)
    able[0].sh(change, timeout_s=60)

    def reasons() -> str:
        return str([node["reasons"] for node in status(nodes)["nodes"] if node["name"] == lacking.name])

    wait_until(lambda: CONFIG in reasons(), f"{lacking.name} to miss the certificate")
    mounted_without = lab.hosts["c1"].sh("touch /mnt/v1/unencrypted 2>&1; umount /mnt/v1", check=False, timeout_s=60)
    assert "Operation not permitted" in mounted_without
    certify(lacking)
    assert lab.topology.volume is not None
    wait_until_serving(lab.topology.volume, nodes)


def test_a_client_with_tls_goes_on_when_the_primary_is_killed(lab: Lab) -> None:
    [client], nodes = lab.with_role(HostRole.CLIENT), lab.with_role(HostRole.NODE)
    refused = client.command.run(["sh", "-c", MOUNT.format("none")], check=False, timeout_s=60)
    assert refused.status != 0 and b"not permitted" in refused.stderr, refused
    client.sh(MOUNT.format("tls"), timeout_s=60)
    wait_until_dormant(lab)
    writer = WritingClient(client)
    assert lab.topology.volume is not None
    for _ in range(3):
        power_cycle(lab.hosts[status(nodes)["volumes"][0]["server"]])
        wait_until_serving(lab.topology.volume, nodes)
    assert max(writer.end()["stalls"]) < 5000


def upgrade_tlshd(nodes: list[Host], work: Path) -> None:
    """Installs the tlshd of Debian testing with its own libraries, and moves the configuration to the newer path.

    Debian 13's tlshd gives each client certificate to the kernel, and User-Mode Linux has no parser for them."""
    for deb in Archive("testing", work).missing(["ktls-utils"], status=""):
        subprocess.run(["dpkg-deb", "--extract", deb, work / "tree"], check=True)
    libraries = "usr/lib/x86_64-linux-gnu"
    packed = subprocess.check_output(["tar", "-c", "--exclude=gconv", "usr/sbin/tlshd", libraries], cwd=work / "tree")
    loader = f"/opt/{libraries}/ld-linux-x86-64.so.2 --library-path /opt/{libraries}"
    starter = f"#!/bin/sh\nexec {loader} /opt/usr/sbin/tlshd\n"

    def upgrade(node: Host) -> None:
        node.command.run(["tar", "-x", "-C", "/opt"], input=packed, timeout_s=120)
        node.command.put({"/opt/tlshd": starter.encode()}, mode=0o755)
        node.sh(f"mv /opt/tlshd /usr/sbin && mkdir /etc/tlshd && mv {CONFIG} /etc/tlshd/config && sync")
        node.sh("systemctl restart hactl-tlshd@v1")

    in_parallel(upgrade, nodes)


def test_mtls_admits_only_a_client_with_a_certificate_also_after_a_failover(lab: Lab, tmp_path: Path) -> None:
    [client], nodes = lab.with_role(HostRole.CLIENT), lab.with_role(HostRole.NODE)
    client.sh("umount /mnt/v1", timeout_s=60)
    upgrade_tlshd(nodes, tmp_path)
    nodes[0].sh("hactl volume set v1 --clients 10.77.1.0/24,xprtsec=mtls,no_root_squash", timeout_s=60)
    refused = client.command.run(["sh", "-c", MOUNT.format("tls")], check=False, timeout_s=60)
    assert refused.status != 0 and b"not permitted" in refused.stderr, refused
    client.sh(MOUNT.format("mtls"), timeout_s=60)
    writer = WritingClient(client)
    power_cycle(lab.hosts[status(nodes)["volumes"][0]["server"]])
    wait_until_serving(lab.topology.volume, nodes)
    assert max(writer.end()["stalls"]) < 5000
