"""What the administrator gets without a monitoring stack: Debian's Postfix on the client receives hactl's own mail.

Each test causes one event, repairs it, and then compares all the mail that has arrived meanwhile."""

import json
import time
from email import message_from_string
from email.policy import default

import pytest

from hwlab.cluster.faults import inject
from hwlab.cluster.packages import install_packages
from hwlab.cluster.setup import CLUSTER, status, wait_until, wait_until_serving
from hwlab.machines.ssh import in_parallel
from hwlab.machines.topology import LAN, HostRole
from tests.lab.labs import history, served_lab, server

pytestmark = [pytest.mark.lab, pytest.mark.long]
FIRST_S = 60
RESOLVED_S = 240
SILENCE_S = 50
"""A problem that had begun would be reported within this time."""
FLAP_S, DOWN_S, UP_S = 300, 10, 10
POSTFIX = """
postconf myhostname=mail.example.org mydestination=example.org inet_interfaces=all inet_protocols=ipv4 \
    home_mailbox=Maildir/ smtpd_peername_lookup=no alias_maps= local_recipient_maps= biff=no \
    smtpd_helo_restrictions=reject_non_fqdn_helo_hostname smtpd_sender_restrictions=reject_non_fqdn_sender
postfix stop || true
postfix start
"""
READ = 'for file in $(ls -tr /root/Maildir/new); do cat "/root/Maildir/new/$file"; printf "\\0"; done'


class Inbox:
    def __init__(self, host):
        self.host, self.skipped, self.printed, self.began_s = host, 0, 0, time.monotonic()

    def mails(self):
        texts = self.host.sh(READ, check=False, timeout_s=60).split("\0")[:-1]
        mails = [message_from_string(text, policy=default) for text in texts]
        for mail in mails[self.printed :]:
            print(f"--- after {time.monotonic() - self.began_s:.0f} s: {mail['Subject']}\n{mail.get_content()}")
        self.printed = len(mails)
        return mails[self.skipped :]

    def skip(self):
        self.skipped += len(self.mails())

    def subjects(self):
        return [mail["Subject"].removeprefix(f"{CLUSTER}: ") for mail in self.mails()]

    def first(self):
        """Returns the subject and the text of the event's first mail, which must arrive within a minute."""
        wait_until(self.mails, "the first mail", self.began_s + FIRST_S - time.monotonic(), every_s=1)
        return self.subjects()[0], self.mails()[0].get_content()

    def resolved(self, before=1):
        """Returns the text of the last mail, which must follow this number of others."""

        def has_arrived():
            return any(subject.startswith("resolved: ") for subject in self.subjects())

        wait_until(has_arrived, "the mail that resolves the event", RESOLVED_S, every_s=3)
        assert [subject.startswith("resolved: ") for subject in self.subjects()] == [False] * before + [True]
        text = self.mails()[-1].get_content()
        assert "Still wrong" not in text
        self.skipped += before + 1
        return text


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    with served_lab("notify", "localbus") as made:
        install_packages([made.hosts["c1"]], ["postfix"], tmp_path_factory.mktemp("debs"))
        made.hosts["c1"].sh(POSTFIX, timeout_s=120)
        yield made


@pytest.fixture(scope="module")
def mailbox(lab):
    node = lab.hosts["n3"]
    print(node.sh(set_command(lab), timeout_s=60))
    inbox = Inbox(lab.hosts["c1"])
    print(node.sh("hactl notify test", timeout_s=90))
    wait_until(lambda: len(inbox.mails()) >= 3, "the test messages", every_s=1)
    assert sorted(inbox.subjects()) == [f"test from {name}" for name in ("n1", "n2", "n3")]
    inbox.skipped = 3
    return inbox


@pytest.fixture
def inbox(lab, mailbox, request):
    """A late mail fails the next test. After a failed test, its faults are repaired and its mail is skipped."""
    failed_before, mailbox.began_s = request.session.testsfailed, time.monotonic()
    yield mailbox
    if request.session.testsfailed > failed_before:
        for node in nodes(lab):
            inject("power-on", node)
            inject("heal", node)
        for name in ("n1", "n2"):
            inject("mend-disk", lab.hosts[name])
        print(lab.hosts["n3"].sh("hactl status; hactl history; hactl volume backup remove v1 restic", check=False))
        await_health(lab)
        lab.hosts["c1"].sh("rm -f /mnt/v1/filler", timeout_s=120)
        time.sleep(SILENCE_S)
        mailbox.skip()


def set_command(lab):
    return f"hactl notify set --mail root@example.org --smtp {lab.hosts['c1'].addresses[LAN]} --tls none"


def nodes(lab):
    return lab.with_role(HostRole.NODE)


def await_health(lab):
    wait_until_serving(lab.topology.volume, nodes(lab))


