"""Bring a lab, from whatever state it is in, to "cluster running, volume served, client has it mounted".

Each step looks at what is there and does what is missing, so `serve` both sets up a new lab and heals one after
a drill. Nothing here knows which driver is below.
"""

from __future__ import annotations

import json
import shlex
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from hwlab.cluster import host_faults, local_disks, service_faults, stock_hosts, users
from hwlab.cluster.client import degraded
from hwlab.cluster.commands import query
from hwlab.cluster.faults import BOOT_S, DAEMON, NODEWATCH, without_lag
from hwlab.errors import LabError
from hwlab.image.package import MODULES_DIR, Release, ensure_package
from hwlab.machines import bmc
from hwlab.machines.protocols import Host, Lab, LinkStatus, PowerState
from hwlab.machines.ssh import in_parallel
from hwlab.machines.topology import CLIENTS, LAN, NVME, SAN, HostRole, LabVolume, Topology
from hwlab.paths import MODULES_ROOT, LogFunction
from hwlab.scripts.netns_client import STATD

CONFIG = "/etc/hactl/hactl.toml"
KEY = "/etc/hactl/cluster.key"
METRICS_PORT = 9747
CLUSTER = "demo"
COROSYNC = "corosync"

HANDLES_FORMAT = 13
"""The format of a label that has a handle generation."""

# On the first node, files for what was created already: an empty list of volumes may mean "not found yet".
MARKER_DIR = "/var/lib/hwlab"

LUN_TIMEOUT_S = 60.0
START_S = 180.0
"""On a machine that has little time for the lab, the three nodes start their daemons in a minute."""
SERVING_TIMEOUT_S = 120.0
# The first Python of an emulated processor that has just booted.
STATUS_TIMEOUT_S = 120.0
STATUS_LAG_S = 1.0
"""With the default timing, every node's status shows a fault after this time."""
DROP_TIMING = r"sed -i '/^\[timing\]$/,/^$/d'"
"""`hactl init` takes the lab's hosts for virtual machines, but only the topology chooses their timing."""


def serve(lab: Lab, log: LogFunction, release: Release = ensure_package) -> None:
    """Undo all faults, then do every step that is not done yet.

    LabError (LabLost where a host does not answer) names the step that failed, and what it saw.
    """
    volume = lab.topology.volume
    if volume is None or not lab.with_role(HostRole.NODE):
        raise LabError(f"topology {lab.topology.name} has no [volume] or no nodes: nothing to serve")
    started = time.monotonic()
    undo_faults(lab, log)
    if release is not ensure_package:
        allow_older_releases(lab, log)
    nodes = start_cluster(lab, log, release)
    for name in lab.topology.witness:
        once(nodes, f"witness-{name}", ["hactl", "witness", "add", lab.disks[name].device], log)
    if volume.user:
        in_parallel(lambda host: users.create(host, volume.user), [*nodes, *lab.with_role(HostRole.CLIENT)])
    add_volume(lab, volume, nodes, log)
    wait_until_serving(volume, nodes, since_s=started)
    if volume.user:
        users.admit(lab.hosts[status(nodes)["volumes"][0]["server"]], f"/srv/{volume.name}/export")
    in_parallel(lambda client: mount(client, volume), lab.with_role(HostRole.CLIENT))
    log(f"cluster: volume {volume.name} is served and mounted [{time.monotonic() - started:.1f} s]")


def allow_older_releases(lab: Lab, log: LogFunction) -> None:
    """Follows the steps before a downgrade, if the build under test has created the volumes. No program may
    be using them, because the clients mount again."""
    nodes = [host for host in lab.with_role(HostRole.NODE) if host.power.state() is PowerState.ON]
    volume, clients = lab.topology.volume, lab.with_role(HostRole.CLIENT)
    if not nodes or nodes[0].command.run(["test", "-e", CONFIG], check=False).status != 0:
        return
    for row in status(nodes).get("volumes", []):
        if row.get("label_format", 0) < HANDLES_FORMAT:
            continue
        log(f"cluster: giving volume {row['name']} the file handles of older releases")
        unmount = f"! mountpoint --quiet --nofollow /mnt/{row['name']} || umount /mnt/{row['name']}"
        for client in clients:
            client.sh(unmount, timeout_s=START_S)
        for words in ("stop", "reset-handles --yes", *["start"] * (row["wanted"] == "started")):
            lab.hosts[row["server"] or nodes[0].name].sh(f"hactl volume {words} {row['name']}", timeout_s=2 * START_S)
        if volume is not None and volume.name == row["name"] and row["wanted"] == "started":
            wait_until_serving(volume, nodes)
            for client in clients:
                mount(client, volume)


