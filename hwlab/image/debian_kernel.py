"""Kernels of Debian for the driver `qemu`: fetched by suite, since single versions come and go in an archive.

A topology names a kernel by the beginning of its version (`kernel = "6.18"`), or gets the newest of the suite, which
must then be one whose NVMe target fences reliably.

Cached by version are the kernel, a small first file system (busybox and the modules of the root disk), and a disk with
the modules that a lab's hosts load and all that these depend on; decompressed, since an emulated processor would take
a second for each.
"""

from __future__ import annotations

import hashlib
import lzma
import re
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path

from hwlab.errors import LabError
from hwlab.image.archive import PARTIAL, Archive, cache_locked, run, work_directory
from hwlab.machines.topology import UML_KERNELS
from hwlab.paths import LogFunction, cache_dir

SUITE = "trixie-backports"
INIT = Path(__file__).with_name("initrd.sh")
BUSYBOX = "/bin/busybox"

# nvmet of 6.18 reports a preempt as done that did nothing, and does not wait for writes in flight.
MINIMUM = "7.3"

ROOT_MODULES = ("virtio_pci", "virtio_blk", "ext4", "virtio_net")
HOST_MODULES = (
    # NVMe, target and host
    "nvmet", "nvmet-tcp", "nvme-loop", "nvme-tcp", "nvme-fabrics",
    # a served volume
    "ipvlan", "macvlan", "nfsd", "xfs", "softdog",
    "dm-mod", "dm-multipath", "dm-service-time", "dm-delay", "dm-mirror", "dm-zero", "md-mod", "raid1",
    "dm-thin-pool", "quota_v2", "loop",
    # gate and faults
    "ip_tables", "iptable_filter", "ip_set_hash_ip", "xt_set", "sch_netem", "sch_ingress", "sch_prio", "cls_u32",
    "cls_matchall", "cls_bpf", "tcp_diag", "cls_flower", "act_gact", "act_mirred",
    # a client
    "nfs", "nfsv4",
    # SCSI
    "sd_mod", "sg", "iscsi_tcp", "target_core_mod", "target_core_iblock", "target_core_file", "iscsi_target_mod",
    "virtio_scsi",
    # the services of a stock host
    "autofs4", "binfmt_misc", "nf_tables", "ib_iser", "scsi_dh_alua", "scsi_dh_emc", "scsi_dh_rdac",
)  # fmt: skip

_RECIPE = 1
_IMAGE = re.compile(r"linux-image-(?P<version>[0-9][0-9.]*(\+deb|-)[0-9]+-amd64)")
_SIGNED = b"~Module signature appended~\n"


def numbers(version: str) -> tuple[int, ...]:
    """The numbers before Debian's own part, for comparison: 7.3.4+deb13-amd64 -> (7, 3, 4)."""
    return tuple(map(int, re.findall(r"[0-9]+", version.partition("+")[0])))


def choose(available: Sequence[str], wanted: str, minimum: str = MINIMUM) -> str | None:
    """The newest of the versions that begin with `wanted`; without it, the newest if it is not below `minimum`."""
    lowest = numbers(wanted or minimum)
    if wanted:
        fitting = [version for version in available if numbers(version)[: len(lowest)] == lowest]
    else:
        fitting = [version for version in available if numbers(version) >= lowest]
    return max(fitting, key=numbers, default=None)


def with_dependencies(basedir: Path, version: str, names: Sequence[str]) -> list[Path]:
    """Files of these modules below `basedir`, each after those that it depends on; LabError if one is missing."""
    argv = ["modprobe", "--config=/dev/null", f"--dirname={basedir}", f"--set-version={version}", "--show-depends"]
    lines = [line.split() for line in run([*argv, "--all", *names]).splitlines()]
    return list(dict.fromkeys(Path(line[1]) for line in lines if line[0] == "insmod"))


def unsigned(module: bytes) -> bytes:
    """A module without the signature that Debian appended: checking it is much work for an emulated processor.

    The end of a signed module: signature, 12 bytes of which the last 4 are the signature's length, magic.
    """
    if not module.endswith(_SIGNED):
        return module
    end = len(module) - len(_SIGNED)
    return module[: end - 12 - int.from_bytes(module[end - 4 : end], "big")]


def cached_debian_kernel(version: str) -> Path | None:
    """The directory of exactly that version if the cache has it: `vmlinuz`, `initrd`, and `modules.img`, a disk."""
    directory = _root() / version
    return directory if version and directory.exists() else None