def test_the_primary_is_killed(lab, inbox):
    old = server(lab)
    inject("kill", old)
    lab.hosts["c1"].sh("echo after >/mnt/v1/note && sync", timeout_s=FIRST_S)
    subject, text = inbox.first()
    new = server(lab)
    worst, _, moved = subject.partition("; ")
    assert f"its data is only on {new.name}" in worst and f"node {old.name}: unreachable" in worst
    assert moved == f"volume v1 failed over from {old.name} to {new.name}"
    pause_ms = [entry["stall_ms"] for entry in history(new) if entry["kind"] == "takeover"][-1]
    assert f"Clients of v1 paused for {pause_ms / 1000:.1f} s." in text and "Next: switch it on" in text
    inject("power-on", old)
    assert f"node {old.name}: unreachable (lasted" in inbox.resolved()


def test_the_leader_is_killed(lab, inbox):
    """The leader is not the primary, if necessary after a planned move, which sends nothing."""
    leader = lab.hosts[status(nodes(lab))["leader"]]
    if leader is server(lab):
        leader.sh("hactl volume move v1", timeout_s=120)
    inbox.began_s = time.monotonic()
    inject("kill", leader)
    subject, text = inbox.first()
    assert f"node {leader.name}: unreachable" in subject and "Clients are served normally." in text
    inject("power-on", leader)
    inbox.resolved()


def test_two_hosts_are_killed(lab, inbox):
    killed = [lab.hosts["n1"], lab.hosts["n2"]]
    in_parallel(lambda host: inject("kill", host), killed)
    subject, text = inbox.first()
    assert "no quorum" in subject and "all clients are waiting" in text and "Seen from n3" in text
    assert "Next: bring n1 and n2 back" in text
    in_parallel(lambda host: inject("power-on", host), killed)
    assert "Clients or their data were affected for up to" in inbox.resolved()


def test_a_disk_fails(lab, inbox):
    primary = server(lab)
    inject("fail-disk", primary)
    lab.hosts["c1"].sh("echo disk >/mnt/v1/note && sync", timeout_s=FIRST_S)
    subject, text = inbox.first()
    assert f"leg {primary.name}:/dev/" in subject and "its data is only on" in text
    for node in nodes(lab):
        found = json.loads(node.sh("hactl status --json"))["problem_details"]
        assert [each["code"] for each in found if not each["cause"]] == ["leg-sick"], found
    inject("mend-disk", primary)
    inbox.resolved()


def test_a_volume_fills_up(lab, inbox):
    client = lab.hosts["c1"]
    client.sh("dd if=/dev/zero of=/mnt/v1/filler bs=1M oflag=direct 2>&1 | grep 'No space'", timeout_s=300)
    inbox.began_s = time.monotonic()
    subject, text = inbox.first()
    assert subject == "volume v1: it is full, so writes fail" and "hactl volume grow v1" in text
    assert "Clients or their data have been affected for" in text
    client.sh("rm /mnt/v1/filler", timeout_s=120)
    inbox.resolved()


def test_a_backup_fails_and_a_move_does_not_resolve_that(lab, inbox):
    node, setting = lab.hosts["n3"], "hactl volume backup set-restic v1 /absent --password-file password --no-probe"
    node.sh(f"echo s3cret >password; {setting}", timeout_s=60)
    inbox.began_s = time.monotonic()
    subject, text = inbox.first()
    assert subject.startswith("volume v1: its restic backup has failed") and "`hactl volume backup " in text
    node.sh("hactl volume move v1", timeout_s=120)
    time.sleep(SILENCE_S)
    assert inbox.subjects() == [subject]
    node.sh("hactl volume backup remove v1 restic", timeout_s=60)
    inbox.resolved()


def test_a_link_flaps_for_five_minutes(lab, inbox):
    """Sooner or later hactl gives up on the leg behind that link. That is a new, lasting problem with its own mail."""
    flapping = server(lab)
    inbox.began_s = time.monotonic()
    while time.monotonic() < inbox.began_s + FLAP_S:
        for fault, seconds in (("cut", DOWN_S), ("heal", UP_S)):
            inject(fault, flapping)
            until_s = time.monotonic() + seconds
            while (now_s := time.monotonic()) < until_s:
                assert inbox.mails() or now_s - inbox.began_s < FIRST_S
                time.sleep(1)
    first, *later = (mail.get_content() for mail in inbox.mails())
    assert f"failed over from {flapping.name}" in first and f"node {flapping.name}: unreachable" in first
    assert len(later) <= 1 and all("its connection keeps failing" in text for text in later)
    inbox.resolved(before=1 + len(later))


def test_all_hosts_are_rebooted_in_turn(lab, inbox):
    await_health(lab)
    for node in nodes(lab):
        inject("reboot-and-wait", node)
        await_health(lab)
    time.sleep(SILENCE_S)
    assert inbox.subjects() == []
