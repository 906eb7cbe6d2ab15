"""The named choices of `hactl init --timing`, and the advice for virtual machines."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress

from hactl.cli.hosts.over_ssh import Remote
from hactl.errors import HaError

PROFILES: Mapping[str, Mapping[str, int]] = {
    "physical": {},
    # `hactl config set` can change all of these values in a running cluster.
    "virtual": {"overdue_ms": 5000, "lease_ms": 5900, "daemon_hang_ms": 6000},
    "slow": {
        "heartbeat_ms": 1000,
        "overdue_ms": 3000,
        "lease_ms": 5000,
        "gate_lifetime_s": 3,
        "gate_slack_ms": 500,
        "head_start_ms": 1200,
        "daemon_hang_ms": 15000,
    },
}


def timing_section(profile: str | None) -> str:
    """The defaults get no section, because scripts append their own to the file."""
    values = "".join(f"{name} = {value}\n" for name, value in PROFILES[profile or "physical"].items())
    return values and f"\n[timing]\n# From `hactl init --timing {profile}`: docs/manual/timing.md.\n{values}"


def default_profile(hosts: Sequence[Remote], *, corosync: bool, at_terminal: bool) -> tuple[str, str | None]:
    """Returns the profile and a note. Scripts keep the defaults, because they add timing values that depend on them."""
    virtual = []
    for host in hosts:
        with suppress(HaError):  # The program fails on a physical host.
            host.run("systemd-detect-virt --vm --quiet")
            virtual.append(host.target)
    if not virtual:
        return "physical", None
    found = f"Note: {', '.join(virtual)} {'is a virtual machine' if len(virtual) == 1 else 'are virtual machines'}."
    if corosync:
        return (
            "physical",
            f"{found} The token timeout must exceed the pauses of the hypervisor: docs/recipes/corosync.md",
        )
    if at_terminal:
        return "virtual", f"{found} The timing `virtual` is used, which tolerates pauses of 2 s: docs/manual/timing.md"
    values = " ".join(f"{name}={value}" for name, value in PROFILES["virtual"].items())
    return "physical", (
        f"{found} A pause of 0.3 s, as during a snapshot or backup, can cause a failover.\n"
        "To tolerate pauses of 2 s, at the cost of 2 s more for each failover, run this once the cluster is up:\n"
        f"  hactl config set {values}"
    )
