"""The Debian package: the files that mails and examples name, and what its scripts do in an upgrade."""

from __future__ import annotations

import gzip
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from fencing.label import FORMAT
from hactl.cli.hosts.shutdown import PRIMARY_S, RELEASE_S
from hactl.volume.steps.departure import FINISH_S, UNITS_S
from hwlab.image.package import ensure_package
from nodewatch.config.parser import parse_config

TOP = Path(__file__).parent.parent
PROMETHEUS = TOP / "deploy/prometheus"


@pytest.fixture(scope="module")
def package(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The unpacked package, with its maintainer scripts in DEBIAN. All workers and the lab share one build."""
    check = ["dpkg-checkbuilddeps", TOP / "deploy/debian/control"]
    if not shutil.which("dpkg-checkbuilddeps") or subprocess.run(check, check=False).returncode:
        pytest.skip("the Build-Depends of deploy/debian/control are not installed")
    root = tmp_path_factory.mktemp("package") / "root"
    subprocess.run(["dpkg-deb", "--raw-extract", ensure_package(print).file, root], check=True, timeout=60)
    return root


def test_neither_test_tools_nor_bytecode_are_installed(package: Path) -> None:
    assert (package / "usr/lib/hactl/fencing/label.py").is_file()
    assert [*package.glob("usr/lib/hactl/**/testing"), *package.rglob("__pycache__")] == []


def test_the_runbook_of_every_alert_is_where_its_mail_points(package: Path) -> None:
    [pattern] = re.findall(r"More: /(.+\.md)", (PROMETHEUS / "alertmanager.yml").read_text())
    alerts = re.findall(r"alert: (\w+)", (PROMETHEUS / "hactl.rules.yml").read_text())
    pages = [pattern.replace("{{ .Labels.alertname }}", alert) for alert in alerts]
    assert pages and [page for page in pages if not (package / page).is_file()] == []


def test_the_changelog_is_installed_where_the_manual_says(package: Path) -> None:
    assert gzip.decompress((package / "usr/share/doc/hactl/changelog.gz").read_bytes()).startswith(b"# Changelog")


def test_the_ansible_role_is_where_ansible_looks_for_it(package):
    role = package / "usr/share/ansible/roles/hactl"
    assert (role / "README.md").is_file() and (role / "tasks/main.yml").is_file()


def test_the_monitoring_files_are_not_compressed(package: Path) -> None:
    installed = package / "usr/share/doc/hactl/prometheus"
    assert {path.name for path in installed.iterdir()} == {path.name for path in PROMETHEUS.iterdir()}


def test_the_man_page_and_the_example_of_the_configuration_are_installed(package: Path) -> None:
    page = gzip.decompress((package / "usr/share/man/man5/hactl.toml.5.gz").read_bytes()).decode()
    named = re.findall(r"^\.I /(usr/share/doc/\S+)$", page, re.MULTILINE)
    assert named and [name for name in named if not (package / name).is_file()] == []
    assert parse_config((package / "usr/share/doc/hactl/examples/hactl.toml").read_text()).nodes


def drain_timeout_s(text: str) -> float:
    [timeout] = re.findall(r"(?:node drain|shutdown) --timeout (\d+)", text)
    return float(timeout)


def test_stopping_the_drain_unit_waits_until_services_had_their_time(package: Path) -> None:
    unit = (package / "usr/lib/systemd/system/hactl-drain.service").read_text()
    [stop_s] = re.findall(r"^TimeoutStopSec=(\d+)$", unit, re.MULTILINE)
    assert UNITS_S + FINISH_S < drain_timeout_s(unit) < float(stop_s) - RELEASE_S - PRIMARY_S


def test_the_package_states_its_label_format(package: Path) -> None:
    assert f"\nHactl-Label-Format: {FORMAT}\n" in (package / "DEBIAN/control").read_text()


def test_make_deb_installs_only_what_the_build_needs(tmp_path):
    for tool, body in (("dpkg-query", "exit 1"), ("apt-get", f'echo "$@" >>{tmp_path}/asked')):
        (tmp_path / tool).write_text(f"#!/bin/sh\n{body}\n")
        (tmp_path / tool).chmod(0o755)
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "XDG_CACHE_HOME": str(tmp_path)}
    set_up, _ = subprocess.check_output(["make", "-n", "deb"], cwd=TOP, env=environment, text=True).splitlines()
    subprocess.run(set_up.split(), cwd=TOP, env=environment, check=True, timeout=60)
    asked = set((tmp_path / "asked").read_text().split())
    assert {"debhelper", "click-man"} <= asked and not {"corosync", "mmdebstrap"} & asked
    assert not list(tmp_path.glob("hactl/venv*"))
