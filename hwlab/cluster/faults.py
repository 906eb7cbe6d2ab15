"""What a drill or an operator can do to a host, by name."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass

from hwlab.cluster import host_faults, local_disks, service_faults, stock_hosts
from hwlab.errors import LabError
from hwlab.image.package import Release, ensure_package, ensure_previous
from hwlab.machines.protocols import Host, Link, PowerState
from hwlab.machines.topology import CLIENTS, LAN, MGMT, SAN, HostRole

DAEMON = "hactld.service"
NODEWATCH = "hactl-nodewatch.service"
SHUTDOWN_S = 150.0
BOOT_S = 450.0


@dataclass(frozen=True, slots=True)
class FaultKind:
    """A fault or a repair. `undo` names the kind that reverses it."""

    description: str
    apply: Callable[[Host], object]
    undo: str | None = None


def inject(kind: str, host: Host) -> None:
    """Returns when it has taken effect. LabError for an unknown kind, or where the host has nothing to apply it to."""
    if kind not in FAULTS:
        raise LabError(f"unknown fault {kind!r}: take one of {', '.join(FAULTS)}")
    FAULTS[kind].apply(host)


def _run(*argv: str) -> Callable[[Host], object]:
    return lambda host: host.command.run(argv, timeout_s=60)


def _install(package: Release, *, again: bool = False) -> Callable[[Host], object]:
    def unheard(text: str) -> None:
        """The drill itself tells what it does."""

    return lambda host: package(unheard).install(host, unheard, again=again)


def _script(text: str) -> Callable[[Host], object]:
    return lambda host: host.sh(text)


def _script_on_target(text: str) -> Callable[[Host], object]:
    def apply(host: Host) -> None:
        if host.role is not HostRole.TARGET:
            raise LabError(f"{host.name} is no target")
        host.sh(text)

    return apply


def _on_interfaces(host: Host, networks: Sequence[str], make: Callable[[str], str]) -> None:
    """Run a script that is made for the name of the host's interface, for each of these networks."""
    for network in networks:
        _link(host, network)
        host.sh(make(host.interfaces.get(network, network)))


def _script_for_lan(make: Callable[[str], str]) -> Callable[[Host], object]:
    return lambda host: _on_interfaces(host, _service_networks(host), make)


def _script_for_clients(make: Callable[[str], str]) -> Callable[[Host], object]:
    return lambda host: _on_interfaces(host, [CLIENTS], make)


def _script_for_storage(make: Callable[[str], str]) -> Callable[[Host], object]:
    return lambda host: _on_interfaces(host, _sans(host) or [SAN], make)


def _service_networks(host: Host) -> list[str]:
    """The networks of heartbeats and clients: one, or two in a topology that separates them."""
    return [network for network in (LAN, CLIENTS) if network in host.links] or [LAN]


def _link(host: Host, network: str) -> Link:
    if network not in host.links:
        raise LabError(f"{host.name} is not on network {network!r}")
    return host.links[network]


def _storage_links(host: Host) -> list[Link]:
    """In the topology's order; at least one."""
    return [_link(host, network) for network in _sans(host) or [SAN]]


def _sans(host: Host) -> list[str]:
    return [network for network in host.links if network.startswith(SAN)]


def _last_path(host: Host) -> str:
    """The storage network that `cut-path` and `renew-path` are about."""
    sans = _sans(host)
    if len(sans) < 2:
        raise LabError(f"{host.name} has one path to the storage at most: take a topology with two")
    return sans[-1]


def _cut_storage(host: Host) -> None:
    for link in _storage_links(host):
        link.cut()


def _hang_storage(host: Host) -> None:
    host.sh(host_faults.PATIENT_SESSIONS)
    _cut_storage(host)


def _heal_storage(host: Host) -> None:
    for link in _storage_links(host):
        link.heal()


def _cut_lan(host: Host) -> None:
    for network in _service_networks(host):
        _link(host, network).cut()


def _heal_lan(host: Host) -> None:
    for network in _service_networks(host):
        _link(host, network).heal()
    _script_for_lan(host_faults.unfiltered)(host)


def _cut_from_nodes(host: Host) -> None:
    if not host.peers:
        raise LabError(f"{host.name} has no other nodes to be cut from")
    _on_interfaces(host, [LAN], lambda interface: host_faults.cut_from(interface, host.peers))


def _cut_from_partner(host: Host, networks: Sequence[str]) -> None:
    if not host.partner:
        raise LabError(f"{host.name} has no leg of a mirror on local disks")
    for network in networks:
        host.sh(host_faults.cut_from(host.interfaces.get(network, network), [host.partner[network]]))


