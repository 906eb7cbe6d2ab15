"""A program that was written for a release still works. Additions pass; removals and changes fail."""

import importlib.util
import runpy
import shlex
import subprocess
import sys
import tomllib
from pathlib import Path
from types import SimpleNamespace

import click
import pytest

from hactl.cli.main import main
from hactl.cli.volume import change, create
from hactl.config.settings import Config
from hwlab.machines import topology
from hwlab.runner import drillfile
from nodewatch.config.parser import parse_config
from tests.hactl.cli.examples import run
from tests.hactl.config.examples import TEXT

from .surface import TOP, surface

HERE = Path(__file__).parent
RELEASES = sorted(path.stem for path in (HERE / "released").iterdir())
NODES = "--node n1=1,192.0.2.11 --node n2=2,192.0.2.12 --node n3=3,192.0.2.13"
FIRST_MANUAL = f"""\
check /dev/disk/by-id/wwn-A
corosync-conf
events --follow
history v1
init --cluster demo {NODES}
init --engine corosync --cluster demo {NODES}
key rotate
node add n4 --number 4 --address 192.0.2.14 --prepare
node drain
node remove n3
node replace n3 n5 --number 5 --address 192.0.2.15
node resume
preflight --read-only /dev/disk/by-id/wwn-A
preflight /dev/disk/by-id/wwn-A --restart-target
volume add v1 --device /dev/disk/by-id/wwn-A --fs ext4 --address 192.0.2.50/24 --clients 192.0.2.0/24 --format
volume add v2 /dev/disk/by-id/wwn-A /dev/disk/by-id/wwn-B --stack lvm --address 192.0.2.51/24 --clients 192.0.2.0/24
volume move v1 n2
volume move v1 --to n2
volume start v1
volume stop v1"""
"""The command lines in the manual of e040837."""


def facts_in(path):
    return {line for line in path.read_text().splitlines() if not line.startswith("#")}


def test_every_fact_of_every_release_still_holds():
    """One test covers all releases, so that only one worker simulates the cluster."""
    today = surface()
    lost = {release: sorted(facts_in(HERE / f"released/{release}.txt") - today) for release in RELEASES}
    assert lost == {release: [] for release in RELEASES} | {"e040837": sorted(facts_in(HERE / "conflicts.txt"))}


@pytest.mark.parametrize("line", FIRST_MANUAL.splitlines())
def test_a_command_line_of_the_first_manual_is_understood(line):
    command, words, context = main, shlex.split(line), None
    while isinstance(command, click.Group):
        context = click.Context(command, parent=context)
        _, command, words = command.resolve_command(context, words)
    assert command.make_context(line, words, parent=context).args == []


def test_the_first_form_of_init_writes_the_files_of_corosync(tmp_path):
    places = ["--dir", str(tmp_path), "--corosync-dir", str(tmp_path)]
    words = ["init", "--engine", "corosync", "--cluster", "demo", *NODES.split(), *places]
    (tmp_path / "corosync.conf").write_text("totem { cluster_name: other }")
    assert run(*words).exit_code == 2
    assert [path.name for path in tmp_path.iterdir()] == ["corosync.conf"]
    assert run(*words, "--force").exit_code == 0
    assert tomllib.loads((tmp_path / "hactl.toml").read_text())["cluster"]["name"] == "demo"
    assert "192.0.2.13" in (tmp_path / "corosync.conf").read_text()


def test_disks_may_be_given_as_options(monkeypatch):
    disks = []
    monkeypatch.setattr(create, "load", lambda path: three_nodes())
    monkeypatch.setattr(create, "require_stack", lambda new, devices: (disks.extend(devices), sys.exit(0)))
    run(*shlex.split("volume add v1 /dev/a --device /dev/b --address 192.0.2.50/24 --clients 192.0.2.0/24 --format"))
    assert disks == ["/dev/a", "/dev/b"]


def three_nodes():
    return Config(cluster=parse_config(TEXT), me="n1", number=1)


def test_the_target_of_a_move_may_be_given_as_an_option(monkeypatch):
    targets = []
    monkeypatch.setattr(change, "look", lambda name: ({}, SimpleNamespace(server="n1")))
    monkeypatch.setattr(change, "backups", lambda state, volume, target: (targets.append(target), sys.exit(0)))
    run("volume", "move", "v1", "--to", "n2")
    assert targets == ["n2"]


@pytest.mark.parametrize(
    ("line", "error"),
    [
        (f"init {NODES}", "Missing argument 'NAME'"),
        ("volume add v1 --address 192.0.2.50/24", "Missing argument 'DISKS...'"),
        ("volume move v1 n2 --to n3", "--to n3 contradicts the argument n2"),
    ],
)
def test_an_alias_lets_no_wrong_command_line_pass(line, error):
    result = run(*line.split())
    assert (result.exit_code, error in result.output) == (2, True)


@pytest.mark.parametrize(("line", "alias"), [("init", "--cluster"), ("volume add", "--device")])
def test_no_help_text_shows_an_alias(line, alias):
    assert f"{alias} " not in run(*line.split(), "--help").output


@pytest.mark.parametrize("module", ["fencing._contract", "fencing._pathgate"])
def test_a_module_of_the_first_manual_still_runs(module, monkeypatch):
    ran = []
    monkeypatch.setattr(runpy, "run_module", lambda name, run_name: ran.append(name))
    runpy.run_path(str(TOP / f"{module.replace('.', '/')}.py"), run_name="__main__")
    assert 'if __name__ == "__main__"' in Path(importlib.util.find_spec(ran[0]).origin).read_text()


def files_of(release, folder):
    def git(*words):
        return subprocess.run(["git", "-C", TOP, *words], capture_output=True, text=True, check=True).stdout

    try:
        names = git("ls-tree", "--name-only", release, f"{folder}/").split()
    except subprocess.CalledProcessError:
        pytest.skip(f"this copy of the source has no commit {release}")
    return {Path(name).name: git("show", f"{release}:{name}") for name in names if name.endswith(".toml")}


@pytest.mark.parametrize("release", RELEASES)
def test_the_topologies_of_a_release_load(release):
    loaded = {name: topology.parse(text, name) for name, text in files_of(release, "hwlab/topologies").items()}
    assert len(loaded) >= 16
    volume = loaded["lvm.toml"].volume
    assert (volume.luns, volume.clients) == (("v1a", "v1b", "v1c"), ("10.77.1.0/24,no_root_squash",))


@pytest.mark.parametrize("release", RELEASES)
def test_the_drills_of_a_release_load(release):
    loaded = [drillfile.parse(tomllib.loads(text), name) for name, text in files_of(release, "hwlab/drills").items()]
    assert len(loaded) >= 30
