"""The volumes of a lab's hactl cluster, and the two events that the benchmark applies to them."""

import ipaddress
import json
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial

from hwlab.bench.measurement import Measurement
from hwlab.bench.pauses import events
from hwlab.bench.site.results import steps_ms
from hwlab.checker.gather import Row
from hwlab.cluster import setup
from hwlab.cluster.client import degraded
from hwlab.cluster.commands import query
from hwlab.errors import LabError
from hwlab.image.package import Release, ensure_package
from hwlab.machines.protocols import Host, Lab, PowerState
from hwlab.machines.topology import HostRole
from hwlab.runner.feed import Feed

FIRST_ADDRESS = 130
"""Further volumes get their floating IPs from this host number on."""


class BenchCluster:
    """The topology's own volume is served at first, and is not mounted."""

    def __init__(self, lab: Lab, measurement: Measurement, release: Release = ensure_package) -> None:
        setup.serve(lab, measurement.log, release)
        assert lab.topology.volume is not None
        self.lab, self._measurement, self._first = lab, measurement, lab.topology.volume
        self.nodes, [self.client] = lab.with_role(HostRole.NODE), lab.with_role(HostRole.CLIENT)
        self.addresses = {self._first.name: self._first.address.partition("/")[0]}
        self.client.sh('umount "$1"', self._first.mount_point)

    def add_volume(self, name: str, luns: Sequence[str], *options: str) -> None:
        network = ipaddress.ip_interface(self._first.address).network
        self.addresses[name] = str(network[FIRST_ADDRESS + len(self.addresses)])
        address, devices = f"{self.addresses[name]}/{network.prefixlen}", [self.lab.disks[lun].device for lun in luns]
        settings = ("--fs", self._first.fs, "--address", address, "--clients", self._first.clients[0], "--format")
        self.hactl("volume", "add", name, *settings, *options, *devices)

    def install(self, release: Release) -> None:
        """Starts the nodes that are off. Those with another build restart their daemons."""
        self.settled()
        if release is not ensure_package:
            setup.allow_older_releases(self.lab, self._measurement.log)
        setup.install(self.nodes, self._measurement.log, release)
        self.settled()

    def hactl(self, *arguments: str, on: Host | None = None) -> str:
        """Runs the command in a waiting process, because a new one would take a second of the guest's CPU."""
        done = query(on or self.running()[0], arguments, events.ANSWER_S)
        if done.status != 0:
            raise LabError(f"hactl {' '.join(arguments)}: {done.stderr.decode(errors='replace')[-400:]}")
        return done.text

    def running(self) -> list[Host]:
        return [node for node in self.nodes if node.power.state() is PowerState.ON]

    def volumes(self) -> Sequence[Row]:
        return list(setup.status(self.nodes).get("volumes", ()))

    def settled(self) -> dict[str, Row]:
        """Starts the nodes that are off. Returns the started volumes once each has all its backups and no problem."""
        for node in self.nodes:
            if node not in self.running():
                node.power.on()
                node.command.wait_reachable(events.ANSWER_S)
        found: dict[str, Row] = {}

        def well() -> bool:
            volumes = self.volumes()
            found.update({volume["name"]: volume for volume in volumes})
            started = [volume for volume in volumes if volume["wanted"] == "started"]
            return len(volumes) == len(self.addresses) and all(map(self._is_well, started))

        try:
            setup.wait_until(well, "all volumes to be served and all nodes to be ready", events.ANSWER_S, every_s=1)
        except LabError as error:
            raise LabError(f"{error}: {[volume['problems'] for volume in found.values()]}") from error
        return {name: volume for name, volume in found.items() if volume["wanted"] == "started"}

    def serve_only(self, names: Sequence[str]) -> None:
        """Volumes take turns, so that a change in the machine's speed affects all of them."""
        started = self.settled().keys()
        for verb, volumes in (("stop", started - names), ("start", names - started)):
            for name in volumes:
                self.hactl("volume", verb, name)
        self.settled()

    def _is_well(self, volume: Row) -> bool:
        backups = len(volume["data_on"] if volume.get("hosts") else self.nodes) - 1
        complete = len(volume["ready"]) == backups and not degraded(volume)
        is_quiet = not (volume.get("comparison") or {}).get("equalizing")  # A new mirror reads both legs once.
        return volume["state"] == "serving" and complete and is_quiet and not volume["problems"]

    @contextmanager
    def loaded(self, names: Sequence[str]) -> Iterator[Feed]:
        with (
            events.mounted(self.client, [self.addresses[name] for name in names]) as points,
            events.load(self.client, points) as feed,
        ):
            yield feed

    def gather(self, names: Sequence[str], on: Host | None = None) -> Host:
        """Moves these volumes to the given node or to the one that has most of them, and returns it."""
        servers = {name: volume["server"] for name, volume in self.settled().items() if name in names}
        primary = on.name if on else max(servers.values(), key=list(servers.values()).count)
        for name in (name for name, server in servers.items() if server != primary):
            self.hactl("volume", "move", name, primary)
        return self.lab.hosts[primary]

    def fail_over(self, row: str, names: Sequence[str]) -> None:
        """The node stays off, because a booting guest takes the CPU from the others."""
        primary = self.gather(names)
        before = self.settled()
        with self.loaded(names) as feed:
            run = events.observe(feed, primary.power.off)
        self.record(row, run, [before[name] for name in names])

    def move(self, row: str, name: str, feed: Feed, *, settle_s: float = events.SETTLE_S) -> None:
        before = self.settled()[name]
        [bystander] = (node for node in self.nodes if node.name not in (before["server"], before["next"]))
        self.hactl("volume", "move", "--help", on=bystander)
        move = partial(self.hactl, "volume", "move", name, before["next"], on=bystander)
        self.record(row, events.observe(feed, move, settle_s=settle_s), [before])

    def record(self, row: str, run: Row, before: Sequence[Row]) -> None:
        """Adds the steps of the volume that came back last. The history gets them shortly after the grace period."""
        old = {volume["name"]: volume for volume in before}
        found: list[Row] = []

        def recorded() -> bool:
            entries = json.loads(self.hactl("history", "--json"))
            takeovers = (entry for entry in entries if "steps" in entry and entry["volume"] in old)
            found[:] = [each for each in takeovers if each["epoch"] > old[each["volume"]]["epoch"]]
            return len(found) >= len(old)

        with suppress(LabError):
            setup.wait_until(recorded, "the history", timeout_s=20, every_s=1)
        moved = sorted(each["volume"] for each in found if each["to"] != old[each["volume"]]["server"])
        problems = [] if moved == sorted(old) else [f"the history shows takeovers of {moved}, not one of each volume"]
        last = max(found, key=lambda each: each["steps"][-1]["end_unix_ms"], default=None)
        steps = {"steps_ms": steps_ms(last) if last else {}, "problems": [*run["problems"], *problems]}
        events.record(self._measurement, row, {**run, **steps})
