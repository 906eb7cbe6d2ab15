"""Runs `hactl preflight` on a cluster without a volume."""

from __future__ import annotations

import json
from typing import Any

from hwlab.cluster.setup import start_cluster, wait_for_leader, wait_until
from hwlab.machines.protocols import Host, Lab


class Report(dict[str, Any]):
    """One device of `hactl preflight --json`. In the message of an assertion: what is not as it should be."""

    def __repr__(self) -> str:
        bad = [each for each in self["promises"] if each["verdict"] != "kept"]
        lines = [f"{each['promise']} {each['verdict']}: {line}" for each in bad for line in each["found"]]
        return "\n".join([self["verdict"], *lines, *(f"left: {each}" for each in self["left"])])

    @property
    def verdicts(self) -> dict[str, str]:
        """Promise -> verdict."""
        return {each["promise"]: each["verdict"] for each in self["promises"]}


def start_nodes(lab: Lab) -> None:
    nodes = start_cluster(lab, print)
    wait_for_leader(nodes)
    wait_until(lambda: nodes[0].sh("hactl node list").count("alive") == len(nodes), "all nodes to be alive", 240)


def preflight(node: Host, device: str, *options: str) -> tuple[int, dict[str, str], Report]:
    """Exit code, verdicts by promise, and the device's whole report."""
    done = node.command.run(["hactl", "preflight", device, "--json", *options], timeout_s=580, check=False)
    assert done.status in (0, 3, 5), done.stderr.decode()
    [device_report] = json.loads(done.stdout)["devices"]
    report = Report(device_report)
    return done.status, report.verdicts, report
