"""Runs the commands of docs/manual/first-day.md on fresh Debian hosts, and compares their output with the page."""

import re
from contextlib import suppress

import pytest

from hwlab.cluster.faults import BOOT_S
from hwlab.cluster.monitoring import mail_server
from hwlab.cluster.setup import wait_until
from hwlab.errors import LabError
from tests.lab.labs import HERE
from tests.lab.test_bare_hosts import bare_lab, readme_commands

pytestmark = [pytest.mark.lab, pytest.mark.long, pytest.mark.independent, pytest.mark.separate]
PAGE = HERE.parents[1] / "docs/manual/first-day.md"
STEP = re.compile(r"^## \d\. Switch (\w+) (on|off)$|^(\w+)# (.*?)\n(.*?)(?=^\w+# |^```)", re.MULTILINE | re.DOTALL)
VARYING = re.compile(r"leader n\d|(after|paused for) [\d.]+ s|[\d-]+ [\d:]+ UTC")
LEFT = "wipefs /dev/ubdb; ls -d /etc/hactl /var/lib/hactl /sys/kernel/config/target/*/iqn* /sys/class/iscsi_session/*"
MAIL = re.compile(r"^```text\n(Subject: .*?)^```", re.MULTILINE | re.DOTALL)


def matches(shown, output):
    pieces = VARYING.sub("", shown).replace("/dev/sdb", "/dev/ubdb").split("...\n")
    return re.fullmatch(".*".join(map(re.escape, pieces)), VARYING.sub("", output), re.DOTALL)


def run(host, command, shown):
    """Only the status may be repeated, as a reader would do."""
    results = []

    def is_as_shown():
        script = f"cd /root; exec 2>&1; {command}".replace("/dev/sdb", "/dev/ubdb")
        results.append(host.command.run(["sh", "-c", script], timeout_s=900, check=False))
        return results[-1].status == 0 and matches(shown, results[-1].stdout.decode())

    if not is_as_shown() and command == "hactl status":
        with suppress(LabError):
            wait_until(is_as_shown, "the status of the page", BOOT_S, every_s=3)
    print(f"{host.name}# {command}\n{results[-1].text[-1500:]}")
    assert results[-1].status == 0 and matches(shown, results[-1].stdout.decode()), shown


def await_mail(mails, count):
    """Returns the messages that are not tests."""

    def texts():
        found = (mail for mail in mails() if "test from" not in mail["Subject"])
        return [f"Subject: {mail['Subject']}\n\n{mail.get_content()}".replace("\r\n", "\n") for mail in found]

    wait_until(lambda: len(texts()) >= count, f"mail number {count}", BOOT_S, every_s=1)
    print(*texts(), sep="\n")
    return texts()


@pytest.mark.parametrize(("system", "base"), [("bookworm", "debian12"), ("trixie", "debian13")])
def test_the_tutorial_works_as_it_is_written(system, base, tmp_path):
    steps = STEP.findall(PAGE.read_text().replace("\\\n", ""))
    assert [power for _, power, *_ in steps if power] == ["off", "on"]
    commands = [" ".join(command.split()) for *_, command, _ in steps]
    assert [command for command in commands[:4] if command != "hactl doctor"] == readme_commands()
    with bare_lab(system, base, tmp_path) as lab, mail_server(lab.name, lab.topology, tmp_path) as mails:
        for switched, power, name, command, shown in steps:
            if power == "on":
                [mail] = await_mail(mails, 1)
                assert matches(MAIL.search(PAGE.read_text())[1], mail)
            elif command.startswith("mount"):  # A reader may begin the tutorial after the README's commands.
                for repeated in readme_commands():
                    run(lab.hosts["n1"], repeated, "...\n")
            elif command.startswith("umount"):
                assert any(mail.startswith("Subject: demo: resolved: node n1") for mail in await_mail(mails, 2))
            if switched:
                getattr(lab.hosts[switched].power, power)()
            else:
                run(lab.hosts[name], command, shown)
        assert [lab.hosts[name].sh(LEFT, check=False) for name in ("n1", "n2", "n3")] == ["", "", ""]
