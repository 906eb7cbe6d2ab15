"""`make deb` works on a fresh Debian system, from a source archive, and does not set up the lab."""

import subprocess

import pytest

from hwlab.image.build import apt_options, mirror
from hwlab.paths import PROJECT_DIR

pytestmark = [pytest.mark.lab, pytest.mark.long, pytest.mark.independent]


@pytest.mark.parametrize("suite", ["bookworm", "trixie"])
def test_make_deb_needs_only_make_and_python(suite, tmp_path):
    names = subprocess.check_output(["git", "ls-files"], cwd=PROJECT_DIR)
    subprocess.run(["tar", "-cf", tmp_path / "source.tar", "-T-"], input=names, cwd=PROJECT_DIR, check=True)
    hooks = (
        "tar-in source.tar /usr/src",
        'env -i PATH=/usr/sbin:/usr/bin HOME=/root chroot "$1" make -C /usr/src deb',
        '! chroot "$1" dpkg --status qemu-system-x86',
        "sync-out /usr/src/build/deb .",
    )
    options = [*(f"--aptopt={option}" for option in apt_options()), *(f"--customize-hook={hook}" for hook in hooks)]
    system = [
        "--mode=root",
        "--variant=important",
        "--include=make,python3,ca-certificates",
        "--dpkgopt=force-unsafe-io",
    ]
    subprocess.run(["mmdebstrap", *system, *options, suite, "/dev/null", mirror()], cwd=tmp_path, check=True)
    assert len(list(tmp_path.glob("hactl_*_all.deb"))) == 1
