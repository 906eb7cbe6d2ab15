"""A program that was written for the last release still works. Additions pass; removals and changes fail."""

import re
import subprocess
import tomllib
from pathlib import Path

import pytest

from hwlab.image.package import PREVIOUS, PREVIOUS_VERSION
from hwlab.machines import topology
from hwlab.runner import drillfile

from .surface import TOP, surface

HERE = Path(__file__).parent


def lines_of(name):
    return {line for line in (HERE / name).read_text().splitlines() if line and not line.startswith("#")}


def test_every_fact_of_the_release_still_holds_or_is_listed_as_removed():
    lost, removals = lines_of(f"released/{PREVIOUS_VERSION}.txt") - surface(), lines_of("removed.txt")
    unlisted = sorted(fact for fact in lost if not any(re.match(removal, fact) for removal in removals))
    assert unlisted == [], "restore these, or list them in removed.txt and in the changelog"


def files_of_the_release(folder):
    def git(*words):
        return subprocess.run(["git", "-C", TOP, *words], capture_output=True, text=True, check=True).stdout

    try:
        names = git("ls-tree", "--name-only", PREVIOUS, f"{folder}/").split()
    except subprocess.CalledProcessError:
        pytest.skip(f"this copy of the source has no commit {PREVIOUS}")
    return {Path(name).name: git("show", f"{PREVIOUS}:{name}") for name in names if name.endswith(".toml")}


def test_the_topologies_of_the_release_load():
    loaded = {name: topology.parse(text, name) for name, text in files_of_the_release("hwlab/topologies").items()}
    assert len(loaded) >= 60
    volume = loaded["lvm.toml"].volume
    assert (volume.luns, volume.clients) == (("v1a", "v1b", "v1c"), ("10.77.1.0/24,no_root_squash",))


def test_the_drills_of_the_release_load():
    files = files_of_the_release("hwlab/drills")
    del files["rolling-upgrade-oldest.toml"]
    assert len([drillfile.parse(tomllib.loads(text), name) for name, text in files.items()]) >= 80
