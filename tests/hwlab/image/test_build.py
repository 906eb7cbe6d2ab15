"""The image's key covers its inputs; a build that stops half-way leaves nothing that looks complete."""

from dataclasses import replace
from pathlib import Path

import pytest

from hwlab import paths
from hwlab.image import build
from hwlab.image.archive import PARTIAL
from hwlab.image.build import GUEST_DIR, Inputs, entries
from hwlab.image.package import Package
from hwlab.image.preconditions import needed_by_hactl

INPUTS = Inputs(
    system="",
    suite="bookworm",
    kernel=Path("/k/6.1"),
    packages=("udev",),
    hactl=Package(file=Path("/p/hactl.deb"), version="1.0"),
    guest_files={"boot.sh": b"#!/bin/sh\n"},
)


def test_equal_inputs_have_equal_keys() -> None:
    assert replace(INPUTS).key == INPUTS.key
    assert replace(INPUTS).base_key == INPUTS.base_key


@pytest.mark.parametrize(
    "changed",
    [
        replace(INPUTS, suite="trixie"),
        replace(INPUTS, kernel=Path("/k/6.2")),
        replace(INPUTS, packages=("udev", "kmod")),
    ],
)
def test_a_change_of_what_is_in_the_base_changes_both_keys(changed: Inputs) -> None:
    assert changed.base_key != INPUTS.base_key
    assert changed.key != INPUTS.key


def test_a_change_of_a_guest_file_rebuilds_the_image_on_the_same_base() -> None:
    changed = replace(INPUTS, guest_files={"boot.sh": b"#!/bin/dash\n"})
    assert changed.key != INPUTS.key
    assert changed.base_key == INPUTS.base_key


def test_other_code_makes_another_image_on_the_same_base() -> None:
    changed = replace(INPUTS, hactl=Package(file=Path("/p/hactl.deb"), version="1.1"))
    assert changed.key != INPUTS.key
    assert changed.base_key == INPUTS.base_key


def test_a_bare_host_has_what_it_boots_with_and_nothing_that_hactl_needs():
    bare = build.gather_inputs(INPUTS.kernel, None, "trixie")
    assert bare.suite == "trixie" and "openssh-server" in bare.packages
    assert set(bare.packages).isdisjoint({"python3", *needed_by_hactl("Depends")} - {"iproute2", "kmod", "udev"})


@pytest.mark.parametrize(("system", "suite"), [("debian12", "bookworm"), ("debian13", "trixie"), ("stock", "trixie")])
def test_a_stock_host_has_debians_storage_tools_and_replaces_no_unit(system, suite):
    stock = build.gather_inputs(INPUTS.kernel, INPUTS.hactl, system)
    assert stock.suite == suite
    assert {"mdadm", "lvm2", "multipath-tools", "open-iscsi", "python3-rtslib-fb"} < set(stock.packages)
    assert [name for name in stock.guest_files if name.endswith(".service")] == ["hwlab-stock.service"]


def test_every_file_of_the_guest_directory_has_a_place_in_the_image() -> None:
    others = {"bare-packages.txt", "packages.txt", "masked-units.txt", *build.STOCK_ONLY}
    for path in filter(Path.is_file, GUEST_DIR.iterdir()):
        assert path.suffix == ".service" or path.name in others or path.name in build.PLACES, path.name


def test_every_enabled_unit_is_shipped() -> None:
    assert all((GUEST_DIR / f"{unit}.service").exists() for unit in build.ENABLED)


def test_no_unit_is_both_shipped_and_masked() -> None:
    masked = set(entries((GUEST_DIR / "masked-units.txt").read_text()))
    assert masked.isdisjoint(path.name for path in GUEST_DIR.glob("*.service"))


def test_comments_and_empty_lines_of_a_list_file_are_no_entries() -> None:
    assert entries("# a comment\n\nudev  # why\n kmod\n") == ("udev", "kmod")


def test_an_interrupted_build_leaves_neither_an_entry_nor_its_own_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    build.images_dir().mkdir(parents=True)

    def build_base(self: object, tree: Path) -> None:
        tree.mkdir()

    def build_half(self: object, base: Path, partial: Path) -> None:
        partial.mkdir()
        (partial / "root.img").write_text("half")
        raise KeyboardInterrupt

    monkeypatch.setattr(build._Builder, "_build_base", build_base)
    monkeypatch.setattr(build._Builder, "_build_image", build_half)
    with pytest.raises(KeyboardInterrupt):
        build._Builder(INPUTS, lambda line: None, 0).build(build.images_dir() / "k")
    assert list(build.images_dir().iterdir()) == []
    assert [path.name for path in (paths.cache_dir() / "bases").iterdir()] == [INPUTS.base_key], "the complete one"


def test_what_a_killed_builder_left_is_removed_by_the_next_one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    monkeypatch.setattr(build, "preconditions", lambda: None)
    monkeypatch.setattr(build, "ensure_uml_kernel", lambda log, wanted: INPUTS.kernel)
    monkeypatch.setattr(build, "gather_inputs", lambda kernel, hactl, system: INPUTS)
    monkeypatch.setattr(build, "ensure_package", lambda log: INPUTS.hactl)
    monkeypatch.setattr(build._Builder, "build", lambda self, directory: directory.mkdir())
    leftover = paths.cache_dir() / "images" / f"{PARTIAL}k"
    leftover.mkdir(parents=True)
    complete = paths.cache_dir() / "images" / "k"
    complete.mkdir()
    assert build.ensure_image(lambda line: None).name == INPUTS.key
    assert complete.exists() and not leftover.exists()
