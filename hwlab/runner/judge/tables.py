"""The dm device between a disk and its leg, and the shell scripts that give it its faults. Pure."""

from dataclasses import dataclass
from typing import NamedTuple

SECTOR_BYTES = 512
SPOT_SECTORS = 8
BOOT_DIR = "/etc/hwlab-judge"
"""Each boot runs the scripts in this directory, so that a disk keeps its faults through a power loss."""


class Spot(NamedTuple):
    """4 KiB that cannot be read. If it `heals`, a write repairs it. Otherwise writes fail, too."""

    sector: int
    heals: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskState:
    size_mb: int
    delays_ms: tuple[int, ...] = ()
    spots: tuple[Spot, ...] = ()
    failures: int = 0
    hangs: int = 0
    """Faults may overlap, so each kind is counted."""


def table(name: str, device: str, state: DiskState) -> list[str]:
    size, delay_ms = (state.size_mb << 20) // SECTOR_BYTES, max(state.delays_ms, default=0)
    if state.failures:
        return [f"0 {size} error"]
    lines, start = [], 0
    for sector, heals in [*sorted(dict(state.spots).items()), (size, False)]:
        if start < sector:
            target = f"delay {device} {start} {delay_ms}" if delay_ms else f"linear {device} {start}"
            lines.append(f"{start} {sector - start} {target}")
        if sector < size:
            dust = f"linear $(dmsetup info -c --noheadings -o devno {name}-{sector}) 0"
            lines.append(f"{sector} {SPOT_SECTORS} {dust if heals else 'error'}")
        start = sector + SPOT_SECTORS
    return lines


def _with_table(name: str, device: str, state: DiskState, command: str) -> str:
    """Each healing spot is a device of its own, which remembers through a change of the table that it has healed."""
    script = ""
    for sector in (spot.sector for spot in state.spots if spot.heals):
        dust = f"{name}-{sector}"
        script += f"""if ! dmsetup info {dust} >/dev/null 2>&1; then
    dmsetup create {dust} --noudevrules --noudevsync --table '0 {SPOT_SECTORS} dust {device} {sector} 4096'
    dmsetup message {dust} 0 addbadblock {sector // SPOT_SECTORS}
    dmsetup message {dust} 0 enable
fi
"""
    lines = " ".join(f'"{line}"' for line in table(name, device, state))
    return f"{script}printf '%s\\n' {lines} | dmsetup {command} {name}\n"


def boot_script(name: str, device: str, state: DiskState) -> str:
    """A hang does not outlast a boot."""
    return _with_table(name, device, state, "create --noudevsync")


def change_script(name: str, device: str, old: DiskState, new: DiskState) -> str:
    """A new table takes effect when the disk no longer hangs."""
    script = _with_table(name, device, new, "load")
    script += f"dmsetup {'suspend' if new.hangs else 'resume'} --nolockfs --noudevsync {name}\n"
    for spot in set(old.spots) - set(new.spots):
        script += f"dmsetup remove --deferred --noudevsync {name}-{spot.sector} || true\n" * spot.heals
    return script