def start_cluster(lab: Lab, log: LogFunction, release: Release = ensure_package) -> list[Host]:
    """All hosts up, hactl installed and configured, its daemons started. Returns the cluster's nodes."""
    installed, voters = lab.with_role(HostRole.NODE), lab.with_role(HostRole.VOTER)
    nodes = [host for host in installed if host.name not in lab.topology.spare]
    lab.up(log)
    if lab.topology.standby:
        # A disk's link leads to a single path until udev has read its multipath map. If that map began with the
        # standby path, the read waits until multipathd gives up on udev and adds the other paths.
        settle = "systemctl is-system-running --wait; udevadm settle --timeout=90"
        in_parallel(lambda node: node.sh(settle, timeout_s=150), nodes)
    undo_commands(lab)
    install([*installed, *voters], log, release)
    stock_hosts.log_in_to_targets(lab)
    wait_for_disks(lab, installed)
    local_disks.create_fallible_disks(lab)
    configure(lab, [*nodes, *voters], log)
    if lab.topology.engine == COROSYNC:
        start_corosync(nodes, log)
    in_parallel(start_daemons, [*nodes, *voters])
    return nodes


def undo_faults(lab: Lab, log: LogFunction) -> None:
    """Thaw what is frozen and heal every cut. Hosts that are off are for `Lab.up`."""
    for host in lab.hosts.values():
        if host.power.state() is PowerState.PAUSED:
            log(f"cluster: resuming {host.name}")
            host.power.resume()
        if host.power.state() is not PowerState.OFF:
            for network, link in host.links.items():
                if link.state() is LinkStatus.CUT:
                    log(f"cluster: healing {host.name}'s link to {network}")
                    link.heal()


def undo_commands(lab: Lab) -> None:
    """Undo what faults did on the hosts themselves: filters, interfaces, load, clocks, frozen or full file systems."""

    def on(host: Host) -> None:
        if host.role is HostRole.TARGET:
            host.sh(host_faults.ANSWER_FOREIGN_LUN)
        elif host.role is HostRole.CLIENT:
            host.sh(without_lag(host) + service_faults.RELIEVE)
        elif host.role in (HostRole.NODE, HostRole.VOTER):
            on_node(host)

    def on_node(host: Host) -> None:
        names = {network: host.interfaces.get(network, network) for network in host.links}
        script = "".join(host_faults.unfiltered(names[network]) for network in (LAN, CLIENTS) if network in names)
        script += "".join(service_faults.full_speed(names[san]) for san in lab.topology.sans if san in names)
        script += service_faults.interface_up(names[CLIENTS]) if CLIENTS in names else ""
        if host.partner:
            script += "".join(host_faults.unfiltered(names[san]) for san in lab.topology.sans) + local_disks.MEND
        script += local_disks.RELEASE_MEMORY + host_faults.FREE_ROOT + host_faults.REVIVE_NODEWATCH
        script += host_faults.FEED_CONTROLLER
        host.sh(script + service_faults.THAW + host_faults.IDLE + host_faults.TRUE_CLOCKS)

    in_parallel(on, lab.hosts.values())


def install(nodes: Sequence[Host], log: LogFunction, release: Release = ensure_package) -> None:
    """Bring hactl's package on every node up to date; it restarts running daemons."""
    package = release(log)
    in_parallel(lambda host: package.install(host, log), nodes)


