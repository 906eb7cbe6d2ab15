"""A cluster that the previous release created on local disks goes through a rolling upgrade."""

import json
import re

import pytest

from hwlab.cluster.faults import inject
from hwlab.cluster.packages import install_packages
from hwlab.cluster.setup import serve, status, wait_until
from hwlab.errors import LabError
from hwlab.image.package import PREVIOUS_VERSION, ensure_package, ensure_previous
from hwlab.machines.topology import LAN, SAN, HostRole
from tests.lab.labs import WritingClient, assert_all_there, assert_valid, fresh_lab, server
from tests.lab.test_first_day import prepare
from tests.lab.test_import import hactl, volumes
from tests.lab.test_local_disks import assert_legs_equal
from tests.lab.test_notifications import POSTFIX, Inbox, set_command
from tests.lab.test_snapshot_drills import Contents, names, snapshot

pytestmark = [pytest.mark.lab, pytest.mark.long, pytest.mark.independent]
NEW, OLD = "/root/hactl_VERSION_all.deb", "/root/previous.deb"
BACKUP_FILE = """set -e
mkdir -p --mode=700 /etc/hactl/backup; cd /etc/hactl/backup; echo s3cret >v1.password
printf '%s\n' RESTIC_REPOSITORY=sftp:root@$1:/root/backup RESTIC_PASSWORD_FILE=$PWD/v1.password >v1
systemctl enable --now hactl-backup@v1.timer
"""
CHECK = ["hactl", "upgrade", "--check"]
WAIT_S = 240


def test_the_upgrade_is_valid_and_leaves_equal_legs():
    with fresh_lab("localupgrade", "local") as lab:
        assert_valid(lab, "local-rolling-upgrade")
        assert_legs_equal(lab)