def _foreign_lun(host: Host) -> None:
    host.sh(host_faults.FOREIGN_LUN if host.role is HostRole.TARGET else host_faults.FOREIGN_LOGIN)


def _renew_path(host: Host) -> None:
    host.sh(host_faults.renewed_session(_last_path(host)))


def _addresses_by_interface(host: Host) -> dict[str, str]:
    """Returns the host's addresses, except the one for ssh."""
    return {host.interfaces.get(name, name): address for name, address in host.addresses.items() if name != MGMT}


def _lag(host: Host) -> None:
    for interface, address in _addresses_by_interface(host).items():
        host.sh(service_faults.lagging(interface, address))


def without_lag(host: Host) -> str:
    """Returns the script that undoes the fault `lag`."""
    return "".join(map(service_faults.full_speed, _addresses_by_interface(host)))


def _reboot(host: Host) -> None:
    # The connection may end before the command's status arrives.
    host.command.run(["systemctl", "--no-block", "reboot"], check=False)
    host.command.forget()


def _reboot_and_wait(host: Host) -> None:
    read_boot = ["cat", "/proc/sys/kernel/random/boot_id"]
    before = host.command.run(read_boot).text
    _reboot(host)
    deadline = time.monotonic() + SHUTDOWN_S + BOOT_S
    while time.monotonic() < deadline:
        with suppress(LabError):
            if host.command.run(read_boot).text != before:
                return
        host.command.forget()
        time.sleep(2)
    raise LabError(f"{host.name} has not booted {SHUTDOWN_S + BOOT_S:g} s after `systemctl reboot`")


def _upgrade(package: str) -> FaultKind:
    return FaultKind(f"upgrade {package} with apt", lambda host: stock_hosts.upgrade(host, package))


def _shut_down(host: Host) -> None:
    host.command.run(["systemctl", "--no-block", "poweroff"], check=False)
    deadline = time.monotonic() + SHUTDOWN_S
    while host.power.state() is not PowerState.OFF:
        if time.monotonic() > deadline:
            raise LabError(f"{host.name} still runs {SHUTDOWN_S:g} s after `systemctl poweroff`")
        time.sleep(0.2)
    host.command.forget()


