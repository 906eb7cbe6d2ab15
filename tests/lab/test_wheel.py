"""hactl and hwlab from a wheel or a git URL, outside the checkout."""

import json
import re
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from hwlab.cluster.packages import install_packages
from hwlab.cluster.setup import MARKER_DIR
from hwlab.cluster.stock_hosts import log_in_to_targets
from hwlab.image.package import RELEASES
from hwlab.machines.open import remove_lab
from hwlab.machines.ssh import in_parallel
from hwlab.machines.topology import HostRole
from tests.lab.labs import WritingClient, assert_valid, fresh_lab, steps
from tests.lab.test_bare_hosts import TOPOLOGY
from tests.lab.test_first_day import LUN, prepare

pytestmark = [pytest.mark.lab, pytest.mark.long]

TOP = Path(__file__).parents[2]
PYTHON = f"python{sys.version_info.major}.{sys.version_info.minor}"
IMPORT_ALL = """
import importlib, pkgutil, sys
packages = [importlib.import_module(name) for name in ("fencing", "fs", "hactl", "hwlab", "nodewatch")]
assert all(package.__file__.startswith(sys.prefix) for package in packages)
names = [found.name for each in packages for found in pkgutil.walk_packages(each.__path__, f"{each.__name__}.")]
print(len([importlib.import_module(name) for name in names]))
"""
PIPX = "PIPX_HOME=/opt/pipx PIPX_BIN_DIR=/usr/local/bin PIP_NO_INDEX=1 PIP_FIND_LINKS=/root/wheels pipx install hactl"


def pip(*words):
    subprocess.run([sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check", *words], check=True)


@pytest.fixture(scope="module")
def wheels(tmp_path_factory):
    """Of the last commit, with its dependencies. Lab hosts reach no index."""
    folder = tmp_path_factory.mktemp("wheels")
    pip("wheel", f"--wheel-dir={folder}", f"hactl[local-disks] @ git+file://{TOP}", "pip", "setuptools", "wheel")
    return folder


def copy_interpreter(nodes):
    """Gives the hosts the Python that runs this test, unless that is Debian's own. Returns its path there."""
    if sys.base_prefix == "/usr":
        return f"/usr/bin/{PYTHON}"
    unused = [f"--exclude={name}" for name in ("*.a", f"{PYTHON}/site-packages/*", f"{PYTHON}/test")]
    archive = subprocess.check_output(["tar", "-cC", sys.base_prefix, *unused, f"bin/{PYTHON}", "lib"])
    unpack = ["sh", "-c", "mkdir /opt/python && tar -xC /opt/python --no-same-owner --no-same-permissions"]
    in_parallel(lambda node: node.command.run(unpack, input=archive, timeout_s=300), nodes)
    return f"/opt/python/bin/{PYTHON}"


def test_an_installed_wheel_imports_every_module_without_a_warning(wheels, tmp_path):
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / "env"], check=True)
    python = tmp_path / "env/bin/python"
    pip(f"--python={python}", "install", "--no-index", f"--find-links={wheels}", "hactl[local-disks]")
    done = subprocess.run([python, "-Wdefault", "-c", IMPORT_ALL], cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 0 and int(done.stdout) > 700, done.stderr
    assert not re.search(r"site-packages/(fencing|fs|hactl|hwlab|nodewatch)/", done.stderr)


@pytest.mark.parametrize("source", ["wheel", "git"])
def test_an_installed_hwlab_plays_a_drill(wheels, tmp_path, source):
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / "env"], check=True)
    what = next(wheels.glob("hactl-*.whl")) if source == "wheel" else f"git+file://{TOP}"
    pip(f"--python={tmp_path}/env/bin/python", "install", f"--find-links={wheels}", str(what))
    try:
        drill = [tmp_path / "env/bin/hwlab", "--lab", "wheel", "drill", "kill-primary"]
        codes = [subprocess.run(drill, cwd=tmp_path, check=False).returncode]
        if codes == [3]:  # The lab was too slow to observe.
            codes = [subprocess.run(drill, cwd=tmp_path, check=False).returncode]
        assert codes == [0]
    finally:
        remove_lab("wheel", print)


@pytest.mark.independent
def test_three_bare_hosts_serve_a_volume_and_survive_a_kill_and_an_upgrade(wheels, tmp_path, monkeypatch):
    (tmp_path / "bare.toml").write_text(TOPOLOGY.format("bookworm", "default").replace('without = ["volume"]', ""))
    monkeypatch.setitem(RELEASES, "this", lambda log: SimpleNamespace(install=lambda host, log: None))
    monkeypatch.setattr("hwlab.cluster.setup.configure", lambda *_: None)  # The drills find what `hactl init` left.
    with fresh_lab("pipx", str(tmp_path / "bare.toml")) as lab:
        lab.up(print)
        nodes, client = lab.with_role(HostRole.NODE), lab.hosts["c1"]
        prepare(lab)
        python = copy_interpreter(nodes)
        install_packages(nodes, ["pipx", "open-iscsi"], tmp_path / "pipx")
        log_in_to_targets(lab)
        files = {f"/root/wheels/{wheel.name}": wheel.read_bytes() for wheel in wheels.iterdir()}
        in_parallel(lambda node: (node.command.put(files), node.sh(f"{PIPX} --python {python}", timeout_s=500)), nodes)
        advice = nodes[0].sh("hactl doctor --local", check=False, timeout_s=60)
        print(advice)
        install_packages(nodes, re.findall(r"apt install ([\w-]+)", advice), tmp_path / "advised")
        in_parallel(lambda node: node.sh("sync", timeout_s=60), nodes)
        nodes[1].sh("echo 'echo Authorized use only' >/root/.bashrc")
        for command in (
            "hactl init demo --ssh n1 n2 n3 --metrics-port 9747",
            "hactl doctor",
            f"hactl volume add v1 {LUN} --address 10.77.1.50/24 --clients 10.77.1.0/24,no_root_squash --format",
            "until hactl status --check >/dev/null; do sleep 0.2; done; systemctl is-active hactl-metrics",
        ):
            print(nodes[0].sh(command, timeout_s=200))
        again = nodes[0].sh("hactl init demo --ssh n1 n2 n3 --json", timeout_s=100)
        assert json.loads(again)["changed"] is False
        nodes[1].sh("rm /root/.bashrc && sync")
        nodes[0].sh(f"mkdir -p {MARKER_DIR} && touch {MARKER_DIR}/v1 && sync")
        assert_valid(lab, "kill-primary")
        assert_valid(lab, "planned-move")

        writer = WritingClient(client, "/mnt/v1/upgraded")
        [upgrade] = [each for each in steps("pipx.md") if "--force" in each]
        upgrade = upgrade.replace("./hactl-VERSION-", "/root/wheels/hactl-*-")
        for node in nodes:
            node.sh(f"set -e; export PIP_NO_INDEX=1 PIP_FIND_LINKS=/root/wheels\n{upgrade}", timeout_s=500)
            node.sh("until hactl status --check >/dev/null; do sleep 0.5; done", timeout_s=120)
            node.sh("systemctl is-active hactl-metrics")
            assert node.sh("readlink /proc/$(systemctl show -P MainPID hactld)/exe").strip() == python
        assert writer.end()["acknowledged"]
