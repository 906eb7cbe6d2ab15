"""Faults that a host does to itself, as shell scripts: the same on emulated and on real machines. Pure.

Frames are dropped by Linux traffic control on the host's own interface, below every protocol and every macvlan:
on the way in by a filter (tc-matchall(8), tc-flower(8)), on the way out by netem (tc-netem(8)), which unlike a filter
does not tell the sender. All of it needs a second way in (mgmt), and ends with a reboot.
"""

from collections.abc import Sequence

LOSS_PERCENT = 20
DRIFT_PERCENT = 5
TICK_US = 10_000
_CHANGED_CLOCKS = "/run/hwlab-changed-clocks"

# adjtimex(2): ADJ_TICK changes the rate of every clock but CLOCK_MONOTONIC_RAW, by at most 10 %.
_TICK = """
import ctypes, sys
class Timex(ctypes.Structure):
    _fields_ = [("modes", ctypes.c_uint), ("before", ctypes.c_long * 10), ("tick", ctypes.c_long),
                ("rest", ctypes.c_long * 40)]
ask = Timex(modes=0x4000, tick=int(sys.argv[1]))
if ctypes.CDLL(None, use_errno=True).adjtimex(ctypes.byref(ask)) < 0:
    sys.exit("adjtimex: errno %d" % ctypes.get_errno())
"""

_EXPORT = """
import pathlib, sys
import rtslib_fb
name = sys.argv[1]
names = {dm.read_text().strip(): dm.parent.parent.name for dm in pathlib.Path("/sys/block").glob("dm-*/dm/name")}
rtslib_fb.RTSRoot._preferred_dbroot = "/etc/target"
[(iqn, portal)] = [(each.wwn, next(iter(next(iter(each.tpgs)).network_portals)).ip_address)
                   for each in rtslib_fb.RTSRoot().targets if not each.wwn.endswith(name)][:1]
if not any(store.name == name for store in rtslib_fb.RTSRoot().storage_objects):
    group = rtslib_fb.TPG(rtslib_fb.Target(rtslib_fb.FabricModule("iscsi"), f"{iqn}-{name}"), 1)
    rtslib_fb.LUN(group, 0, rtslib_fb.BlockStorageObject(name, dev=f"/dev/{names[name]}"))
    for attribute, value in (("authentication", 0), ("demo_mode_write_protect", 0), ("generate_node_acls", 1)):
        group.set_attribute(attribute, str(value))
    rtslib_fb.NetworkPortal(group, portal, 3260)
    group.enable = True
"""


def _filters(interface: str, coming: Sequence[str], leaving: Sequence[str] = ()) -> str:
    lines = [("ingress", line) for line in coming] + [("egress", line) for line in leaving]
    text = "\n".join(f"filter add dev {interface} {way} {line}" for way, line in lines)
    return f"tc qdisc add dev {interface} clsact 2>/dev/null; tc -batch - <<'END'\n{text}\nEND\n"


def cut_in(interface: str) -> str:
    """No frame comes in; what the host sends still leaves."""
    return _filters(interface, ["pref 1 matchall action drop"])


def cut_out(interface: str) -> str:
    """No frame leaves, and the sender gets no error; what others send still comes in."""
    return f"tc qdisc replace dev {interface} root netem loss 100%\n"


def cut_from(interface: str, peers: Sequence[str]) -> str:
    """Nothing passes to or from another node, neither by its own addresses nor by a served one.

    `peers`: IPv4 addresses of the other nodes and of volumes. 0.0.0.0 is the sender of an ARP probe.
    """
    ip = [f"pref 2 protocol ip flower src_ip {peer} action drop" for peer in peers]
    arp = [f"pref 3 protocol arp flower arp_sip {peer} action drop" for peer in (*peers, "0.0.0.0")]
    leaving = [f"pref 2 protocol ip flower dst_ip {peer} action drop" for peer in peers]
    leaving += [f"pref 3 protocol arp flower arp_tip {peer} arp_op request action drop" for peer in peers]
    return _filters(interface, ip + arp, leaving)


