"""An installation from a wheel."""

import sys
from pathlib import Path

import pytest

from hactl.config import installation
from hactl.config.installation import WheelInstallation
from hactl.doctor import packages
from tests.hactl.cli.examples import run

TOP = Path(__file__).parents[3]


def test_no_file_refers_to_a_path_of_the_debian_package(tmp_path):
    (tmp_path / "share").mkdir()
    (tmp_path / "share/hactl").symlink_to(TOP)
    files = WheelInstallation(tmp_path).files()
    assert f"ExecStart={tmp_path}/bin/python -P -m hactl.daemon" in files[installation.UNITS / "hactld.service"]
    assert str(installation.PATH_GATE) in files[installation.RULES / "59-hactl-paths.rules"]
    debian = ("/usr/lib/hactl", "/usr/bin/python3", "/usr/bin/hactl", "PYTHONPATH", "/usr/share/doc")
    assert [path for path, text in files.items() if any(word in text for word in debian)] == []


def test_the_clerk_and_the_probe_get_units_that_run_from_the_environment(tmp_path):
    (tmp_path / "share").mkdir()
    (tmp_path / "share/hactl").symlink_to(TOP)
    files = WheelInstallation(tmp_path).files()
    assert f"ExecStart={tmp_path}/bin/hactl-clerk run" in files[installation.UNITS / "hactl-clerk.service"]
    probe = files[installation.UNITS / "hactl-probe.service"]
    assert f"ExecStart={tmp_path}/bin/python -P -m hactl.monitor.probe" in probe


def test_an_environment_that_others_can_change_is_refused(tmp_path):
    (tmp_path / "bin").mkdir()
    tmp_path.chmod(0o777)
    assert any(f"can change {tmp_path}," in text for text in WheelInstallation(tmp_path).obstacles())
    assert "mean something" in next(WheelInstallation(tmp_path / "a%b").obstacles())


def test_hactl_does_not_run_from_the_systems_own_python(monkeypatch):
    monkeypatch.setattr("hactl.__file__", "/usr/local/lib/python3.11/dist-packages/hactl/__init__.py")
    monkeypatch.setattr(sys, "prefix", "/usr")
    monkeypatch.setattr(sys, "base_prefix", "/usr")
    result = run("status")
    assert result.exit_code == 2 and "pip uninstall hactl" in result.output


@pytest.mark.parametrize(
    ("os_release", "to_do"),
    [
        ({"ID": "ubuntu", "ID_LIKE": "debian"}, "run `apt install iproute2`"),
        ({"ID": "rocky", "ID_LIKE": "rhel centos fedora"}, "run `dnf install iproute`"),
        ({"ID": "sles", "ID_LIKE": "suse"}, "run `zypper install iproute2`"),
        ({"ID": "arch"}, "install the package that provides ip"),
    ],
)
def test_a_missing_program_is_named_with_the_package_of_the_distribution(os_release, to_do):
    assert packages.remedy(packages.with_remedy("ip", os_release)) == ("ip", to_do)
