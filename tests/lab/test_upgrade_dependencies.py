"""`hactl upgrade` of release 0.3.0 brings what local disks need to stock hosts."""

import json

import pytest

from hwlab.image.package import ensure_commit
from tests.lab.test_bare_hosts import bare_lab

pytestmark = [pytest.mark.lab, pytest.mark.long]

WITHOUT_ISCSI_TOOLS = "488bbcf149961d47985eb0fdb20f0e1e8f2384de"
"""Release 0.3.0, whose package does not bring the iSCSI tools."""
COMMANDS = (
    "DEBIAN_FRONTEND=noninteractive apt-get install -y ./previous.deb",
    "hactl init demo --ssh n1 n2 n3 --package previous.deb",
    "! command -v iscsiadm && ! python3 -c 'import rtslib_fb'",
    "hactl upgrade hactl_VERSION_all.deb",
    "hactl doctor",
    "hactl volume add v1 n1:ubdb n2:ubdb --witness n3 --address 10.77.1.50/24 --clients 10.77.1.0/24 --format",
    "until hactl status --check >/dev/null; do sleep 3; done",
)


def test_local_disks_work_after_an_upgrade_without_further_packages(tmp_path):
    with bare_lab("trixie", "debian13", tmp_path) as lab:
        first = lab.hosts["n1"]
        first.command.put({"/root/previous.deb": ensure_commit(WITHOUT_ISCSI_TOOLS)(print).file})
        for command in COMMANDS:
            print(f"$ {command}\n{first.sh(f'cd /root; {command}', timeout_s=900)[-1500:]}")
        findings = json.loads(first.sh("hactl doctor --json", check=False, timeout_s=120))["findings"]
        assert [finding["check"] for finding in findings] == ["guest-timing"]
