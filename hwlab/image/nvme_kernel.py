"""A User-Mode Linux kernel with NVMe, compiled once from Debian's source package and cached.

Debian's own User-Mode Linux has no NVMe. In QEMU without KVM, two cores cannot run a cluster at its normal timing.
"""

from __future__ import annotations

import hashlib
import os
import shutil
import time
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

from hwlab.errors import LabError, PreconditionError
from hwlab.image.archive import Archive, cache_locked, run, work_directory
from hwlab.image.debian_kernel import MINIMUM, SUITE, choose
from hwlab.image.preconditions import COMPILERS
from hwlab.paths import LogFunction, cache_dir

OPTIONS = Path(__file__).with_name("nvme_kernel.config")
_PACKAGE = "linux-source-"
PROGRESS_S = 30.0
USUAL_OBJECTS = 1400


def nvme_kernel_dir(name: str) -> Path:
    """The directory with the program `linux`, and with `lib/modules` for the guest."""
    return cache_dir() / "nvme-kernels" / name


def ensure_nvme_kernel(log: LogFunction) -> str:
    """Return the kernel's name in the cache, and compile it first if necessary. LabError if that fails."""
    directory = nvme_kernel_dir(hashlib.sha256(repr(options(OPTIONS.read_text())).encode()).hexdigest()[:12])
    with cache_locked(directory.parent, log):
        if not directory.exists():
            if missing := " ".join(name for name in COMPILERS if not shutil.which(name)):
                raise PreconditionError(f"a lab with NVMe compiles its kernel: apt-get install {missing}")
            with work_directory(directory.parent) as work:
                _compile(_fetch(Path(work), log), Path(work, "made"), log)
                Path(work, "made").rename(directory)
    return directory.name


def options(text: str) -> list[str]:
    """The options in nvme_kernel.config, as lines of a kernel configuration."""
    words = [word for line in text.splitlines() for word in line.partition("#")[0].split()]
    return [f"CONFIG_{word}" if "=" in word else f"CONFIG_{word}=y" for word in words]


def refused(wanted: list[str], configuration: str) -> list[str]:
    """The options that the kernel dropped, which it does silently if one is unknown or lacks a dependency."""
    present = set(configuration.splitlines())
    return [line for line in wanted if line not in present and not line.endswith("=n")]


def _fetch(work: Path, log: LogFunction) -> Path:
    archive = Archive(SUITE, work)
    version = choose([name.removeprefix(_PACKAGE) for name in archive.names(_PACKAGE)], "")
    if version is None:
        raise LabError(f"Debian's {SUITE} has no source of Linux {MINIMUM} or newer, which NVMe fencing needs")
    log(f"kernel: fetching the source of Linux {version}")
    tree = archive.unpacked([_PACKAGE + version])
    run(["tar", "--extract", "--file", str(tree / f"usr/src/{_PACKAGE}{version}.tar.xz")], work)
    return work / (_PACKAGE + version)


def run_with_progress(make: list[str], source: Path, log: LogFunction) -> None:
    began_s = time.monotonic()
    with ThreadPoolExecutor(1) as pool:
        compiling = pool.submit(run, make, source)
        while wait([compiling], PROGRESS_S).not_done:
            count, minutes = sum(1 for _ in source.rglob("*.o")), (time.monotonic() - began_s) / 60
            log(f"kernel: {count} of about {USUAL_OBJECTS} files are compiled after {minutes:.1f} min")
        compiling.result()


def _compile(source: Path, made: Path, log: LogFunction) -> None:
    log("kernel: compiling User-Mode Linux with NVMe, which takes several minutes the first time")
    wanted = options(OPTIONS.read_text())
    (source / "wanted").write_text("".join(f"{line}\n" for line in wanted))
    make = ["make", "--silent", f"--jobs={len(os.sched_getaffinity(0))}", "ARCH=um"]
    run([*make, "KCONFIG_ALLCONFIG=wanted", "alldefconfig"], source)
    if missing := refused(wanted, (source / ".config").read_text()):
        raise LabError(f"{source.name} does not accept these options of {OPTIONS}: {' '.join(missing)}")
    run_with_progress([*make, "all"], source, log)
    run([*make, f"INSTALL_MOD_PATH={made}", "modules_install"], source)
    shutil.copy(source / "linux", made / "linux")