def install_test_tools(nodes: Sequence[Host]) -> None:
    """What tests of fencing run on the nodes themselves: `fencing.testing`, which is in no package."""
    tools = (MODULES_ROOT / "fencing/testing").glob("*.py")
    files = {f"{MODULES_DIR}/fencing/testing/{path.name}": path for path in tools}
    in_parallel(lambda host: host.command.put(files), nodes)


def wait_for_disks(lab: Lab, nodes: Sequence[Host]) -> None:
    """Every node sees every shared disk under its name.

    A name can be missing although the disk is there: udev removes it if it reads the disk while the storage network is
    cut, and no event makes it look again.
    """
    devices = [disk.device for disk in lab.disks.values()]
    tests = " && ".join([f"[ -b {shlex.quote(device)} ]" for device in devices] + paths_up(lab.topology)) or "true"
    # Events that pile up for many disks would keep a guest busy for minutes.
    trigger = "udevadm trigger --subsystem-match=block"
    limit_s = max(LUN_TIMEOUT_S, 4.0 * len(devices))
    settle = f"udevadm settle --timeout={max(10, 2 * len(devices))}"
    script = f"until {tests}; do {settle}; {tests} || {{ {trigger}; sleep 0.5; }}; done"

    def on(host: Host) -> None:
        argv = ["timeout", f"{limit_s:g}", "sh", "-c", script]
        if host.command.run(argv, timeout_s=limit_s + 10, check=False).status != 0:
            raise LabError(
                f"{host.name} does not see {', '.join(devices)} after {limit_s:g} s: "
                f"look at `journalctl -u iscsid -u hwlab-nvme` there and at hwlab-target.service on the target"
            )

    in_parallel(on, nodes)


def paths_up(topology: Topology) -> list[str]:
    """Shell tests for all of several paths: a fault that takes one away must not take the last one."""
    if topology.transport == NVME:
        live = "grep -lx live /sys/class/nvme/nvme*/state | wc -l"
        return [f'[ "$({live})" -ge {len(topology.portals())} ]']
    if not topology.multipath:
        return []
    targets = [host.name for host in topology.with_role(HostRole.TARGET)]
    number = sum(len(topology.luns_of(target)) * len(topology.portals(target)) for target in targets)
    return [f'[ "$(cat /sys/class/block/sd*/device/state | grep -c running)" -ge {number} ]']


def configure(lab: Lab, nodes: Sequence[Host], log: LogFunction) -> None:
    """One configuration and one key on all nodes: those that some have already, or new ones made by the first node."""

    def read(host: Host) -> tuple[bytes, bytes] | None:
        files = [host.command.run(["cat", path], check=False) for path in (CONFIG, KEY)]
        return None if any(file.status for file in files) else (files[0].stdout, files[1].stdout)

    found = in_parallel(read, nodes)
    if not any(found):
        log(f"cluster: configuring {', '.join(host.name for host in nodes)}")
        nodes[0].command.run(init_argv(lab.topology, nodes), timeout_s=START_S)
        script = f"cat >>{CONFIG}" if lab.topology.engine == COROSYNC else f"{DROP_TIMING} {CONFIG} && cat >>{CONFIG}"
        nodes[0].command.run(["sh", "-c", script], input=further_sections(lab.topology).encode())
        for host in nodes:
            if host.role is HostRole.VOTER:
                nodes[0].command.run(["sed", "-i", f'/^name = "{host.name}"$/a votes_only = true', CONFIG])
            if host.name in lab.topology.non_voters:
                nodes[0].command.run(["sed", "-i", f'/^name = "{host.name}"$/a voter = false', CONFIG])
        found[0] = read(nodes[0])
    existing = {each for each in found if each}
    if len(existing) != 1:
        raise LabError("the nodes have different configurations, or none: take the lab down and up again")
    [(config, key)] = existing
    configured = {host.name for host, present in zip(nodes, found, strict=True) if present}

    def complete(host: Host) -> None:
        if host.name not in configured:
            host.command.put({CONFIG: config})
            host.command.put({KEY: key}, mode=0o600)
            host.command.run(["sync"])
        if lab.topology.bmc is not None:
            host.command.put({bmc.SECRET: f"{bmc.password(lab.name)}\n".encode()}, mode=0o600)

    in_parallel(complete, nodes)


