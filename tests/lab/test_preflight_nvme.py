"""`hactl preflight` on NVMe over TCP: on a kernel whose nvmet keeps the promise, and on one whose does not."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from hwlab.machines.protocols import Lab
from tests.lab.labs import fresh_lab
from tests.lab.preflight import preflight, start_nodes

pytestmark = [pytest.mark.lab, pytest.mark.long]

OPTIONS = ("--read-mib", "8", "--rounds", "2")


@pytest.fixture
def lab(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Lab]:
    """Two nodes at one namespace; the parameter names a kernel of Debian, or is empty for the lab's own."""
    in_qemu = tmp_path / "pair.toml"
    in_qemu.write_text(f'base = "qemu"\nwithout = ["n3", "c1", "volume"]\nkernel = "{request.param}"\n')
    with fresh_lab("preflightnvme", str(in_qemu) if request.param else "nvmepair") as made:
        start_nodes(made)
        yield made


@pytest.mark.parametrize("lab", [""], indirect=True)
def test_nvmet_of_linux_7_3_keeps_all_but_the_persistence(lab: Lab) -> None:
    code, verdicts, report = preflight(lab.hosts["n1"], lab.disks["v1"].device, *OPTIONS)
    assert code == 5, report
    assert {name for name, verdict in verdicts.items() if verdict == "broken"} <= {"capabilities", "persistence"}
    assert verdicts["fence"] == verdicts["conflict"] == verdicts["operations"] == verdicts["late-writes"] == "kept"
    assert report["left"] == []


@pytest.mark.parametrize("lab", ["6.18"], indirect=True)
def test_nvmet_of_linux_6_18_is_found_not_to_fence(lab: Lab) -> None:
    """A preempt by the holder reports success and does nothing. (That its preempt-and-abort does not wait for writes in
    flight shows only where they are slow: docs/manual/checks.md.)"""
    node, device = lab.hosts["n1"], lab.disks["v1"].device
    code, verdicts, report = preflight(node, device, *OPTIONS)
    assert code == 5, report
    assert verdicts["fence"] == "broken", report
    [found] = [each["found"] for each in report["promises"] if each["promise"] == "fence"]
    assert any("which holds the device, preempts" in line for line in found), found
    add = ["hactl", "volume", "add", "v1", "--address=10.77.1.50/24", "--clients=10.77.1.0/24", "--format", device]
    refused = node.command.run(add, timeout_s=580, check=False)
    assert refused.status != 0 and b"Nothing was written" in refused.stderr, refused.stderr