def lossy(interface: str) -> str:
    """LOSS_PERCENT of all frames are lost, in both directions, at random."""
    one_in = 100 // LOSS_PERCENT
    coming = _filters(interface, [f"pref 4 matchall action ok random netrand drop {one_in}"])
    return f"tc qdisc replace dev {interface} root netem loss {LOSS_PERCENT}%\n{coming}"


def unfiltered(interface: str) -> str:
    """Undo all of the above; also where there is nothing to undo."""
    return f"tc qdisc del dev {interface} root 2>/dev/null; tc qdisc del dev {interface} clsact 2>/dev/null; true\n"


def renewed_session(interface: str) -> str:
    """Log out of the iSCSI sessions that go through an interface, and log in again.

    open-iscsi makes the ISID of the number of the session (seen: 00023d000001, 00023d000002, ...), so the new session
    is another initiator port. Fails if there was no such session.
    """
    return (
        "found=1; for portal in $(iscsiadm -m session | sed -n 's/^tcp: [^ ]* \\([^,]*\\),.*/\\1/p'); do "
        f'case "$(ip route get "${{portal%:*}}")" in *" dev {interface} "*) '
        'iscsiadm -m node -p "$portal" --logout && iscsiadm -m node -p "$portal" --login && found=0;; esac; '
        "done; exit $found\n"
    )


def clock_rate(percent: int) -> str:
    """All clocks of the host run so many percent fast (negative: slow); 0 undoes it."""
    return f"touch {_CHANGED_CLOCKS}; python3 - {TICK_US + TICK_US * percent // 100} <<'END'{_TICK}END\n"


TRUE_CLOCKS = f"if [ -e {_CHANGED_CLOCKS} ]; then {clock_rate(0)}fi\n"
"""Does nothing, and takes no time, where nobody changed them since the boot."""


# A lost iSCSI session keeps its commands for an hour. The next login resets that to what is configured. One that is
# lost already (that of a foreign LUN, after a restart of the target) takes no new value.
PATIENT_SESSIONS = "for file in /sys/class/iscsi_session/*/recovery_tmo; do echo 3600 2>/dev/null >$file; done; true\n"

# On the target. ANSWER undoes HANG, and does nothing where there is no such LUN.
HANG_FOREIGN_LUN = "dmsetup suspend --noflush --nolockfs foreign\n"
ANSWER_FOREIGN_LUN = "dmsetup resume --noudevsync foreign 2>/dev/null; true\n"

# On the target: a LUN beside the volumes', with a target name (and so sessions) of its own. It reads as zeros.
FOREIGN_LUN = f"""modprobe -a dm-mod dm-zero
dmsetup info foreign >/dev/null 2>&1 ||
    echo "0 131072 zero" | dmsetup create foreign --noudevrules --noudevsync || exit 1
{ANSWER_FOREIGN_LUN}python3 - foreign <<'END'{_EXPORT}END
"""

# On a node: log in to that LUN's target. Status 15 of iscsiadm: the session exists.
FOREIGN_LOGIN = """read -r words </proc/cmdline; words=${words#*hwlab.target=}; IFS=,; set -- ${words%% *}; unset IFS
node="iscsiadm --mode node --targetname $1-foreign --portal $2:3260"
$node --op new >/dev/null; $node --login || [ $? -eq 15 ]
"""

# On the target: hwlab/guest/target.py drops the saved reservations at its next start if this file is there.
VOLATILE = "touch /etc/target/volatile && sync\n"
PERSISTENT = "rm -f /etc/target/volatile && sync\n"

# Four endless loops per CPU, and processes that start and end all the time.
BUSY = """systemd-run --quiet --collect --unit=hwlab-busy sh -c '
for i in $(seq $(($(nproc) * 4))); do (while :; do :; done) & done; while :; do /bin/true; done'
"""
IDLE = """if [ -e /run/systemd/transient/hwlab-busy.service ]; then
    systemctl kill --signal=KILL hwlab-busy; systemctl stop hwlab-busy 2>/dev/null; true
fi
"""

