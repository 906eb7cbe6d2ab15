"""Prepares, disturbs and inspects the nodes that export their own disks."""

from hwlab.machines.protocols import Lab

FALLIBLE = "/dev/mapper/fallible"
"""A leg with this path is a dm device on the node's first local disk, so that a drill can make it fail."""
SPARE_MIB = 64
HUNG_S = 20
_DISK = "/dev/ubdb"
_FAILED = "/run/hwlab-failed-disk"
_BALLAST = "/run/hwlab-memory"
_UNIT = "hwlab-fallible.service"
_SIZE = f"$(cat /sys/block/{_DISK.removeprefix('/dev/')}/size)"
_SERVICE = f"""[Unit]
Description=Lab node: a local disk that can fail
After=systemd-udevd.service
Before=hactl-disks.service hactld.service

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=sh -c 'modprobe dm-mod && dmsetup create fallible --table "0 ${_SIZE} linear {_DISK} 0"'

[Install]
WantedBy=multi-user.target
"""


def _switch_to(target: str) -> str:
    return f'dmsetup load fallible --table "0 {_SIZE} {target}" && dmsetup resume --nolockfs fallible'


FAIL = f"{_switch_to('error')} && touch {_FAILED}\n"
MEND = f"if [ -e {_FAILED} ]; then {_switch_to(f'linear {_DISK} 0')} && rm {_FAILED}; fi\n"

# The guests have no swap, so the kernel cannot reclaim a file in tmpfs.
SQUEEZE_MEMORY = f"""set -- $(grep MemAvailable /proc/meminfo)
mkdir {_BALLAST} && mount -t tmpfs -o size=100% none {_BALLAST} &&
fallocate --length $(($2 / 1024 - {SPARE_MIB}))M {_BALLAST}/ballast
"""
RELEASE_MEMORY = f"if [ -e {_BALLAST} ]; then umount {_BALLAST}; rmdir {_BALLAST}; fi\n"

HUNG_TASKS = f"""tasks=$(echo /proc/[0-9]*/task/*/status)
for second in $(seq {HUNG_S}); do
    tasks=$(grep -sl '^State:.D' $tasks)
    [ -n "$tasks" ] || exit 0
    sleep 1
done
for task in $tasks; do cat ${{task%status}}comm ${{task%status}}stack 2>/dev/null; done; true
"""
"""Prints the name and the stack of each task that stays in uninterruptible sleep."""


def create_fallible_disks(lab: Lab) -> None:
    """Creates each leg that the topology names as FALLIBLE, now and at every boot."""
    for disk in lab.topology.volume.local_disks if lab.topology.volume else ():
        node, _, device = disk.partition(":")
        if device == FALLIBLE:
            install = f'printf %s "$1" >/etc/systemd/system/{_UNIT} && systemctl --quiet enable {_UNIT} && sync'
            lab.hosts[node].sh(f"[ -b {FALLIBLE} ] || {{ {install} && systemctl start {_UNIT}; }}", _SERVICE)
