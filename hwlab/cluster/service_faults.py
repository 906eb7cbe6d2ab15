"""Faults of the NFS service on a node that is otherwise healthy, as shell scripts. Pure.

A script that damages a served volume fails on a node that serves none, because a drill must not pass without its fault.
"""

_FROZEN = "/run/hwlab-frozen"
_SLOWED = "/run/hwlab-slowed"
SATURATING_WRITERS = 48
LAG_MS = 100


def _on_served_volumes(command: str) -> str:
    """Run a command for each volume that the node has mounted, with the name in `$volume`."""
    return f"""served=
for directory in /run/hactl/nfs/*; do
    volume=${{directory##*/}}
    mountpoint --quiet "/srv/$volume" || continue
    served=yes
    {command} || exit
done
[ -n "$served" ] || {{ echo "this node serves no volume" >&2; exit 1; }}
"""


STOP_NFSD = _on_served_volumes('echo 0 >"$directory/nfsd/threads"')
DELETE_LINK = _on_served_volumes('ip -n "hactl-$volume" link del service')
LINK_DOWN = _on_served_volumes('ip -n "hactl-$volume" link set service down')
REMOVE_ADDRESS = _on_served_volumes('ip -n "hactl-$volume" address flush dev service')
REMOVE_ROUTES = _on_served_volumes('ip -n "hactl-$volume" route flush dev service')
FREEZE = _on_served_volumes(f'echo "/srv/$volume" >>{_FROZEN} && fsfreeze --freeze "/srv/$volume"')

# The volume may have left the node in the meantime. Then there is nothing to thaw.
THAW = f"""if [ -e {_FROZEN} ]; then
    while read -r point; do fsfreeze --unfreeze "$point"; done <{_FROZEN}; rm {_FROZEN}
fi
"""

KILL_RECORDER = """killed=
for pid in $(cat /sys/fs/cgroup/*.slice/hactld.service/cgroup.procs); do
    read -r name <"/proc/$pid/comm" && [ "$name" = hactl-recorder ] && kill -KILL "$pid" && killed=yes
done
[ -n "$killed" ] || { echo "no hactl-recorder runs on this node" >&2; exit 1; }
"""


def interface_down(interface: str) -> str:
    return f"ip link set {interface} down\n"


def carrier_lost(interface: str) -> str:
    """The interface stays up and loses its carrier. hwlab/guest/boot.sh creates the switch port."""
    return f"ip link set {interface}-port down\n"


def interface_up(interface: str) -> str:
    """Undo `interface_down` and `carrier_lost`."""
    port = f"{interface}-port"
    return f"[ ! -e /sys/class/net/{port} ] || ip link set {port} up; ip link set {interface} up\n"


def slow_storage(interface: str) -> str:
    """Limit what the node sends to its storage to 100 Mbit/s, with 20 ms of latency and without loss."""
    netem = "netem delay 20ms rate 100mbit limit 100000"
    return f"touch {_SLOWED}-{interface}; tc qdisc replace dev {interface} root {netem}\n"


def lagging(interface: str, address: str) -> str:
    """Delay the packets from one address. The lock contender shares the interface, but has another address."""
    protocol = "ipv6" if ":" in address else "ip"
    return f"""touch {_SLOWED}-{interface}; tc -batch - <<'END'
qdisc replace dev {interface} root handle 1: prio bands 2 priomap {" ".join("0" * 16)}
qdisc replace dev {interface} parent 1:2 netem delay {LAG_MS}ms limit 100000
filter add dev {interface} parent 1: protocol {protocol} flower src_ip {address} classid 1:2
END
"""


def full_speed(interface: str) -> str:
    """Undo `slow_storage` and `lagging`. The queueing discipline of an interface that was not slowed is left alone."""
    marker = f"{_SLOWED}-{interface}"
    return f"if [ -e {marker} ]; then tc qdisc del dev {interface} root; rm {marker}; fi\n"


# On the client. Each writer has one synchronous write in flight, and there are more writers than nfsd threads.
SATURATE = f"""point=$(findmnt --noheadings --first-only --types nfs4 --output TARGET) || exit
systemd-run --quiet --collect --unit=hwlab-saturate --working-directory="$point" sh -c '
for n in $(seq {SATURATING_WRITERS}); do
    while dd if=/dev/zero of=drill-load-$n bs=256k count=64 oflag=direct,dsync conv=notrunc status=none; do :; done &
done; wait'
"""
RELIEVE = "[ ! -e /run/systemd/transient/hwlab-saturate.service ] || systemctl --no-block stop hwlab-saturate\n"

# The write of a local process takes a file's lock, and then faults on a page of a suspended device. Requests for that
# file wait uninterruptibly while the volume's disks are idle. After the undo the fault fails, so nothing is written.
_HOLD_LOCKS = """import mmap, os, sys
files = [os.path.join(top, name) for top, _, names in os.walk(sys.argv[1]) for name in names]
files = [path for path in files if os.path.isfile(path)]
for path in sorted(files, key=os.path.getmtime)[-16:]:
    if os.fork() == 0:
        page = mmap.mmap(os.open("/dev/mapper/hwlab-hang", os.O_RDONLY), 4096, prot=mmap.PROT_READ)
        os.pwrite(os.open(path, os.O_WRONLY), page, 0)
        os._exit(0)
"""
HANG = """[ -e /dev/mapper/hwlab-hang ] || dmsetup create hwlab-hang --table '0 8 error' || exit
udevadm settle; dmsetup suspend hwlab-hang || exit
""" + _on_served_volumes(
    "systemd-run --quiet --collect --service-type=forking --property=GuessMainPID=no "
    f"python3 -c '{_HOLD_LOCKS}' \"/srv/$volume/export\""
)
UNHANG = "[ ! -e /dev/mapper/hwlab-hang ] || { dmsetup resume hwlab-hang && dmsetup remove --deferred hwlab-hang; }\n"
