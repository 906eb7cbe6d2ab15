"""The life of ordinary hosts with local disks: power losses, reboots, shutdowns and upgrades."""

from dataclasses import replace
from functools import partial

import pytest

from hwlab.cluster.faults import BOOT_S
from hwlab.cluster.setup import serve
from hwlab.machines.topology import QEMU, HostRole
from hwlab.runner.drillfile import LIGHT, LoadSettings
from tests.lab.kernel_log import assert_kernels_stay_quiet
from tests.lab.labs import assert_valid, served_lab
from tests.lab.stock_hosts import assert_clean_status, unlisted_differences
from tests.lab.test_local_disks import assert_legs_equal

pytestmark = [pytest.mark.lab, pytest.mark.long, pytest.mark.independent]
BOOTS = (
    *("local-reboot-alone", "local-shut-down-all"),
    *("local-kill-primary", "local-kill-backup", "local-kill-witness"),
    *("local-reboot-primary", "local-reboot-backup", "local-reboot-witness"),
)
ALL = (*BOOTS, "local-apt-upgrade", "local-key-rotation")
DRILLS = {"debian12": ALL, "debian13": ALL, "vm": BOOTS}
MARKS = {"vm": pytest.mark.alone}
EMULATED = LoadSettings(record_pause_ms=60, stamp_pause_ms=80, names_pause_ms=400, warm_up_records=10)
"""The runner slows this down further. Ten commits a second would take half a core in each emulated server."""


def for_stock_hosts(lab, drill):
    """The steps that wait for a host to boot get the time that a stock host needs. Emulated hosts get it for all."""
    emulated = lab.topology.driver == QEMU

    def is_slow(step):
        return hasattr(step, "expect") and (emulated or step.expect in ("ready", "up"))

    steps = tuple(replace(step, deadline_s=BOOT_S) if is_slow(step) else step for step in drill.step)
    return replace(drill, step=steps, load=EMULATED if emulated else LIGHT)


@pytest.fixture(scope="module")
def lab(request):
    with served_lab(request.param, request.param) as made:
        yield made


@pytest.mark.parametrize(
    ("lab", "case"),
    [
        # pytest would run equal cases together, and boot each lab again for each of them.
        pytest.param(topology, f"{topology} {case}", id=f"{topology}-{case}", marks=MARKS.get(topology, ()))
        for topology, drills in DRILLS.items()
        for case in ("healthy", *drills, "equal-legs")
    ],
    indirect=["lab"],
    scope="module",
)
@pytest.mark.only(
    *("healthy", "equal-legs", "apt-upgrade", "vm-local-kill-primary"),
    *("12-local-reboot-alone", "12-local-kill-primary", "12-local-reboot-backup", "12-local-kill-witness"),
    *("13-local-shut-down-all", "13-local-reboot-primary", "13-local-kill-backup", "13-local-reboot-witness"),
    "13-local-key-rotation",
)
def test_stock_hosts(lab, case):
    case = case.split()[1]
    if case == "healthy":
        serve(lab, print)
        for node in lab.with_role(HostRole.NODE):
            assert int(node.sh("nproc")) == lab.topology.hosts[node.name].cpus
            assert unlisted_differences(lab, node) == []
        assert_clean_status(lab)
        assert_kernels_stay_quiet(lab)
    elif case == "equal-legs":
        assert not any("status=11/SEGV" in node.console() for node in lab.with_role(HostRole.NODE))
        assert_legs_equal(lab)
        assert_clean_status(lab)
    else:
        assert_valid(lab, case, adapt=partial(for_stock_hosts, lab))
