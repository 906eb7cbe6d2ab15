"""Prometheus, Alertmanager and a mail server beside a lab.

The programs come from Debian's packages, unpacked into the cache: installed, they would start servers on this machine.
They run in the lab's network, with the configuration of deploy/prometheus, its addresses replaced.
"""

from __future__ import annotations

import json
import mailbox
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from email.message import EmailMessage
from email.parser import BytesParser
from email.policy import default
from pathlib import Path

from hwlab.cluster.setup import METRICS_PORT, wait_until
from hwlab.errors import LabError
from hwlab.image.archive import Archive, cache_locked, host_suite, run, work_directory
from hwlab.image.package import ensure_package
from hwlab.machines import netns
from hwlab.machines.protocols import Host
from hwlab.machines.topology import LAN, LabVolume, Topology
from hwlab.paths import PROJECT_DIR, cache_dir

PACKAGES = ("prometheus", "prometheus-alertmanager")
PROGRAMS = cache_dir() / "monitoring/usr/bin"
CONFIGURATION = PROJECT_DIR / "deploy" / "prometheus"
SMTP = "127.0.0.1:2525"
PROBE_PORT = 9748
START_S = 30.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Monitoring:
    """`folder` has the logs of all three, and the mails."""

    lab: str
    folder: Path

    def query(self, expression: str) -> list[str]:
        """What Prometheus has now: a line for each series."""
        argv = (f"{PROGRAMS}/promtool", "query", "instant", "http://127.0.0.1:9090", expression)
        return run([*netns.entering(self.lab), *argv]).splitlines()

    def mails(self) -> list[EmailMessage]:
        """All that arrived so far, in no order."""
        return _read_mails(self.folder / "mail")

    def log(self) -> str:
        return "\n".join(path.read_text(errors="replace")[-2000:] for path in sorted(self.folder.glob("*.log")))


def fetch_programs() -> None:
    """With this machine's apt, the first time."""
    root = PROGRAMS.parents[1]
    with cache_locked(root, print):
        if not PROGRAMS.exists():
            with work_directory(root) as work:
                Archive(host_suite(), Path(work)).unpacked(PACKAGES)
                Path(work, "tree/usr").rename(root / "usr")


@contextmanager
def monitoring(lab: str, topology: Topology, nodes: list[str], probes: Sequence[str] = ()) -> Iterator[Monitoring]:
    """All three beside a lab that is up, for the duration of a block. `probes`: hosts with hactl-probe."""
    fetch_programs()
    with tempfile.TemporaryDirectory(prefix="hwlab-monitoring-") as directory:
        folder = Path(directory)
        ports = {**dict.fromkeys(nodes, METRICS_PORT), **dict.fromkeys(probes, PROBE_PORT)}
        _configure(folder, [f"{topology.hosts[host].addresses[LAN]}:{port}" for host, port in ports.items()])
        _join_lan(lab, topology)
        running: list[subprocess.Popen[bytes]] = []
        try:
            for name, argv in _commands(folder).items():
                argv = [*netns.entering(lab), *argv]
                with (folder / f"{name}.log").open("wb") as log:
                    running.append(subprocess.Popen(argv, cwd=folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log))
            made = Monitoring(lab=lab, folder=folder)
            _await(lab, made)
            yield made
        finally:
            for process in running:
                process.terminate()
            for process in running:
                process.wait(30)


@contextmanager
def mail_server(lab: str, topology: Topology, folder: Path) -> Iterator[Callable[[], list[EmailMessage]]]:
    """Runs only the mail server, on port 25 of this machine's address on `lan`. Yields a reader of its mail."""
    address = f"{_join_lan(lab, topology)}:25"
    with subprocess.Popen([*netns.entering(lab), *_mail_command(address, folder)], stdin=subprocess.DEVNULL) as server:
        try:
            wait_until(lambda: address in run([*netns.entering(lab), "ss", "-Hltn"]), "the mail server", START_S)
            yield lambda: _read_mails(folder / "mail")
        finally:
            server.terminate()


def _join_lan(lab: str, topology: Topology) -> str:
    """Gives this machine the last address of the nodes' network, which no host has, and returns it."""
    network = topology.networks[LAN]
    address = str(network.broadcast_address - 1)
    run(["ip", "-n", netns.name_of(lab), "address", "replace", f"{address}/{network.prefixlen}", "dev", LAN])
    return address


def _mail_command(address: str, folder: Path) -> list[str]:
    return [sys.executable, "-m", "aiosmtpd", "-n", "-l", address, "-c", "aiosmtpd.handlers.Mailbox", f"{folder}/mail"]


def _read_mails(path: Path) -> list[EmailMessage]:
    box = mailbox.Maildir(path, create=True)
    parser = BytesParser(_class=EmailMessage, policy=default)
    return [parser.parsebytes(box.get_bytes(key)) for key in box.iterkeys()]


def start_probe(client: Host, volume: LabVolume) -> None:
    """The package hactl-probe, beside nothing else of hactl."""
    [package] = ensure_package(print).file.parent.glob("hactl-probe_*.deb")
    address = volume.address.partition("/")[0]
    settings = f'VOLUMES="{volume.name}={address}:/"\nOPTIONS="--every 1"\n'
    client.command.put({"/run/probe.deb": package, "/etc/default/hactl-probe": settings.encode()})
    client.sh("dpkg --install --force-confold /run/probe.deb && systemctl restart hactl-probe", timeout_s=120)


def _commands(folder: Path) -> dict[str, list[str]]:
    # Debian's Alertmanager looks for its templates below /usr/share: it alone sees them there.
    see_templates = f'mount --bind "{PROGRAMS.parent}/share" /usr/share && exec "$@"'
    return {
        "mail": _mail_command(SMTP, folder),
        "alertmanager": [
            *("unshare", "--mount", "sh", "-c", see_templates, "sh", f"{PROGRAMS}/prometheus-alertmanager"),
            *("--config.file=alertmanager.yml", "--storage.path=alerts"),
            *("--cluster.listen-address=", "--web.listen-address=127.0.0.1:9093"),
        ],
        "prometheus": [
            *(f"{PROGRAMS}/prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=series"),
            "--web.listen-address=127.0.0.1:9090",
        ],
    }


def _configure(folder: Path, targets: list[str]) -> None:
    """Each target goes where the shipped configuration has one with that port."""
    shutil.copy(CONFIGURATION / "hactl.rules.yml", folder)

    def of_port(found: re.Match[str]) -> str:
        return json.dumps([target for target in targets if target.endswith(found[1])])

    for name in ("prometheus.yml", "alertmanager.yml"):
        text = re.sub(r'\["192\.0\.2\..*(:\d+)"\]', of_port, (CONFIGURATION / name).read_text())
        (folder / name).write_text(text.replace('"127.0.0.1:25"', f'"{SMTP}"'))


def _await(lab: str, made: Monitoring) -> None:
    """Until all of them listen."""
    end = time.monotonic() + START_S
    while time.monotonic() < end:
        listening = run([*netns.entering(lab), "ss", "-Hltn"])
        if all(f":{port} " in listening for port in (2525, 9090, 9093)):
            return
        time.sleep(0.2)
    raise LabError(f"Prometheus, Alertmanager or the mail server did not start:\n{made.log()}")
