"""Runs Debian's Pacemaker with `fence_scsi` and `nfsserver` on the nodes of a lab, in the place of hactl."""

import tempfile
from collections.abc import Mapping
from pathlib import Path
from xml.etree import ElementTree

from hwlab.bench.pauses.events import ANSWER_S
from hwlab.cluster import setup
from hwlab.cluster.packages import install_packages
from hwlab.machines.protocols import Host, Lab, PowerState
from hwlab.machines.ssh import in_parallel
from hwlab.machines.topology import LAN, HostRole

ADDRESS, NETWORK = "10.77.1.60", "10.77.1.0/24"
PACKAGES = ["pacemaker", "pacemaker-cli-utils", "resource-agents", "nfs-kernel-server", "sg3-utils"]
GROUP, DIRECTORY = "nfs", "/srv/peer"
_ONLINE = "nodes/node[@online='true'][@pending='false']"
# The image masks the stock NFS server. The NFS lease is as short as hactl's. The grace period keeps its 90 s, because
# it ends when the client is back, and 10 s can be over before that. If the init script is executable, the agent uses it
# instead of systemd, leaves nfsdcld running, and then fails to stop.
_PREPARE = f"""
set -e
systemctl --quiet disable --now hactld hactl-nodewatch hactl-metrics pacemaker corosync
systemctl --quiet unmask dbus.service dbus.socket nfs-idmapd nfs-mountd nfs-server nfsdcld proc-fs-nfsd.mount \\
    rpc-gssd rpcbind.service rpcbind.socket
systemctl --quiet disable nfs-server rpcbind.service
chmod -x /etc/init.d/nfs-kernel-server
mkdir -p /etc/nfs.conf.d {DIRECTORY}
printf '[general]\\npipefs-directory=/var/lib/nfs/rpc_pipefs\\n[nfsd]\\nlease-time=10\\n' >/etc/nfs.conf.d/peer.conf
sync
"""
_TOTEM = "token: 1000\ntoken_coefficient: 0\n"
"""These are the fastest settings."""
_EXPORT = {"clientspec": NETWORK, "directory": f"{DIRECTORY}/export", "fsid": "0", "options": "rw,no_root_squash"}
_NFSSERVER = {"nfs_server_scope": "peer", "nfsv4_only": "true", "nfs_no_notify": "true"}


