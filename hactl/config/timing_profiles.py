"""The named choices of `hactl init --timing`, and the advice for virtual machines."""

from __future__ import annotations

from collections.abc import Mapping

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
GUEST_RISK = "a pause of 0.3 s, as during a snapshot or backup, can cause a failover"
GUEST_COMMAND = "hactl config set " + " ".join(f"{name}={value}" for name, value in PROFILES["virtual"].items())


def timing_section(profile: str) -> str:
    """The defaults get no section, because scripts append their own to the file."""
    values = "".join(f"{name} = {value}\n" for name, value in PROFILES[profile].items())
    return values and f"\n[timing]\n# From `hactl init --timing {profile}`: docs/manual/timing.md.\n{values}"
