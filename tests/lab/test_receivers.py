"""A simulated cluster with 16 volumes reports to Debian's own servers. The sending process and the command `hactl` are
the shipped ones, on Debian's Python. The cluster's time stands still while they run."""

import asyncio
import re
import threading
import time
from contextlib import contextmanager

import pytest

from hactl.api.server import Api
from hactl.notify import courier
from hactl.notify.requests import SendTestMessages, SetNotifications
from hactl.notify.settings import NotifySettings
from hactl.protocol.status import GetStatus
from hactl.usage.problems import VOLUME_FULL
from hwlab.cluster.setup import wait_until
from hwlab.paths import PROJECT_DIR
from tests.lab.receivers import receivers
from tests.sim.conftest import take_shortcuts  # noqa: F401
from tests.sim.outages import status_on
from tests.sim.scenario import scenario

pytestmark = [pytest.mark.lab, pytest.mark.long, pytest.mark.independent]
VOLUMES = 16
RESTART = "systemctl restart nagios-nrpe-server"


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    with receivers(tmp_path_factory.mktemp("mx") / "root") as made:
        yield made


@pytest.fixture
def cluster(servers, monkeypatch):
    program = ("env", "-i", "PYTHONPATH=/usr/lib/hactl", "/usr/bin/python3", *courier.COMMAND[-3:])
    monkeypatch.setattr(courier, "COMMAND", (*servers.enter, *program))
    with scenario(volumes=VOLUMES, together=True) as cluster:
        cluster.serve()
        cluster.until(lambda: len((state := status_on(cluster.n1)).volumes) == VOLUMES and not state.problem_details)
        yield cluster


def notify(cluster, *users, topic=""):
    """The URL is that of the recipe."""
    url = re.search(r"https://ntfy.sh/TOPIC[^']*", (PROJECT_DIR / "docs/recipes/notifications.md").read_text())[0]
    settings = NotifySettings(
        recipients=tuple(f"{user}@example.org" for user in users),
        smtp="mail.example.org:25" if users else "",
        webhook=url.replace("https://ntfy.sh/TOPIC", f"http://127.0.0.1:8080/{topic}") if topic else "",
    )
    cluster.call(cluster.n1, SetNotifications(private=settings.encode()))


def run_until(cluster, condition):
    """The servers' time passes at least a fifth as fast as the cluster's."""
    for _ in range(120):
        if condition():
            return
        cluster.run(5000)
        time.sleep(1)
    pytest.fail("\n".join(line for line in cluster.world.story() if "mail" in line or "webhook" in line))


def fill_all_volumes(cluster):
    def full(volume):
        text = f"it is full, so writes to /srv/{volume.label.volume}/{'büro/' * 30} fail"
        return [VOLUME_FULL(text)] if volume.served else []

    for host in cluster.hosts.values():
        if host.daemon.ready:
            context = host.daemon.node.volumes.node
            context.checks = (*context.checks, full)


def test_the_death_and_the_return_of_a_server_reach_everybody_once(servers, cluster):
    """postgrey exempts the postmaster."""

    def subjects():
        mails = [[mail["Subject"] for mail in servers.mails(user)] for user in ("postmaster", "admin")]
        return [*mails, [message["title"] for message in servers.pushed("death")]]

    notify(cluster, "postmaster", "admin", topic="death")
    cluster.n1.crash()
    run_until(cluster, lambda: all(subjects()))
    cluster.n1.boot()
    run_until(cluster, lambda: all(found[1:] for found in subjects()))
    cluster.run(60_000)
    print(*(f"{mail['Subject']}\n\n{mail.get_content()}" for mail in servers.mails("admin")), sep="\n")
    expected = ["sim: node n1: unreachable; 16 failovers from n1", "sim: resolved: node n1: unreachable"]
    assert subjects() == [expected] * 3
    assert re.search(r"<admin@example.org>: Recipient address rejected: Greylisted", servers.sh("cat /var/log/mail"))
    for text in (servers.mails("admin")[0].get_content(), servers.pushed("death")[0]["message"]):
        assert set(re.findall(r"\bv\d+", text)) == set(cluster.volumes)