def init_argv(topology: Topology, nodes: Sequence[Host]) -> list[str]:
    """Nodes are numbered by their place in the topology, from 1."""
    argv = ["hactl", "init", CLUSTER, "--metrics-port", str(METRICS_PORT)]
    for number, host in enumerate(nodes, start=1):
        argv += ["--node", f"{host.name}={number},{host.addresses[LAN]}"]
    argv += ["--engine", topology.engine] if topology.engine else []
    argv += ["--floating-ip-link", topology.link] if topology.link else []
    argv += ["--token", str(topology.token_ms)] if topology.token_ms else []
    for name in topology.witness:
        argv += ["--witness", topology.luns[name].wwid]
    return argv


def further_sections(topology: Topology) -> str:
    """What hactl.toml has beyond what `hactl init` writes."""
    timing = "".join(f"{name} = {value}\n" for name, value in topology.timing.items())
    return (f"\n[timing]\n{timing}" if timing else "") + bmc.configuration(topology) + f"\n{topology.sections}"


def start_corosync(nodes: Sequence[Host], log: LogFunction) -> None:
    # Enabling is the last step: where the unit is enabled, everything before was done.
    script = (
        f"systemctl is-enabled --quiet {COROSYNC} || {{ hactl corosync-conf >/dev/null && "
        f"systemctl restart {COROSYNC} && systemctl --quiet enable {COROSYNC} && sync; }}; systemctl start {COROSYNC}"
    )
    log("cluster: corosync is the engine")
    in_parallel(lambda host: host.sh(script, timeout_s=START_S), nodes)


def start_daemons(host: Host) -> None:
    """Node watch and hactld; on a voter node watch alone."""
    units = NODEWATCH if host.role is HostRole.VOTER else f"{NODEWATCH} {DAEMON}"
    enabled = " && ".join(f"[ -L /etc/systemd/system/multi-user.target.wants/{unit} ]" for unit in units.split())
    # A reload would take a guest a second. SIGCONT is for a drill that stopped the daemons with a signal.
    enable = f"{enabled} || {{ systemctl --quiet --no-reload enable {units} && sync; }}"
    host.sh(f"{enable}; systemctl start {units}; systemctl kill --signal=CONT {units}", timeout_s=START_S)


def wait_for_leader(nodes: Sequence[Host]) -> None:
    """Every hactld answers and sees a leader."""

    def led(host: Host) -> None:
        wait_until(lambda: bool(status([host]).get("leader")), f"hactld of {host.name} to see a leader", START_S)

    try:
        in_parallel(led, nodes)
    except LabError as error:
        argv = ["journalctl", "--no-pager", "--lines=6", "--unit", NODEWATCH, "--unit", DAEMON]
        journals = "\n".join(host.command.run(argv, check=False).text for host in nodes)
        raise LabError(f"{error}\n{journals}") from error


def once(nodes: Sequence[Host], what: str, argv: Sequence[str], log: LogFunction) -> None:
    """Run a command on the first node, once in the life of a lab."""
    marker = f"{MARKER_DIR}/{what}"
    if nodes[0].command.run(["test", "-e", marker], check=False).status != 0:
        wait_for_leader(nodes)
        log(f"cluster: {shlex.join(argv)}")
        nodes[0].command.run(argv, timeout_s=2 * START_S)
        nodes[0].sh(f"mkdir -p {MARKER_DIR} && touch {marker} && sync")


