"""What is installed on a node: the Debian package that administrators install."""

from pathlib import Path

import pytest

from hwlab.image import package
from hwlab.image.preconditions import needed_by_hactl


def test_versions_are_left_out_of_what_the_package_needs() -> None:
    assert {"python3-cattr", "nfs-kernel-server"} <= set(needed_by_hactl("Depends"))
    assert {"debhelper", "click-man"} <= set(needed_by_hactl("Build-Depends"))
    assert "multipath-tools" not in needed_by_hactl("Depends")


def test_the_tutorial_needs_no_recommended_package() -> None:
    assert {"thin-provisioning-tools", "open-iscsi", "python3-rtslib-fb"} <= set(needed_by_hactl("Depends"))


def test_a_change_of_any_source_makes_another_package(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(package, "PROJECT_DIR", tmp_path)
    monkeypatch.setattr(package, "MODULES_ROOT", tmp_path)
    for folder in package.SOURCES:
        (tmp_path / folder).mkdir()
    source = tmp_path / "hactl/node.py"
    source.write_text("one")
    first = package._digest.__wrapped__()
    (tmp_path / "hactl/__pycache__").mkdir()
    (tmp_path / "hactl/__pycache__/daemon.pyc").write_text("compiled")
    assert package._digest.__wrapped__() == first
    source.write_text("two")
    assert package._digest.__wrapped__() != first
