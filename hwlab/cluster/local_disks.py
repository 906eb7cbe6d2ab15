"""Prepares, disturbs and inspects the nodes that export their own disks."""

from hwlab.machines.protocols import Lab

FALLIBLE = "/dev/mapper/fallible"
"""A leg with this path is a dm device on the node's first local disk, so that a drill can make it fail."""
PLUGGABLE = "/dev/pluggable"
"""A leg with this path is a SCSI disk on top of FALLIBLE, which can also leave its bus."""
SLOW_MS = 1500
SPARE_MIB = 64
HUNG_S = 20
_DISK = "/dev/ubdb"
_FAILED = "/run/hwlab-failed-disk"
_BALLAST = "/run/hwlab-memory"
_UNIT = "hwlab-fallible.service"
_SCRIPT = "/etc/hwlab-fallible.sh"
_RESUME = "dmsetup resume --nolockfs --noudevsync fallible"
_SIZE = f"$(cat /sys/block/{_DISK.removeprefix('/dev/')}/size)"
_SERVICE = f"""[Unit]
Description=Lab node: a local disk that can fail
After=systemd-udevd.service
Before=hactl-disks.service hactld.service

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=sh -e {_SCRIPT}

[Install]
WantedBy=multi-user.target
"""
_PORT = "/sys/kernel/config/target/loopback/naa.5001405000000001/tpgt_1"
_SCSI_DEVICE = f"/sys/class/scsi_device/$(cat {_PORT}/address):0/device"
# The kernel would otherwise end a hang after 30 s.
_AWAIT_SCSI_DISK = f"until [ -e {_SCSI_DEVICE}/block/sd* ]; do sleep 0.1; done; echo 900 >{_SCSI_DEVICE}/timeout"
_CREATE = {FALLIBLE: f'modprobe dm-mod\ndmsetup create fallible --table "0 {_SIZE} linear {_DISK} 0"\n'}
_CREATE[PLUGGABLE] = f"""{_CREATE[FALLIBLE]}mkdir -p /etc/target
modprobe --all tcm_loop target_core_iblock sd_mod
mountpoint -q /sys/kernel/config || mount -t configfs none /sys/kernel/config
store=/sys/kernel/config/target/core/iblock_99/pluggable
mkdir -p $store {_PORT}/lun/lun_0
echo udev_path={FALLIBLE} >$store/control
echo 1 >$store/enable
uname -n | md5sum | cut -c-32 >$store/wwn/vpd_unit_serial
echo naa.5001405000000002 >{_PORT}/nexus
ln -s $store {_PORT}/lun/lun_0/disk
{_AWAIT_SCSI_DISK}
ln -s $(ls {_SCSI_DEVICE}/block) {PLUGGABLE}
"""


def _switch_to(*lines: str) -> str:
    table = " ".join(f'"{line}"' for line in lines)
    return f"touch {_FAILED} && printf '%s\\n' {table} | dmsetup load fallible && {_RESUME}"


def with_spot(sector: object, target: str = "error") -> str:
    """Returns a script that maps the 4 KiB at this sector to another target."""
    end = f"$(({sector} + 8))"
    before, behind = f"0 {sector} linear {_DISK} 0", f"{end} $(({_SIZE} - {end})) linear {_DISK} {end}"
    return _switch_to(before, f"{sector} 8 {target}", behind)


FAIL = _switch_to(f"0 {_SIZE} error")
HANG = f"touch {_FAILED} && dmsetup suspend --nolockfs fallible"
SLOW = _switch_to(f"0 {_SIZE} delay {_DISK} 0 {SLOW_MS}")
FAIL_IN_JOURNAL = f"""fs='{_DISK}?offset={4 << 20}'
block=$(debugfs -c -R 'bmap <8> 64' $fs) bytes=$(dumpe2fs -h $fs | sed -n 's/^Block size: *//p')
sector=$((8192 + block * bytes / 4096 * 8))
{with_spot("$sector")}"""
UNPLUG = f"echo 1 >{_SCSI_DEVICE}/delete"
MEND = f"""if [ -e {_FAILED} ]; then {_switch_to(f"0 {_SIZE} linear {_DISK} 0")} && rm {_FAILED}; fi
if [ -e {_PORT} ] && [ ! -e {_SCSI_DEVICE} ]; then
    echo - - - >/sys/class/scsi_host/host$(cut -d: -f1 {_PORT}/address)/scan && {_AWAIT_SCSI_DISK}
fi
"""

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
    """Creates each leg that the topology names as FALLIBLE or PLUGGABLE, now and at every boot."""
    for disk in lab.topology.volume.local_disks if lab.topology.volume else ():
        node, _, device = disk.partition(":")
        if device in _CREATE:
            install = f'printf %s "$1" >/etc/systemd/system/{_UNIT} && printf %s "$2" >{_SCRIPT}'
            start = f"systemctl --quiet enable {_UNIT} && sync && systemctl start {_UNIT}"
            lab.hosts[node].sh(f"[ -b {FALLIBLE} ] || {{ {install} && {start}; }}", _SERVICE, _CREATE[device])
