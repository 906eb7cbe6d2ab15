"""The main drills on the kernels of Debian 12 and 13, and on a cluster that mixes them as during an upgrade."""

import pytest

from hwlab.cluster.setup import serve, start_cluster, status, wait_for_leader
from hwlab.machines.ssh import in_parallel
from hwlab.machines.topology import HostRole
from tests.lab import test_migrate
from tests.lab.labs import assert_sleepers_valid, assert_valid, fresh_lab

pytestmark = [pytest.mark.lab, pytest.mark.long, pytest.mark.independent]

KERNELS = {"debian12": ("6.1",), "debian13": ("6.12",), "both": ("6.1", "6.12")}
CASES = {
    "default": ("mixed-load", "kill-primary", "sleepers", "planned-move"),
    "nfs3": ("two-failovers",),
    "mirror": ("array-and-node",),
    "migrate": ("migration",),
}
MIXED_CASES = {"default": ("mixed-load", "planned-move")}
"""In each of them, the volume goes to a node with the other kernel."""
SLEEPERS_ROUNDS = 4
"""Each kind of round occurs once."""


@pytest.fixture(scope="module")
def lab(request):
    """The cases of one topology and one choice of kernels share a lab."""
    kernels, topology = request.param.split()
    with fresh_lab("kernels", topology, KERNELS[kernels]) as made:
        wait_for_leader(start_cluster(made, print))
        releases = in_parallel(lambda node: node.sh("uname -r"), made.with_role(HostRole.NODE))
        assert {".".join(release.split(".")[:2]) for release in releases} == set(KERNELS[kernels])
        yield made


def let_next_failover_change_the_kernel(lab):
    """Where the primary and the next node have the same kernel, the volume moves to a node with the other one."""
    serve(lab, print)
    nodes, kernel = lab.with_role(HostRole.NODE), {name: host.kernel for name, host in lab.topology.hosts.items()}
    [volume] = status(nodes)["volumes"]
    others = [node.name for node in nodes if kernel[node.name] != kernel[volume["server"]]]
    if others and volume["next"] not in others:
        nodes[0].sh("hactl volume move v1 $1", others[0], timeout_s=120)


@pytest.mark.parametrize(
    ("lab", "case"),
    [
        pytest.param(f"{kernels} {topology}", case, id=f"{kernels}-{case}")
        for kernels in KERNELS
        for topology, cases in (MIXED_CASES if kernels == "both" else CASES).items()
        for case in cases
    ],
    indirect=["lab"],
    scope="module",
)
@pytest.mark.only(
    *("both-", "mixed-load", "sleepers"),
    *("12-planned-move", "12-two-failovers", "13-kill-primary", "13-array-and-node"),
)
def test_valid(lab, case):
    if case == "migration":
        test_migrate.test_clients_keep_their_mounts_locks_and_writes_through_the_migration_and_a_failover(lab)
    elif case == "sleepers":
        assert_sleepers_valid(lab, SLEEPERS_ROUNDS)
    else:
        let_next_failover_change_the_kernel(lab)
        assert_valid(lab, case)
