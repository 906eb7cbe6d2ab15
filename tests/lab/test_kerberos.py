"""Who a user is: Kerberos tickets (MIT's key distribution centre is on the lab's target), and groups of the nodes."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from hwlab.cluster.packages import install_packages
from hwlab.cluster.setup import status, wait_until, wait_until_serving
from hwlab.machines.protocols import Host, Lab
from hwlab.machines.ssh import in_parallel
from hwlab.machines.topology import HostRole
from tests.lab.labs import WritingClient, power_cycle, served_lab, wait_until_dormant

pytestmark = [pytest.mark.lab, pytest.mark.long]

KEYTAB = "/etc/krb5.keytab"
MOUNT = "mount -t nfs4 -o vers=4.2,hard,sec={} files.lab:/ /mnt/v1"
KRB5_CONF = b"""[libdefaults]
    default_realm = LAB
    dns_lookup_kdc = false
[realms]
    LAB = {
        kdc = 10.77.0.10
    }
"""
REALM = """
    kdb5_util create -s -P master
    kadmin.local addprinc -pw secret anna
    for service in nfs/files.lab host/c1.lab; do
        kadmin.local addprinc -randkey $service
        kadmin.local ktadd -k /root/${service%/*}.keytab $service
    done
    krb5kdc
    """
USER = "groupadd --gid 2002 authors; useradd --uid 2001 --create-home --groups authors anna"
DOMAIN = "sed --in-place 's/^# Domain.*/Domain = lab/' /etc/idmapd.conf"
IN_VOLUME = "nsenter --net=/run/netns/hactl-v1"
ALLOW_READING = """
import os, struct, sys
path, who = sys.argv[1], sys.argv[2].encode()
allow, read_data = 0, 1
entry = struct.pack("!4I", allow, 0, read_data, len(who)) + who + bytes(-len(who) % 4)
os.setxattr(path, "system.nfs4_acl", struct.pack("!I", 1) + entry)
"""
LOGIN = f"""
    {USER}
    printf '10.77.1.50 files.lab\n10.77.1.21 c1.lab c1\n' >>/etc/hosts
    echo secret | setpriv --reuid=anna --clear-groups kinit anna
    mkdir -p /run/rpc_pipefs && mount -t rpc_pipefs sunrpc /run/rpc_pipefs && rpc.gssd
    """


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    """Its user anna has a ticket on the client, and nodes know her. They have no keys yet."""
    with served_lab("kerberos") as made:
        [kdc], [client], nodes = (made.with_role(role) for role in (HostRole.TARGET, HostRole.CLIENT, HostRole.NODE))
        client.sh("umount /mnt/v1")
        install_packages([kdc, client], ["krb5-kdc", "krb5-admin-server", "krb5-user"], tmp_path_factory.mktemp("debs"))
        install_packages(nodes, ["gssproxy"], tmp_path_factory.mktemp("debs"))
        in_parallel(lambda host: host.command.put({"/etc/krb5.conf": KRB5_CONF}), [kdc, client, *nodes])
        kdc.sh(REALM)
        give_keys(kdc, "host", [client])
        client.sh(LOGIN)

        def know_users(node: Host) -> None:
            node.sh(f"{USER}; {DOMAIN}; sync")  # it loses its power soon

        in_parallel(know_users, nodes)
        yield made


def give_keys(kdc: Host, service: str, hosts: list[Host]) -> None:
    keys = kdc.command.run(["cat", f"/root/{service}.keytab"]).stdout
    for host in hosts:
        host.command.put({KEYTAB: keys}, mode=0o600)
        host.sh("sync")


def test_only_nodes_with_the_keys_are_ready_for_clients_with_kerberos(lab: Lab) -> None:
    [kdc], nodes = lab.with_role(HostRole.TARGET), lab.with_role(HostRole.NODE)
    [volume] = status(nodes)["volumes"]
    able = [lab.hosts[volume["server"]], lab.hosts[volume["next"]]]
    [lacking] = [node for node in nodes if node not in able]
    change = "hactl volume set v1 --clients 10.77.1.0/24,sec=krb5p"
    refused = able[0].command.run(change.split(), check=False, timeout_s=60)
    assert refused.status == 1 and KEYTAB.encode() in refused.stderr
    assert status(nodes)["volumes"][0]["clients"] == volume["clients"]

    give_keys(kdc, "nfs", able)
    able[0].sh(change, timeout_s=60)

    def reasons() -> str:
        return str([node["reasons"] for node in status(nodes)["nodes"] if node["name"] == lacking.name])

    wait_until(lambda: KEYTAB in reasons(), f"{lacking.name} to miss the keys")
    lacking.sh("systemctl stop gssproxy")
    give_keys(kdc, "nfs", [lacking])
    wait_until(lambda: "gssproxy does not answer" in reasons(), f"{lacking.name} to miss gssproxy")
    lacking.sh("systemctl start gssproxy")
    assert lab.topology.volume is not None
    wait_until_serving(lab.topology.volume, nodes)


def test_a_user_goes_on_with_the_same_ticket_when_the_primary_is_killed(lab: Lab) -> None:
    [kdc], [client], nodes = (lab.with_role(role) for role in (HostRole.TARGET, HostRole.CLIENT, HostRole.NODE))
    assert client.command.run(["sh", "-c", MOUNT.format("sys")], check=False).status != 0
    client.sh(MOUNT.format("krb5p"))
    serving(lab).sh("install --directory --owner=anna /srv/v1/export/anna")
    as_anna(client, "cd /mnt/v1/anna; touch book; chgrp authors book; test $(stat --format=%G book) = authors")
    wait_until_dormant(lab)
    writer = WritingClient(client, "/mnt/v1/anna/records", "anna")
    kdc.sh("pkill krb5kdc")  # a takeover must not need it
    power_cycle(serving(lab))
    assert lab.topology.volume is not None
    wait_until_serving(lab.topology.volume, nodes)
    assert max(writer.end()["stalls"]) < 5000


def test_tickets_are_accepted_again_after_gssproxy_was_killed(lab: Lab) -> None:
    [client], server = lab.with_role(HostRole.CLIENT), serving(lab)
    server.sh("systemctl stop gssproxy")
    wait_until(lambda: "gssproxy does not answer" in server.sh("hactl status"), "the report", 20)
    server.sh("systemctl start gssproxy")
    before = server.sh("systemctl show --property=MainPID gssproxy")
    server.sh("systemctl kill --signal=KILL gssproxy")
    contexts = "/proc/net/rpc/auth.rpcsec.context/flush"
    server.sh(f"{IN_VOLUME} sh -c 'echo 4000000000 >{contexts}'")
    as_anna(client, "echo more >/mnt/v1/anna/book")
    assert server.sh("systemctl show --property=MainPID gssproxy") != before


def test_the_nodes_know_the_groups_of_users_where_somebody_chose_that(lab: Lab) -> None:
    """The client sends none."""
    [client] = lab.with_role(HostRole.CLIENT)
    client.sh("umount /mnt/v1")
    read = ["setpriv", "--reuid=anna", "--regid=anna", "--clear-groups", "cat", "/mnt/v1/plan"]
    for options, expected in (("", 1), (",manage_gids", 0)):
        serving(lab).sh(f"hactl volume set v1 --clients 10.77.1.0/24{options}", timeout_s=60)
        serving(lab).sh("install --group=authors --mode=640 /dev/null /srv/v1/export/plan")
        client.sh(MOUNT.format("sys"))
        assert client.command.run(read, check=False).status == expected
        client.sh("umount /mnt/v1")


def test_a_client_without_kerberos_may_send_names(lab: Lab) -> None:
    [client] = lab.with_role(HostRole.CLIENT)
    serving(lab).sh("hactl volume set v1 --clients 10.77.1.0/24,no_root_squash,manage_gids", timeout_s=60)
    client.sh(f"echo N >/sys/module/nfs/parameters/nfs4_disable_idmapping; {MOUNT.format('sys')}")
    client.sh("cd /mnt/v1; touch named; chown anna:authors named; touch shared")
    assert serving(lab).sh("stat --format=%u:%g /srv/v1/export/named") == "2001:2002"
    assert "user anna@lab 2001" in serving(lab).sh(f"{IN_VOLUME} cat /proc/net/rpc/nfs4.nametoid/content")
    client.command.run(["python3", "-c", ALLOW_READING, "/mnt/v1/shared", "anna@lab"])
    assert client.command.run(["python3", "-c", ALLOW_READING, "/mnt/v1/named", "eve@lab"], check=False).status == 1
    as_anna(client, "cat /mnt/v1/shared")


def test_groups_and_names_survive_a_move_while_their_database_is_down(lab: Lab) -> None:
    """Hesiod is a database in DNS, and the lab has no name server."""
    [client], nodes = lab.with_role(HostRole.CLIENT), lab.with_role(HostRole.NODE)
    read = ["setpriv", "--reuid=anna", "--regid=anna", "--clear-groups", "cat", "/mnt/v1/plan"]
    client.command.run(read)
    outage = """
        echo rhs=.lab >/etc/hesiod.conf
        sed --in-place=.good -E 's/^(passwd|group):.*/\\1: hesiod files/' /etc/nsswitch.conf
        sed --in-place /^anna:/d /etc/passwd
        """
    in_parallel(lambda node: node.sh(outage), nodes)
    serving(lab).sh("hactl volume move v1", timeout_s=60)
    client.command.run(read)
    client.sh("chown anna /mnt/v1/shared")
    wait_until(lambda: "the source 'hesiod'" in nodes[0].sh("hactl status"), "the report", 20)
    in_parallel(lambda node: node.sh("mv /etc/nsswitch.conf.good /etc/nsswitch.conf"), nodes)
    wait_until(lambda: "cannot look up" not in nodes[0].sh("hactl status"), "the end of the report", 90)
    wait_until(lambda: client.command.run(read, check=False).status == 1, "the deleted user to lose her groups", 90)


def serving(lab: Lab) -> Host:
    return lab.hosts[status(lab.with_role(HostRole.NODE))["volumes"][0]["server"]]


def as_anna(client: Host, script: str) -> None:
    client.command.run(["setpriv", "--reuid=anna", "--regid=anna", "--init-groups", "sh", "-ec", script])
