"""Serves a scenario from hactl and from nfs-utils, which runs on a backup node, and lets the clients use both."""

from __future__ import annotations

import json
import select
import subprocess
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from posixpath import relpath

from hwlab.cluster.commands import CommandProcess
from hwlab.cluster.extra_clients import MOUNTS, extra_clients
from hwlab.cluster.setup import mount, status, wait_until_serving
from hwlab.cluster.stage import LabStage
from hwlab.machines.ssh import end_process, in_parallel
from hwlab.machines.topology import LAN, HostRole
from tests.lab.differential.deliberate import exports_for_hactl, exports_for_stock
from tests.lab.differential.scenario import HOSTS, NETGROUPS, TOP, USERS
from tests.lab.labs import server

EXPORT, FILE = "/srv/v1/export", "/run/differential.exports"
ANSWER_S = 120
LOOP = """
import json, sys, traceback
for line in sys.stdin:
    function, *arguments = json.loads(line)
    try:
        print(json.dumps([globals()[function](*arguments), None]), flush=True)
    except Exception:
        print(json.dumps([None, traceback.format_exc()]), flush=True)
"""
ADD_NAMES = """set -e
cp -p /etc/hosts /etc/nsswitch.conf /run/
printf '%s\\n' "$1" >>/etc/hosts; printf %s "$2" >/etc/netgroup
sed -Ei 's/^(hosts|netgroup):.*/\\1: files/' /etc/nsswitch.conf
"""
REMOVE_NAMES = "mv /run/hosts /run/nsswitch.conf /etc/; rm /etc/netgroup"
# Like hactl without `manage_gids`, the server uses the groups that clients send, and it grants no delegations.
START_STOCK = f"""set -e
mkdir -p /run/stock /run/rpcbind /run/rpc_pipefs /etc/nfs.conf.d {TOP}
printf '[mountd]\\nmanage-gids=n\\n' >/etc/nfs.conf.d/stock.conf
echo 0 >/proc/sys/fs/leases-enable
mount -t tmpfs none /run/stock
mkfs.ext4 -q -b 1024 -N 40000 -O ^has_journal /run/stock/disk 64M
modprobe -a loop nfsd
mount -o loop /run/stock/disk {TOP}
mount --make-private {TOP}
mount -t rpc_pipefs sunrpc /run/rpc_pipefs
mount -t nfsd nfsd /proc/fs/nfsd
systemd-run --quiet --collect --unit=stock-nfs --service-type=oneshot --remain-after-exit sh -ec \\
    'rpcbind; nfsdcld -s /run/stock/cld; exportfs -r; rpc.mountd; rpc.nfsd -V 3 -V 4.0 -V 4.2 --grace-time 10 8'
until grep -q Y /proc/fs/nfsd/v4_end_grace; do sleep 0.1; done
"""
STOP_STOCK = f"""
rpc.nfsd 0; : >/etc/exports; exportfs -r; systemctl stop stock-nfs; rm /etc/nfs.conf.d/stock.conf
umount --lazy {TOP} /run/stock /proc/fs/nfsd /run/rpc_pipefs
"""


class Program:
    """Calls the functions of a file on a lab host, in one process."""

    def __init__(self, host, file):
        text = Path(__file__).with_name(file).read_text() + LOOP
        self._process = host.command.start(["python3", "-c", text], stdin=subprocess.PIPE, stderr=None)

    def __call__(self, function, *arguments):
        self._process.stdin.write(f"{json.dumps([function, *arguments])}\n".encode())
        self._process.stdin.flush()
        assert select.select([self._process.stdout], [], [], ANSWER_S)[0], f"{function} does not return"
        result, error = json.loads(self._process.stdout.readline())
        assert error is None, error
        return result

    def close(self):
        end_process(self._process)


class Server:
    def __init__(self, stack, host, client, address, top):
        self._address, self._top = address, top
        self._server = stack.enter_context(closing(Program(host, "server_guest.py")))
        self._client = stack.enter_context(closing(Program(client, "client_guest.py")))

    def play(self, scenario):
        """Returns the results of each visit. That of an operation begins with what the server has of it afterwards."""
        self._server("build", self._top, {relpath(path, TOP): entry for path, entry in scenario.tree.items()})
        self.export(scenario)
        addresses = {host: line.split()[0] for host, line in HOSTS.items()}
        visits = self._client("play", self._address, USERS, addresses, scenario.visits)
        created = self._server("created", self._top, relpath(scenario.home, TOP))
        return [{name: [created.get(name, []), *result] for name, result in visit.items()} for visit in visits]


class StockServer(Server):
    def export(self, scenario):
        self._server("exportfs", *exports_for_stock(scenario))


class HactlServer(Server):
    def __init__(self, stack, host, *arguments):
        super().__init__(stack, host, *arguments)
        self._hactl = CommandProcess(host.name, partial(host.command.start, stdin=subprocess.PIPE))
        stack.callback(self._hactl.close)

    def export(self, scenario):
        if any(line.alias for line in scenario.lines):
            refused = self._import(exports_for_hactl(scenario, aliases=True), "--mount-point", TOP)
            assert refused.status and b"symbolic link" in refused.stderr, refused
        self.replace(exports_for_hactl(scenario), "--mount-point", TOP)

    def listed(self):
        return self._hactl.run(["export", "list", "v1"], ANSWER_S).text

    def replace(self, text, *options):
        done = self._import(text, *options)
        assert done.status == 0, done

    def _import(self, text, *options):
        self._server("write", FILE, text)
        return self._hactl.run(["export", "import", "v1", FILE, "--replace", *options], ANSWER_S)


@contextmanager
def both_servers(lab):
    """Yields the stock server and hactl. Afterwards, the volume has its earlier exports and NFS versions."""
    client, nodes, volume = lab.hosts["c1"], lab.with_role(HostRole.NODE), lab.topology.volume

    def serve(versions):
        server(lab).sh('hactl volume set v1 --nfs-versions "$1"', ",".join(versions), timeout_s=ANSWER_S)
        wait_until_serving(volume, nodes)

    with ExitStack() as stack:
        stack.callback(mount, client, volume)
        stack.enter_context(extra_clients(LabStage(lab), len(HOSTS)))
        client.sh(f"umount {volume.mount_point} {MOUNTS}/*")
        before = status(nodes)["volumes"][0]
        stack.callback(serve, before["nfs_versions"])
        serve(("3", "4.0", "4.1", "4.2"))
        primary = server(lab)
        backup = next(node for node in nodes if node is not primary)
        in_parallel(lambda host: host.sh(ADD_NAMES, "\n".join(HOSTS.values()), NETGROUPS), (primary, backup))
        stack.callback(in_parallel, lambda host: host.sh(REMOVE_NAMES), (primary, backup))
        stock = StockServer(stack, backup, client, backup.addresses[LAN], TOP)
        ours = HactlServer(stack, primary, client, volume.address.partition("/")[0], EXPORT)
        stack.callback(backup.sh, STOP_STOCK)
        backup.sh(START_STOCK)
        stack.callback(ours.replace, ours.listed())
        yield stock, ours
