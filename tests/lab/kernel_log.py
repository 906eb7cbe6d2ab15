"""A healthy cluster writes nothing to the kernel log."""

import time

from hwlab.machines.protocols import Lab
from hwlab.machines.ssh import in_parallel

WATCH_S = 12
"""This covers six readiness checks, and two rounds of a mirror's labels."""


def assert_kernels_stay_quiet(lab: Lab) -> None:
    """Lines that programs write to the log do not count."""

    def lines() -> set[str]:
        logs = in_parallel(lambda host: (host.name, host.sh("dmesg --facility kern")), list(lab.hosts.values()))
        return {f"{name}: {line}" for name, log in logs for line in log.splitlines()}

    before = lines()
    time.sleep(WATCH_S)
    assert sorted(lines() - before) == []
