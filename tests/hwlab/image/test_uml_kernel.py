"""The User-Mode Linux of a lab: the newest in the cache, fetched where there is none that is new enough."""

from pathlib import Path

import pytest

from hwlab.errors import LabError
from hwlab.image import uml_kernel
from hwlab.image.uml_kernel import ensure_uml_kernel


def test_each_kernel_is_fetched_once_from_its_own_suite(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    archive = {"trixie": "6.12.57", "bookworm": "6.1.176", "testing": "7.2.7"}
    monkeypatch.setattr(uml_kernel, "_fetch", lambda root, suite, log: (root / archive.pop(suite)).mkdir())
    found = [ensure_uml_kernel(print, wanted).name for wanted in ("6.12", "6.1", "") * 2]
    assert found == ["6.12.57", "6.1.176", "7.2.7"] * 2


def test_another_version_than_the_chosen_one_is_not_used(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    monkeypatch.setattr(uml_kernel, "_fetch", lambda root, suite, log: (root / "6.12.57").mkdir())
    with pytest.raises(LabError, match=r"no User-Mode Linux 6\.1$"):
        ensure_uml_kernel(print, "6.1")
