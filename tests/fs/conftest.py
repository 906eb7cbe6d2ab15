from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from fs.kernel import host_settings
from fs.kernel._host_settings import HOST, HostSettings
from fs.model import VolumeSpec


@pytest.fixture(autouse=True)
def host(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A root directory with the kernel's default settings, which takes the place of this machine's."""
    root = tmp_path_factory.mktemp("host")
    defaults = {host_settings.LEASES: 1, host_settings.XFS_INTERVAL: 3000}
    for setting in vars(host_settings).values():
        if isinstance(setting, host_settings.HostSetting):
            (root / setting.path).parent.mkdir(parents=True, exist_ok=True)
            (root / setting.path).write_text(f"{defaults.get(setting, 0)}\n")
    for name, value in vars(HostSettings(root)).items():
        monkeypatch.setattr(HOST, name, value)
    return root


@pytest.fixture
def spec() -> VolumeSpec:
    return VolumeSpec(name="nosuchvolume", device="/dev/null", fstype="ext4", address_cidr="10.77.1.50/24", clients=())


@pytest.fixture
def loop_device(tmp_path):
    if os.geteuid() or not os.path.exists("/dev/loop-control"):
        pytest.skip("it needs root and loop devices")
    subprocess.run(["mkfs.ext4", "-q", tmp_path / "disk", "16M"], check=True, capture_output=True)
    device = subprocess.check_output(["losetup", "--find", "--show", tmp_path / "disk"], text=True).strip()
    yield device
    subprocess.run(["losetup", "--detach", device], check=True)