class Site:
    """n1 and n2 serve v1, which has snapshots and a backup. v2 is stopped, n3 is drained, and c1 gets the mail."""

    def __init__(self, lab, work):
        self.lab, self.nodes, self.client = lab, lab.with_role(HostRole.NODE), lab.hosts["c1"]
        self.n1, self.n2, self.n3 = self.nodes
        self.servers = self.nodes[:2]
        self._install(work)
        wait_until(lambda: names(lab), "the first scheduled snapshot", WAIT_S, 1)
        snapshot(lab, "schedule v1 none")
        self.contents, self.inbox = Contents(lab), Inbox(self.client)
        self.contents.add()
        snapshot(lab, f"hold v1 {names(lab)[-1]}")
        disks = f"n1:/dev/ubdc n2:/dev/ubdc --witness n3 --storage-network {lab.topology.networks[SAN]}"
        hactl(self.n1, f"volume add v2 {disks} --address 10.77.1.51/24 --clients 10.77.1.0/24 --format")
        hactl(self.n1, "volume stop v2")
        hactl(self.n1, "node drain n3")
        self.n1.sh(set_command(lab), timeout_s=WAIT_S)
        self.mail_settings = hactl(self.n1, "notify show --json")

    def _install(self, work):
        self.lab.up(print)
        serve(self.lab, print, ensure_previous)
        prepare(self.lab)
        install_packages(self.servers, ["restic"], work / "restic")
        install_packages([self.client], ["postfix"], work / "postfix")
        self.client.sh(POSTFIX, timeout_s=WAIT_S)
        # Release 0.5.0 has a short host name in its greeting and in its sender.
        self.client.sh("postconf smtpd_helo_restrictions= smtpd_sender_restrictions= && postfix reload")
        files = "/root/.ssh/id_ed25519", "/root/.ssh/config"
        access = {path: self.n1.command.run(["cat", path]).stdout for path in files}
        for node in self.servers:
            node.command.put(access, mode=0o600)
            node.command.put({NEW: ensure_package(print).file, OLD: ensure_previous(print).file})

    def move_backup_into_the_cluster(self):
        """The backup begins with a file on each server, so the package must refuse, and name the remedy."""
        for node in self.servers:
            node.sh(BACKUP_FILE, self.client.addresses[LAN], timeout_s=WAIT_S)
        server(self.lab).sh("set -a; . /etc/hactl/backup/v1; restic init", timeout_s=WAIT_S)
        server(self.lab).sh("systemctl start hactl-backup@v1", timeout_s=WAIT_S)
        remedy = "volume backup set-restic v1 --env-file /etc/hactl/backup/v1"
        assert f"'hactl {remedy}'" in hactl(self.n1, f"upgrade {NEW}", fails=True)
        assert self.upgraded() == []
        hactl(self.n1, remedy)
        for node in self.servers:
            node.sh("rm /etc/hactl/backup/v1.password")

    def upgraded(self):
        return [node for node in self.nodes if ensure_package(print).version in node.sh("dpkg-query --show hactl")]

    def settle(self):
        """Waits until every node is ready for the next installation, and reports only the drain."""

        def is_settled(node):
            codes = [each["code"] for each in status([node]).get("problem_details", ())]
            return codes == ["node-drained"] and not node.command.run(CHECK, timeout_s=WAIT_S, check=False).status

        try:
            wait_until(lambda: all(map(is_settled, self.nodes)), "the cluster to settle", WAIT_S, 2)
        except LabError:
            for node in self.nodes:
                print(node.sh("hactl upgrade --check 2>&1; hactl status 2>&1", timeout_s=WAIT_S, check=False))
            raise

    def lead(self, wanted):
        """The able node with the lowest number wins an election, so the other server is restarted if it leads."""
        for _ in self.nodes:
            self.settle()
            if (leader := self.lab.hosts[status(self.nodes)["leader"]]) is wanted:
                return
            leader.sh("systemctl restart hactl-nodewatch", timeout_s=WAIT_S)
        pytest.fail(f"{wanted.name} does not become the leader")

    def check_orders(self):
        """Every node answers for itself, with the commands of its own release."""
        self.settle()
        upgraded = [node.name for node in self.upgraded()]
        for node in self.nodes:
            shown = status([node])
            assert [row["name"] for row in shown["nodes"] if row["drained"]] == ["n3"]
            assert [row["name"] for row in shown["nodes"] if row["version"] != PREVIOUS_VERSION] == upgraded
            assert (volumes(node)["v2"]["wanted"], volumes(node)["v2"]["server"]) == ("stopped", None)
            assert hactl(node, "notify show --json") == self.mail_settings
            [backup] = json.loads(node.sh("hactl volume backup show v1 --json", timeout_s=WAIT_S))
            assert backup["destination"].endswith(":/root/backup")

    def check_data(self, primary):
        """The volume moves there, gets a snapshot, and is backed up by order of the other server."""
        self.settle()
        [other] = (node for node in self.servers if node is not primary)
        hactl(other, f"volume move v1 {primary.name}")
        self.settle()
        assert server(self.lab) is primary
        self.contents.add()
        hactl(other, "volume backup run v1 restic")
        dump = "hactl volume backup restic v1 dump latest /srv/v1.snapshot/export/state | md5sum"
        assert primary.sh(dump, timeout_s=WAIT_S).split()[0] == self.contents.state.split()[0]

    def check_mail(self):
        """The leader must report a failed backup, and its end. The loss of a drained node sends no mail."""

        def await_mail(pattern):
            def arrived():
                return any(re.match(pattern, subject) for subject in self.inbox.subjects())

            wait_until(arrived, f"a mail about {pattern!r}", WAIT_S, 3)

        def sees_the_loss(node):
            return "node-unreachable" in {each["code"] for each in status([node])["problem_details"]}

        self.inbox.skip()
        options = "--directory /copies" + " --no-probe" * (self.n2 in self.upgraded())
        hactl(self.n2, f"volume backup set-offsite v1 absent@{self.client.addresses[LAN]} {options}")
        await_mail("volume v1: .* has failed")
        hactl(self.n2, "volume backup remove v1 offsite")
        self.n3.power.off()
        wait_until(lambda: all(map(sees_the_loss, self.servers)), "both servers to miss n3", WAIT_S, 1)
        self.n3.power.on()
        await_mail("resolved: .* has failed")


@pytest.mark.parametrize("leader_is", ["first", "last"])
def test_orders_snapshots_backups_and_mail_outlast_the_upgrade(leader_is, tmp_path):
    with fresh_lab("upgrade", "localsnap") as lab:
        site = Site(lab, tmp_path)
        first, last = site.servers if leader_is == "first" else reversed(site.servers)
        writer = WritingClient(site.client)
        site.move_backup_into_the_cluster()
        site.lead(site.n1)

        inject("this-release", first)
        site.lead(site.n1)
        site.check_orders()
        site.check_data(first)
        site.check_mail()

        # The node goes back after this release has stored an order with a secret.
        first.sh("echo s3cret >password")
        repository = f"sftp:root@{site.client.addresses[LAN]}:/root/backup"
        hactl(first, f"volume backup set-restic v1 {repository} --password-file password --forget '--keep-last 9'")
        hactl(first, f"upgrade {OLD}")
        assert site.upgraded() == []
        site.check_orders()
        site.check_data(first)

        for node in (first, site.n3):
            inject("this-release", node)
            site.settle()
        site.lead(site.n1)
        site.check_orders()
        site.check_data(last)

        hactl(last, f"upgrade {NEW}")
        assert site.upgraded() == site.nodes
        site.check_orders()
        site.check_data(last)
        site.check_mail()

        assert_all_there(site.client, writer.end()["acknowledged"])
        for node in site.servers:
            assert node.sh("systemctl list-units --all --plain --no-legend 'hactl-backup@*.timer'") == ""
        for words in ("node resume n3", "volume start v2"):
            hactl(last, words)
        assert_legs_equal(lab)