class Pacemaker:
    def __init__(self, lab: Lab) -> None:
        self._lab, self._nodes, self._device = lab, lab.with_role(HostRole.NODE), lab.disks["peer"].device
        with tempfile.TemporaryDirectory() as work:
            install_packages(self._nodes, PACKAGES, Path(work))
        in_parallel(lambda node: node.sh(_PREPARE, timeout_s=ANSWER_S), self._nodes)
        make = 'mkfs.ext4 -qF "$1" && mount "$1" /mnt && mkdir /mnt/export && umount /mnt'
        self._nodes[0].sh(make, self._device, timeout_s=ANSWER_S)

    def start(self) -> None:
        """Restarts all nodes, and configures the cluster."""
        files = {"/etc/corosync/corosync.conf": self._corosync_conf().encode()}

        def configure(node: Host) -> None:
            node.command.put(files)
            # With `nfsv4_only`, the agent would not stop rpc.statd, and would then fail to unmount.
            node.sh("systemctl --quiet --no-reload mask rpc-statd rpc-statd-notify")
            node.sh("rm -f /var/lib/pacemaker/cib/*; systemctl --quiet enable corosync pacemaker; sync")
            node.power.off()

        self._power_on()
        in_parallel(configure, self._nodes)
        self._power_on()
        first = self._nodes[0]
        replace = 'until cibadmin --replace --scope configuration --xml-text "$1"; do sleep 1; done'
        setup.wait_until(lambda: bool(self._state().findall(_ONLINE)), "Pacemaker to start", ANSWER_S, every_s=2)
        first.sh(replace, self._configuration(), timeout_s=ANSWER_S)

    def settled(self) -> Host:
        """Starts the nodes that are off. Returns the active node once all are online and nothing is left to do."""
        self._power_on()
        active: list[str] = []

        def well() -> bool:
            state = self._state()
            online = state.findall(_ONLINE)
            running = state.findall("resources/group/resource[@role='Started'][@failed='false']/node")
            active[:] = [node.attrib["name"] for node in running]
            return len(online) == len(self._nodes) and len(active) == len(self._agents())

        setup.wait_until(well, "Pacemaker to serve with all nodes online", ANSWER_S, every_s=3)
        self._nodes[0].sh(f"crm_resource --wait --timeout {ANSWER_S:.0f}s", timeout_s=ANSWER_S + 10)
        return self._lab.hosts[active[0]]

    def move(self, active: Host) -> None:
        """Returns when the group runs on another node."""
        target, bystander = (node for node in self._nodes if node is not active)
        steps = f"--resource {GROUP} --move --node {target.name}", "--wait", f"--resource {GROUP} --clear"
        bystander.sh(" && ".join(f"crm_resource {step}" for step in steps), timeout_s=ANSWER_S)

    def problems(self) -> list[str]:
        """A run in which an agent failed, or a running node was fenced, would make Pacemaker look slower than it is."""
        state = self._state()
        failed = [f"Pacemaker reports that {each.get('op_key')} failed" for each in state.findall("failures/failure")]
        return failed + ["Pacemaker has lost a running node"] * (len(state.findall(_ONLINE)) != len(self._running()))

    def _running(self) -> list[Host]:
        return [node for node in self._nodes if node.power.state() is PowerState.ON]

    def _power_on(self) -> None:
        def boot(node: Host) -> None:
            node.power.on()
            node.command.wait_reachable(ANSWER_S)

        in_parallel(boot, [node for node in self._nodes if node not in self._running()])

    def _state(self) -> ElementTree.Element:
        text = self._running()[0].sh("crm_mon --output-as xml", check=False, timeout_s=ANSWER_S)
        return ElementTree.fromstring(text or "<none/>")

    def _corosync_conf(self) -> str:
        nodes = "".join(
            f"node {{\nname: {node.name}\nnodeid: {number}\nring0_addr: {node.addresses[LAN]}\n}}\n"
            for number, node in enumerate(self._nodes, start=1)
        )
        quorum = "quorum {\nprovider: corosync_votequorum\n}\nlogging {\nto_syslog: yes\n}\n"
        return f"totem {{\nversion: 2\ncluster_name: peer\n{_TOTEM}}}\n{quorum}nodelist {{\n{nodes}}}\n"

    def _agents(self) -> dict[str, Mapping[str, str]]:
        """The group's resources, in the order in which they start."""
        return {
            "Filesystem": {"device": self._device, "directory": DIRECTORY, "fstype": "ext4"},
            "nfsserver": {"nfs_shared_infodir": f"{DIRECTORY}/state", **_NFSSERVER},
            "exportfs": _EXPORT,
            "IPaddr2": {"ip": ADDRESS, "cidr_netmask": "24"},
        }

    def _configuration(self) -> str:
        hosts = " ".join(node.name for node in self._nodes)
        fence = {"devices": self._device, "pcmk_host_list": hosts, "pcmk_reboot_action": "off"}
        fencing = _pairs("instance", "fence", fence) + _pairs("meta", "fence", {"provides": "unfencing"})
        group = "".join(
            f'<primitive id="{agent}" class="ocf" provider="heartbeat" type="{agent}">'
            f"{_pairs('instance', agent, values)}<operations>"
            f'<op id="{agent}-monitor" name="monitor" interval="30s" timeout="60s"/>'
            f'<op id="{agent}-start" name="start" interval="0" timeout="120s"/>'
            f'<op id="{agent}-stop" name="stop" interval="0" timeout="120s"/></operations></primitive>'
            for agent, values in self._agents().items()
        )
        return (
            "<configuration><crm_config/><nodes/><resources>"
            f'<primitive id="fence" class="stonith" type="fence_scsi">{fencing}</primitive>'
            f'<group id="{GROUP}">{group}</group></resources><constraints/>'
            f"<rsc_defaults>{_pairs('meta', 'defaults', {'resource-stickiness': '100'})}</rsc_defaults></configuration>"
        )


def _pairs(kind: str, owner: str, values: Mapping[str, str]) -> str:
    pairs = "".join(f'<nvpair id="{owner}-{name}" name="{name}" value="{value}"/>' for name, value in values.items())
    return f'<{kind}_attributes id="{owner}-{kind}">{pairs}</{kind}_attributes>'