FAULTS = {
    "kill": FaultKind("power loss: nothing is flushed", lambda host: host.power.off(), undo="power-on"),
    "power-on": FaultKind("start a host that is off", lambda host: host.power.on()),
    "pause": FaultKind("freeze the host, including its pending I/O", lambda host: host.power.pause(), undo="resume"),
    "resume": FaultKind("undo pause", lambda host: host.power.resume()),
    "reboot": FaultKind("reboot cleanly", _reboot),
    "reboot-and-wait": FaultKind("as reboot, and wait until the host is back", _reboot_and_wait),
    "shut-down": FaultKind("shut down cleanly, and wait until the host is off", _shut_down, undo="power-on"),
    "delay-rejoin": FaultKind(
        f"node watch starts {host_faults.REJOIN_S} s late after the next boot", _script(host_faults.DELAY_REJOIN)
    ),
    # The service network: heartbeats and clients.
    "cut": FaultKind("the host loses the service network", _cut_lan, undo="heal"),
    "cut-in": FaultKind("as cut, but incoming packets only", _script_for_lan(host_faults.cut_in), undo="heal"),
    "cut-out": FaultKind("as cut, but outgoing packets only", _script_for_lan(host_faults.cut_out), undo="heal"),
    "cut-from-nodes": FaultKind("as cut, but only to and from the other nodes", _cut_from_nodes, undo="heal"),
    "lossy": FaultKind(
        f"{host_faults.LOSS_PERCENT} % packet loss on the service network, in both directions",
        _script_for_lan(host_faults.lossy),
        undo="heal",
    ),
    "heal": FaultKind("undo the faults of the service network", _heal_lan),
    # A client network that carries no heartbeats.
    "clients-down": FaultKind(
        "the interface on the client network is set down",
        _script_for_clients(service_faults.interface_down),
        undo="clients-up",
    ),
    "clients-unplug": FaultKind(
        "that interface loses its carrier", _script_for_clients(service_faults.carrier_lost), undo="clients-up"
    ),
    "clients-up": FaultKind("undo clients-down and clients-unplug", _script_for_clients(service_faults.interface_up)),
    # The service on the primary. Where there is no undo, hactl has to repair the damage.
    "stop-nfsd": FaultKind("stop all nfsd threads of the served volumes", _script(service_faults.STOP_NFSD)),
    "delete-link": FaultKind("delete the link of the floating IP", _script(service_faults.DELETE_LINK)),
    "link-down": FaultKind("set the link of the floating IP down", _script(service_faults.LINK_DOWN)),
    "remove-address": FaultKind("remove the floating IP from its link", _script(service_faults.REMOVE_ADDRESS)),
    "remove-routes": FaultKind("remove the routes of that link", _script(service_faults.REMOVE_ROUTES)),
    "kill-recorder": FaultKind("SIGKILL to hactl-recorder", _script(service_faults.KILL_RECORDER)),
    "freeze-fs": FaultKind("fsfreeze the served file systems", _script(service_faults.FREEZE), undo="thaw-fs"),
    "thaw-fs": FaultKind("undo freeze-fs", _script(service_faults.THAW)),
    "hang-files": FaultKind(
        "requests for the files that were changed last hang in the kernel, while the disks answer",
        _script(service_faults.HANG),
        undo="unhang-files",
    ),
    "unhang-files": FaultKind("undo hang-files", _script(service_faults.UNHANG)),
    "saturate": FaultKind(
        f"client: {service_faults.SATURATING_WRITERS} processes write synchronously, as fast as they can",
        _script(service_faults.SATURATE),
        undo="relieve",
    ),
    "relieve": FaultKind("undo saturate", _script(service_faults.RELIEVE)),
    "lag": FaultKind(
        f"client: delay its packets by {service_faults.LAG_MS} ms, so that the lock contender reaches a server first",
        _lag,
        undo="no-lag",
    ),
    "no-lag": FaultKind("undo lag", lambda host: host.sh(without_lag(host))),
    # The storage networks.
    "cut-storage": FaultKind("the host loses every storage network", _cut_storage, undo="heal-storage"),
    "hang-storage": FaultKind("as cut-storage, but commands hang (iSCSI)", _hang_storage, undo="heal-storage"),
    "cut-path": FaultKind(
        "the host loses the last of several storage networks",
        lambda host: _link(host, _last_path(host)).cut(),
        "heal-storage",
    ),
    "heal-storage": FaultKind("undo cut-storage, hang-storage and cut-path", _heal_storage),
    "slow-storage": FaultKind(
        "the host writes to its storage at 100 Mbit/s, with 20 ms of latency",
        _script_for_storage(service_faults.slow_storage),
        undo="fast-storage",
    ),
    "fast-storage": FaultKind("undo slow-storage", _script_for_storage(service_faults.full_speed)),
    "renew-path": FaultKind("log the last path's iSCSI session out, and in with another ISID", _renew_path),
    # A mirror on local disks.
    "cut-replication": FaultKind(
        "the server loses the other server on the storage network",
        lambda host: _cut_from_partner(host, _sans(host)),
        undo="heal-partner",
    ),
    "cut-partner": FaultKind(
        "as cut-replication, and also on the network of the heartbeats",
        lambda host: _cut_from_partner(host, [LAN, *_sans(host)]),
        undo="heal-partner",
    ),
    "heal-partner": FaultKind(
        "undo cut-replication and cut-partner",
        lambda host: _on_interfaces(host, [LAN, *_sans(host)], host_faults.unfiltered),
    ),
    "fail-disk": FaultKind(f"all I/O to {local_disks.FALLIBLE} fails", _script(local_disks.FAIL), undo="mend-disk"),
    "hang-disk": FaultKind("that disk stops answering", _script(local_disks.HANG), undo="mend-disk"),
    "slow-disk": FaultKind(
        f"that disk needs {local_disks.SLOW_MS} ms for each request", _script(local_disks.SLOW), undo="mend-disk"
    ),
    "spoil-disk": FaultKind(
        "that disk fails in one block of the ext4 journal", _script(local_disks.FAIL_IN_JOURNAL), undo="mend-disk"
    ),
    "unplug-disk": FaultKind(
        f"{local_disks.PLUGGABLE} leaves its bus, and returns under another name",
        _script(local_disks.UNPLUG),
        undo="mend-disk",
    ),
    "mend-disk": FaultKind("undo the faults of a local disk", _script(local_disks.MEND)),
    "squeeze-memory": FaultKind(
        f"occupy all but {local_disks.SPARE_MIB} MiB of the available memory",
        _script(local_disks.SQUEEZE_MEMORY),
        undo="release-memory",
    ),
    "release-memory": FaultKind("undo squeeze-memory", _script(local_disks.RELEASE_MEMORY)),
    # Other LUNs, and the target itself.
    "foreign-lun": FaultKind("target: export a working LUN that is not a volume; node: scan for it", _foreign_lun),
    "hang-foreign-lun": FaultKind(
        "target: that LUN stops answering", _script_on_target(host_faults.HANG_FOREIGN_LUN), undo="foreign-lun"
    ),
    "volatile": FaultKind(
        "target: the next power loss loses all reservations", _script_on_target(host_faults.VOLATILE), undo="persistent"
    ),
    "persistent": FaultKind("undo volatile", _script_on_target(host_faults.PERSISTENT)),
    # Processor and clocks.
    "busy": FaultKind("overload every CPU", _script(host_faults.BUSY), undo="idle"),
    "idle": FaultKind("undo busy", _script(host_faults.IDLE)),
    "clock-fast": FaultKind(
        f"all clocks run {host_faults.DRIFT_PERCENT} % fast",
        _script(host_faults.clock_rate(host_faults.DRIFT_PERCENT)),
        undo="clock-true",
    ),
    "clock-slow": FaultKind(
        f"all clocks run {host_faults.DRIFT_PERCENT} % slow",
        _script(host_faults.clock_rate(-host_faults.DRIFT_PERCENT)),
        undo="clock-true",
    ),
    "clock-true": FaultKind("undo clock-fast and clock-slow", _script(host_faults.clock_rate(0))),
    # The root file system, which holds the state of the daemons.
    "fill-root": FaultKind(
        "fill the root file system, also for root", _script(host_faults.FILL_ROOT), undo="free-root"
    ),
    "free-root": FaultKind("undo fill-root", _script(host_faults.FREE_ROOT)),
    "stall-root": FaultKind(
        f"drop the page cache, and stall the system disk for {host_faults.ROOT_STALL_S} s",
        _script(host_faults.STALL_ROOT),
        undo="await-root",
    ),
    "await-root": FaultKind(
        "wait for the end of stall-root",
        lambda host: host.sh(host_faults.AWAIT_ROOT, timeout_s=2 * host_faults.ROOT_STALL_S),
    ),
    # The daemons.
    "stop-daemon": FaultKind("stop hactld cleanly", _run("systemctl", "stop", DAEMON), undo="start-daemon"),
    # In this order: `systemctl stop` makes a job for each in turn, and the node watch's brings hactl-drain first.
    "stop-node": FaultKind(
        "stop hactl-nodewatch and hactld cleanly, as a shutdown does",
        _run("systemctl", "stop", NODEWATCH, DAEMON),
        undo="start-daemon",
    ),
    "start-daemon": FaultKind("start hactld and hactl-nodewatch", _run("systemctl", "start", NODEWATCH, DAEMON)),
    "kill-controller": FaultKind(
        "SIGKILL to hactld alone", _run("systemctl", "kill", "--kill-who=main", "--signal=KILL", DAEMON)
    ),
    "hang-controller": FaultKind(
        "SIGSTOP to hactld alone",
        _run("systemctl", "kill", "--kill-who=main", "--signal=STOP", DAEMON),
        undo="thaw-daemon",
    ),
    "starve-controller": FaultKind(
        "let hactld run for 0.1 s after each wait of 1 to 4 s",
        _script(host_faults.STARVE_CONTROLLER),
        undo="feed-controller",
    ),
    "feed-controller": FaultKind("undo starve-controller", _script(host_faults.FEED_CONTROLLER)),
    "hang-daemon": FaultKind(
        "SIGSTOP to all processes of hactld and hactl-nodewatch",
        _run("systemctl", "kill", "--signal=STOP", DAEMON, NODEWATCH),
        undo="thaw-daemon",
    ),
    "thaw-daemon": FaultKind(
        "undo hang-daemon and hang-controller", _run("systemctl", "kill", "--signal=CONT", NODEWATCH, DAEMON)
    ),
    "kill-nodewatch": FaultKind(
        "SIGKILL to hactl-nodewatch, and keep systemd from starting it",
        _script(host_faults.KILL_NODEWATCH),
        undo="revive-nodewatch",
    ),
    "revive-nodewatch": FaultKind("undo kill-nodewatch", _script(host_faults.REVIVE_NODEWATCH)),
    "previous-release": FaultKind(
        "install the previous release of hactl", _install(ensure_previous), undo="this-release"
    ),
    "this-release": FaultKind("install the release under test", _install(ensure_package)),
    "reinstall": FaultKind("install it again, with the steps of an upgrade", _install(ensure_package, again=True)),
    "upgrade-hactl": _upgrade("hactl"),
    "upgrade-open-iscsi": _upgrade("open-iscsi"),
    "upgrade-rtslib": _upgrade("python3-rtslib-fb"),
}

REPAIRS = frozenset(fault.undo for fault in FAULTS.values() if fault.undo)
"""The kinds that reverse another one."""