def add_volume(lab: Lab, volume: LabVolume, nodes: Sequence[Host], log: LogFunction) -> None:
    """Format the disk and make it a volume."""
    argv = ["hactl", "volume", "add", volume.name, *(lab.disks[lun].device for lun in volume.luns)]
    if volume.stack == "mirror":
        argv.insert(-1, "--witness")
    if volume.local_disks:
        argv += [*volume.local_disks, "--witness", volume.witness_node]
        argv += ["--storage-network", str(lab.topology.networks[SAN])] if SAN in lab.topology.networks else []
    argv += ["--stack", volume.stack] if volume.stack else []
    argv += ["--snapshot-space", str(volume.snapshot_percent)] if volume.snapshot_percent else []
    argv += ["--snapshots"] if volume.snapshots else []
    argv += ["--nfs-versions", volume.versions] if volume.versions else []
    argv += ["--fs", volume.fs, "--address", volume.address]
    for cidr in volume.clients:
        argv += ["--clients", cidr]
    # nvmet and tgt forget reservations when they lose power: `volume add` refuses that, unless it is accepted.
    argv += ["--accept-risk"] if lab.topology.transport == NVME or lab.topology.tgt or volume.fs == "xfs" else []
    argv += ["--lease-s", str(volume.lease_s), "--grace-s", str(volume.grace_s), "--format"]
    once(nodes, volume.name, argv, log)


def wait_until_serving(volume: LabVolume, nodes: Sequence[Host], since_s: float | None = None) -> None:
    """The volume is served, and every node could take it over.

    Only a status that shows everything done to the cluster until now counts, or until the monotonic time `since_s`.
    """
    time.sleep(STATUS_LAG_S if since_s is None else max(since_s + STATUS_LAG_S - time.monotonic(), 0))

    # The node with only a mirror witness has the most time to answer.
    nodes = sorted(nodes, key=lambda node: node.name != volume.witness_node)

    def well() -> bool:
        now = status(nodes)
        mine = [each for each in now.get("volumes", []) if each["name"] == volume.name]
        if mine and mine[0].get("wanted") == "stopped":
            nodes[0].command.run(["hactl", "volume", "start", volume.name], timeout_s=90, check=False)
            return False
        ready = bool(mine) and all(node["ready"] for node in now["nodes"])
        if ready and (mine[0].get("comparison") or {}).get("equalizing"):
            return False
        return ready and mine[0]["state"] == "serving" and not degraded(mine[0])

    timeout_s, every_s = (BOOT_S, 1.0) if volume.local_disks else (SERVING_TIMEOUT_S, 0.2)
    try:
        wait_until(well, f"volume {volume.name} to be served and all nodes to be ready", timeout_s, every_s)
    except LabError as error:
        shown = nodes[0].command.run(["hactl", "status"], check=False)
        raise LabError(f"{error}\n{shown.text}{shown.stderr.decode(errors='replace')}") from error


def status(nodes: Sequence[Host]) -> Mapping[str, Any]:
    """`hactl status --json` of the first node that answers; empty if none does. A node that has just booted lists
    problems and no volume yet, so the others are asked too."""
    first: Mapping[str, Any] = {}
    for host in nodes:
        result = query(host, ["status", "--json"], STATUS_TIMEOUT_S)
        if result.status == 0:
            answer: Mapping[str, Any] = json.loads(result.stdout)
            if answer["volumes"] or not answer["problems"]:
                return answer
            first = first or answer
    return first


def start_statd(client: Host) -> None:
    """Starts rpcbind and rpc.statd as the unit `hwlab-statd`, unless they run."""
    start = 'mkdir -p /run/rpcbind && systemd-run --quiet --collect --unit=hwlab-statd sh -c "$1"'
    answers = "rpcinfo -T udp 127.0.0.1 status 1 >/dev/null 2>&1"
    client.sh(f"{answers} || {{ {start} && until {answers}; do sleep 0.1; done; }}", STATD)


def mount(client: Host, volume: LabVolume) -> None:
    """The mount is hard: the client waits for as long as a takeover takes."""
    if volume.mount_version == "3":
        start_statd(client)
    point, source = shlex.quote(volume.mount_point), shlex.quote(volume.source)
    mount = f"mkdir -p {point} && mount -t nfs -o vers={volume.mount_version},hard {source} {point}"
    client.sh(f"mountpoint --quiet --nofollow {point} || {{ {mount}; }}")


def wait_until(condition: Callable[[], bool], what: str, timeout_s: float = 60.0, every_s: float = 0.2) -> None:
    """Poll a condition; LabError names what was waited for."""
    deadline = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() > deadline:
            raise LabError(f"waited {timeout_s:g} s for {what}")
        time.sleep(every_s)