def ensure_debian_kernel(wanted: str, log: LogFunction) -> str:
    """Have a kernel whose version begins so in the cache; returns the version as `uname -r` prints it.

    LabError if Debian's archive has none either.
    """
    with cache_locked(_root(), log):
        version = choose([path.name for path in _root().iterdir() if not path.name.startswith(PARTIAL)], wanted)
        if version is None:
            with work_directory(_root()) as work:
                version = _fetch(Path(work), wanted, log)
    return version


def _root() -> Path:
    """One directory per version. Its name holds a hash of what else decides the contents."""
    recipe = repr((_RECIPE, ROOT_MODULES, HOST_MODULES)).encode() + INIT.read_bytes()
    return cache_dir() / "debian-kernels" / hashlib.sha256(recipe).hexdigest()[:12]


def _fetch(work: Path, wanted: str, log: LogFunction) -> str:
    """Fetch a kernel into the cache, in a directory of its own until it is complete; returns its version."""
    suite = UML_KERNELS.get(wanted, SUITE)
    log(f"kernel: looking for kernels in Debian's {suite}")
    archive = Archive(suite, work)
    packages = archive.names("linux-")
    available = [found["version"] for name in packages if (found := _IMAGE.fullmatch(name))]
    version = choose(available, wanted)
    if version is None:
        there = sorted({".".join(map(str, numbers(each)[:2])) for each in available}, key=numbers)
        raise LabError(
            f"kernel {wanted or f'{MINIMUM} or newer, which NVMe fencing needs,'} is not in Debian's {suite}: "
            f"it has {', '.join(there) or 'none'}; name one of these as `kernel` in the topology"
        )
    log(f"kernel: fetching {version}")
    # Since 6.19 the kernel and its modules are packages of their own.
    parts = [f"linux-{part}-{version}" for part in ("image", "base", "binary", "modules")]
    tree = archive.unpacked([part for part in parts if part in packages])
    made = work / "made"
    made.mkdir()
    log(f"kernel: preparing {version}")
    _prepare(tree, version, made)
    made.rename(_root() / version)
    return version


def _prepare(tree: Path, version: str, made: Path) -> None:
    """Make the three files that guests start from out of the unpacked packages."""
    basedir = tree / "usr" if (tree / "usr/lib/modules" / version).exists() else tree
    run(["depmod", "--basedir", str(basedir), version])
    here = basedir / "lib/modules" / version
    kernel = here / "vmlinuz" if (here / "vmlinuz").exists() else tree / "boot" / f"vmlinuz-{version}"
    shutil.copy(kernel, made / "vmlinuz")
    _make_initrd(made / "initrd", with_dependencies(basedir, version, ROOT_MODULES))

    kept = made / "tree/lib/modules" / version
    for module in with_dependencies(basedir, version, (*ROOT_MODULES, *HOST_MODULES)):
        _decompress(module, kept / module.relative_to(here).parent)
    for name in ("modules.order", "modules.builtin", "modules.builtin.modinfo"):
        if (here / name).exists():
            shutil.copy(here / name, kept / name)
    run(["depmod", "--basedir", str(made / "tree"), version])
    size_mb = sum(file.stat().st_size for file in kept.rglob("*") if file.is_file()) >> 20
    run(
        [
            "mke2fs", "-q", "-t", "ext4", "-m", "0", "-O", "^metadata_csum,^has_journal", "-E", "root_owner=0:0",
            "-d", str(kept.parent), str(made / "modules.img"), f"{size_mb * 5 // 4 + 8}M",
        ]
    )  # fmt: skip
    shutil.rmtree(made / "tree")


def _make_initrd(path: Path, modules: Sequence[Path]) -> None:
    tree = path.with_name("initrd-tree")
    for name in ("bin", "dev", "modules.d", "root"):
        (tree / name).mkdir(parents=True)
    shutil.copy(BUSYBOX, tree / "bin/busybox")
    shutil.copy(INIT, tree / "init")
    (tree / "init").chmod(0o755)
    for module in modules:
        _decompress(module, tree / "modules.d")
    order = [f"/modules.d/{module.name.removesuffix('.xz')}\n" for module in modules]
    (tree / "modules").write_text("".join(order))
    names = "".join(f"{file.relative_to(tree)}\n" for file in sorted(tree.rglob("*")))
    with path.open("wb") as out:
        subprocess.run(
            [BUSYBOX, "cpio", "-o", "-H", "newc"],
            input=names.encode(),
            stdout=out,
            stderr=subprocess.DEVNULL,
            cwd=tree,
            check=True,
        )
    shutil.rmtree(tree)


def _decompress(module: Path, directory: Path) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    data = module.read_bytes()
    plain = lzma.decompress(data) if module.suffix == ".xz" else data
    (directory / module.name.removesuffix(".xz")).write_bytes(unsigned(plain))