# The condition is needed because hactld.service wants node watch, and would start it with each of its own starts.
_KEEP_DOWN = "/run/systemd/system/hactl-nodewatch.service.d/hwlab-down.conf"
KILL_NODEWATCH = f"""mkdir -p $(dirname {_KEEP_DOWN}) &&
printf '[Unit]\\nConditionPathExists=!{_KEEP_DOWN}\\n[Service]\\nRestart=no\\n' >{_KEEP_DOWN} &&
systemctl daemon-reload && systemctl kill --signal=KILL hactl-nodewatch
"""
REVIVE_NODEWATCH = f"""if [ -e {_KEEP_DOWN} ]; then
    rm {_KEEP_DOWN} && systemctl daemon-reload && systemctl start hactl-nodewatch
fi
"""

# Each pass allocates pieces of one size until none fits. The script fails if root can still store one byte afterwards.
# It can be repeated, and then takes the space that was freed in the meantime.
_BALLAST = "/var/lib/hwlab-ballast"
FILL_ROOT = f"""sync --file-system /; touch {_BALLAST} {_BALLAST}.probe || exit
for bytes in 1073741824 67108864 4194304 262144 16384 1024; do
    while fallocate --offset $(stat --format=%s {_BALLAST}) --length $bytes {_BALLAST} 2>/dev/null; do :; done
done
if printf x | dd of={_BALLAST}.probe conv=fsync 2>/dev/null; then echo "/ still has free space" >&2; exit 1; fi
"""
FREE_ROOT = f"if [ -e {_BALLAST} ]; then rm -f {_BALLAST} {_BALLAST}.probe && sync --file-system /; fi\n"

# hactld runs for a tenth of a second after each wait of 1 to 4 s. A CPU quota would also starve its helper programs.
STARVE_CONTROLLER = """systemd-run --quiet --collect --unit=hwlab-starve sh -c '
while :; do for wait_s in 3 1 4 2; do
    pid=$(systemctl show --property=MainPID --value hactld)
    [ $pid -gt 0 ] && kill -STOP $pid; sleep $wait_s; [ $pid -gt 0 ] && kill -CONT $pid; sleep 0.1
done; done'
"""
REJOIN_S = 20
DELAY_REJOIN = f"""set -e
file=/etc/systemd/system/hactl-nodewatch.service.d/hwlab-delay.conf
mkdir -p "$(dirname $file)"
printf '%s\\n' '[Service]' "ExecStartPre=sh -c '! rm $file || sleep {REJOIN_S}'" >$file
sync -f $file
"""
FEED_CONTROLLER = """if [ -e /run/systemd/transient/hwlab-starve.service ]; then
    systemctl stop hwlab-starve; systemctl kill --kill-who=main --signal=CONT hactld; true
fi
"""

ROOT_STALL_S = 60
# The block layer holds back all I/O of user space to the system disk. No login works meanwhile, so the program ends
# the fault itself. It leaves its slice to be exempt, and has the stall in place before the command returns.
_STALL = f"""
import glob, os, sys, time
def write(path, text):
    with open(path, "w") as file:
        file.write(text)
device = "/sys/dev/block/%d:%d" % divmod(os.stat("/").st_dev, 256)
disk = open(device + ("/../dev" if os.path.exists(device + "/partition") else "/dev")).read().strip()
os.sync()
write("/sys/fs/cgroup/cgroup.procs", "0")
write("/sys/fs/cgroup/cgroup.subtree_control", "+io")
write("/proc/sys/vm/drop_caches", "3")
limits = glob.glob("/sys/fs/cgroup/*/io.max")
write("/run/hwlab-stall", "")
for limit in limits:
    write(limit, disk + " rbps=2 wbps=2")
if not limits or os.fork():
    os._exit(0 if limits else 1)
os.closerange(0, 3)
time.sleep({ROOT_STALL_S})
for limit in limits:
    write(limit, disk + " rbps=max wbps=max")
os.unlink("/run/hwlab-stall")
"""
STALL_ROOT = f"exec setsid --wait python3 - <<'END'{_STALL}END\n"
AWAIT_ROOT = "while [ -e /run/hwlab-stall ]; do sleep 1; done\n"