def test_sixteen_long_problems_pass_greylisting_and_fit_into_ntfy(servers, cluster):
    notify(cluster, "oncall", topic="full")
    fill_all_volumes(cluster)
    run_until(cluster, lambda: servers.mails("oncall"))
    [mail], [message] = servers.mails("oncall"), servers.pushed("full")
    print(message["title"], message["message"], sep="\n\n")
    assert "it is full" in mail["Subject"] and mail["Subject"] == message["title"]
    assert "büro" in message["message"] and re.search(r"There are \d+ more", message["message"])
    assert "notification-failed" not in [problem.code for problem in status_on(cluster.n1).problem_details]


def test_a_server_that_answers_the_final_dot_after_45_s_gets_one_copy(servers, cluster, request):
    request.addfinalizer(lambda: servers.sh("postconf -X smtpd_end_of_data_restrictions; postfix reload"))
    servers.sh("postconf 'smtpd_end_of_data_restrictions=sleep 45'; postfix reload")
    notify(cluster, "late")
    cluster.hosts[3].crash()
    run_until(cluster, lambda: servers.mails("late"))
    cluster.run(60_000)
    assert [mail["Subject"] for mail in servers.mails("late")] == ["sim: node n3: unreachable"]


def test_the_test_shows_why_ntfy_refuses(servers, cluster):
    url = "http://127.0.0.1:8080/alarms?priority=loud"
    cluster.call(cluster.n1, SetNotifications(private=NotifySettings(webhook=url).encode()))
    errors = [row.error for row in cluster.call(cluster.n1, SendTestMessages())]
    assert len(errors) == 3 and all("400" in error and "invalid priority" in error for error in errors), errors


@contextmanager
def hactld(servers, state):
    """Serves this status on the shipped socket. Without a status, it never answers."""

    async def answer(request):
        return state or await asyncio.Event().wait()

    async def serve():
        server = await Api({GetStatus: answer}, {}).listen(path)
        listening.set()
        await asyncio.to_thread(ended.wait)
        server.close()

    path, ended, listening = servers.root / "run/hactl/hactl.sock", threading.Event(), threading.Event()
    path.parent.mkdir(exist_ok=True)
    (thread := threading.Thread(target=asyncio.run, args=(serve(),))).start()
    try:
        wait_until(listening.is_set, "the socket")
        yield
    finally:
        ended.set()
        thread.join()


def test_nrpe_gets_the_right_answers_by_the_recipe(servers, cluster):
    def check(state):
        with hactld(servers, state):
            return servers.run(command.replace("n1", "127.0.0.1"))

    section = (PROJECT_DIR / "docs/manual/monitoring.md").read_text().partition("## Check from Nagios")[2]
    recipe, (command, shown) = section.split("```")[1].removeprefix("sh"), section.split("```")[3].splitlines()[1:]
    unit = (servers.root / "usr/lib/systemd/system/nagios-nrpe-server.service").read_text()
    assert RESTART in recipe and "NoNewPrivileges" not in unit
    command = command.removeprefix("$ ")
    servers.sh(recipe.replace(RESTART, "/etc/init.d/nagios-nrpe-server start"))
    servers.await_port(5666)
    assert servers.sh("grep Uid /proc/$(pidof -s nrpe)/status").split()[2] == servers.sh("id -u nagios").strip()
    assert check(status_on(cluster.n1)) == (0, shown.replace("1 of 1", "16 of 16") + "\n")
    cluster.hosts[3].crash()
    cluster.run(5000)
    status, output = check(status_on(cluster.n1))
    assert status == 1 and output.startswith("HACTL WARNING - node n3: unreachable"), output
    fill_all_volumes(cluster)
    cluster.run(10_000)
    status, output = check(status_on(cluster.n1))
    assert status == 2 and re.match(r"HACTL CRITICAL - volume v\d+: it is full", output), output
    for status, output in (check(None), servers.run(command.replace("n1", "127.0.0.1"))):
        assert status == 3 and output.startswith("HACTL UNKNOWN - ") and "hactld" in output, output
