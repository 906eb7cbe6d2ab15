"""The disk images that lab hosts start from: built once, cached by a hash of all that goes into them.

The lab's own image has all that drills need, and is trimmed to boot quickly. The stock images are Debian 12 or 13 with
its own kernel, units and configuration, either with hactl or bare. Images have two layers, since their inputs change at
different speeds:

base    a Debian tree: packages (from the archive that this machine's apt uses) and UML's modules
image   base + hactl's package (not on bare hosts) + files of hwlab/guest, as one ext4 file; every host runs on a
        copy-on-write layer above it

Where the code changed since, `hwlab.cluster.setup` upgrades the package in running hosts.

Each layer is built in a directory of its own, which is renamed when it is complete: the cache never has half of one.
One lock serialises builders; children inherit it, so that after a killed builder the next one waits until its last
child is gone.
"""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import subprocess
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from hwlab.errors import LabError
from hwlab.image import stock
from hwlab.image.archive import apt_options, cache_locked, host_suite, mirror, work_directory
from hwlab.image.package import Package, ensure_package
from hwlab.image.preconditions import needed_by_hactl, preconditions
from hwlab.image.uml_kernel import ensure_uml_kernel
from hwlab.machines import lab_record
from hwlab.machines.topology import SYSTEMS, UML_KERNELS
from hwlab.paths import PACKAGE_DIR, LogFunction, cache_dir

GUEST_DIR = PACKAGE_DIR / "guest"
ROOT_SIZE = "2G"
SHOW_EVERY_S = 15.0

# Where files of hwlab/guest go, and their modes. Units (*.service) all go to etc/systemd/system.
PLACES: Mapping[str, tuple[str, int]] = {
    "boot.sh": ("usr/lib/hwlab/boot.sh", 0o755),
    "cached_disk.py": ("usr/lib/hwlab/cached_disk.py", 0o644),
    "iscsi-login.sh": ("usr/lib/hwlab/iscsi-login.sh", 0o755),
    "nvme-connect.sh": ("usr/lib/hwlab/nvme-connect.sh", 0o755),
    "nvmet.py": ("usr/lib/hwlab/nvmet.py", 0o644),
    "target.py": ("usr/lib/hwlab/target.py", 0o755),
    "tgt.py": ("usr/lib/hwlab/tgt.py", 0o644),
    "multipath.conf": ("etc/multipath.conf", 0o644),
    "iscsid.conf": ("etc/iscsi/iscsid.conf", 0o600),
    "mdadm.conf": ("etc/mdadm/mdadm.conf", 0o644),
    "timeout.rules": ("etc/udev/rules.d/90-hwlab-timeout.rules", 0o644),
    "journald.conf": ("etc/systemd/journald.conf.d/hwlab.conf", 0o644),
    "system.conf": ("etc/systemd/system.conf.d/hwlab.conf", 0o644),
    "sshd.conf": ("etc/ssh/sshd_config.d/hwlab.conf", 0o644),
}
STOCK_ONLY = frozenset(("hwlab-stock.service", "stock.sh", "stock-differences.txt", "stock-packages.txt"))
ENABLED = (
    "hwlab-boot",
    "hwlab-cache",
    "hwlab-modules",
    "hwlab-node",
    "hwlab-nvme",
    "hwlab-target",
    "multipathd",
    "ssh",
)

# Parts of the keys: raise one when the code below builds something else from the same inputs.
_BASE_RECIPE = 2
_IMAGE_RECIPE = 6


@dataclass(frozen=True, slots=True, kw_only=True)
class Inputs:
    """Everything that decides what an image contains."""

    system: str
    """As in a topology."""
    suite: str
    kernel: Path
    """User-Mode Linux, as `ensure_uml_kernel` returns it."""
    packages: tuple[str, ...]
    hactl: Package | None
    guest_files: Mapping[str, bytes]

    @property
    def base_key(self) -> str:
        """Hash of what the slow layer depends on."""
        return self._key([_BASE_RECIPE, self.suite, self.kernel.name, self.packages])

    @property
    def base(self) -> Path:
        """The tree as Debian's packages have installed it."""
        return cache_dir() / "bases" / self.base_key

    @property
    def key(self) -> str:
        """Hash of what the whole image depends on."""
        hashes = {name: hashlib.sha256(data).hexdigest() for name, data in self.guest_files.items()}
        version = self.hactl and self.hactl.version
        return self._key([_IMAGE_RECIPE, self.base_key, version, sorted(hashes.items()), ROOT_SIZE, PLACES, ENABLED])

    @property
    def kind(self) -> str:
        """Begins the keys: of each kind the cache keeps the newest."""
        return self.system or "lab"

    def _key(self, value: object) -> str:
        digest = hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()
        return f"{self.kind}-{digest[:16]}"


def entries(text: str) -> tuple[str, ...]:
    """The lines of a list file, without comments."""
    lines = (line.split("#")[0].strip() for line in text.splitlines())
    return tuple(line for line in lines if line)


def gather_inputs(kernel: Path, hactl: Package | None, system: str) -> Inputs:
    """Read the inputs from the source tree. `hactl`: None for a bare `system`."""
    files = {path.name: path.read_bytes() for path in sorted(GUEST_DIR.iterdir()) if path.is_file()}
    listed = files["bare-packages.txt"] + files["stock-packages.txt" if system else "packages.txt"]
    packages = (*entries(listed.decode()), *(needed_by_hactl("Depends") if hactl else ()))
    suite = UML_KERNELS[SYSTEMS[system]] if system else host_suite()
    names = stock.guest_files() if system else files.keys() - STOCK_ONLY
    return Inputs(
        system=system,
        suite=suite,
        kernel=kernel,
        packages=packages,
        hactl=hactl,
        guest_files={name: data for name, data in files.items() if name in names},
    )


def present_inputs(log: LogFunction, system: str) -> Inputs:
    """Fetches the kernel and builds hactl's package if the cache lacks them."""
    bare = system in UML_KERNELS.values()
    return gather_inputs(ensure_uml_kernel(log, SYSTEMS.get(system, "")), None if bare else ensure_package(log), system)


def images_dir() -> Path:
    """One directory per image, named by its key.

    `root.img` is never written to; `linux` is a link to the User-Mode Linux whose modules it has.
    """
    return cache_dir() / "images"


def ensure_image(log: LogFunction, system: str = "") -> Path:
    """The directory of the image for the present inputs, building it if the cache has none. `system`: as in a topology.

    Takes one to two minutes the first time, some seconds when only files of hwlab/guest changed, nothing
    otherwise. LabError if a step fails, with the place of its full output.
    """
    preconditions()
    inputs = present_inputs(log, system)
    directory = images_dir() / inputs.key
    if not directory.exists():
        with cache_locked(images_dir(), log) as lock:
            if not directory.exists():
                _Builder(inputs, log, lock).build(directory)
    return directory


class _Builder:
    """One build, under the lock."""

    def __init__(self, inputs: Inputs, log: LogFunction, lock: int) -> None:
        self._inputs = inputs
        self._lock = lock
        self._show = log
        self._started = time.monotonic()
        self._log = cache_dir() / "build.log"
        self._log.unlink(missing_ok=True)

    def build(self, directory: Path) -> None:
        base = self._inputs.base
        with work_directory(directory.parent) as work:
            if not base.exists():
                self._build_base(Path(work, "base"))
                base.parent.mkdir(exist_ok=True)
                Path(work, "base").rename(base)
            self._build_image(base, Path(work, "image"))
            Path(work, "image").rename(directory)
        self._prune(base, directory)
        self._say("complete")

    def _say(self, text: str) -> None:
        self._show(f"image: {text} [{time.monotonic() - self._started:.0f} s]")

    def _build_base(self, tree: Path) -> None:
        tree.mkdir()
        self._say(f"installing {len(self._inputs.packages)} Debian packages and what they need")
        # In namespaces of its own it ends with this process, to the last child and mount.
        self._run(
            [
                "setpriv", "--pdeathsig", "KILL",
                "unshare", "--mount", "--propagation", "private", "--pid", "--mount-proc", "--fork", "--kill-child",
                "mmdebstrap", "--mode=root", f"--variant={'important' if self._inputs.system else 'minbase'}",
                f"--include={','.join(self._inputs.packages)}",
                '--aptopt=Acquire::Languages "none"',
                *(f"--aptopt={option}" for option in apt_options()),
                "--dpkgopt=force-unsafe-io",
                "--dpkgopt=path-exclude=/usr/share/man/*",
                "--dpkgopt=path-exclude=/usr/share/locale/*",
                "--dpkgopt=path-exclude=/usr/share/doc/*",
                # Descriptions of a cloud's services, which one fence agent of many needs.
                "--dpkgopt=path-exclude=/usr/lib/python3/dist-packages/botocore/data/*",
                "--skip=check/empty",
                self._inputs.suite, str(tree), mirror(),
            ]
        )  # fmt: skip
        self._say("copying the kernel's modules")
        kernel = self._inputs.kernel
        (tree / "lib/modules").mkdir(exist_ok=True)
        shutil.copytree(kernel / "modules" / kernel.name, tree / "lib/modules" / kernel.name)
        self._run(["chroot", str(tree), "depmod", kernel.name])

    def _build_image(self, base: Path, partial: Path) -> None:
        partial.mkdir()
        tree = partial / "tree"
        # The files are hard links into the base, so the following steps must replace a file instead of writing to it.
        self._run(["cp", "--archive", "--link", str(base), str(tree)])
        if self._inputs.hactl:
            self._say("installing hactl")
            self._run(["cp", str(self._inputs.hactl.file), str(tree / "hactl.deb")])
            self._run(["chroot", str(tree), "dpkg", "--force-unsafe-io", "--log=/dev/null", "--install", "/hactl.deb"])
            (tree / "hactl.deb").unlink()
        (tree / "root/.ssh").mkdir(mode=0o700, exist_ok=True)
        if self._inputs.system:
            stock.configure(tree, self._inputs.guest_files)
        else:
            self._configure(tree)
        self._say("writing the ext4 image")
        self._run(
            [
                "mke2fs", "-q", "-t", "ext4", "-m", "0", "-O", "^metadata_csum", "-J", "size=16",
                "-E", "lazy_itable_init=0,lazy_journal_init=0,root_owner=0:0",
                "-d", str(tree), str(partial / "root.img"), ROOT_SIZE,
            ]
        )  # fmt: skip
        (partial / "linux").symlink_to(self._inputs.kernel / "linux")
        shutil.rmtree(tree)

    def _configure(self, tree: Path) -> None:
        files = self._inputs.guest_files
        self._trim(tree)
        for name, data in files.items():
            if name.endswith(".service"):
                _install(tree / "etc/systemd/system" / name, data, 0o644)
            elif name in PLACES:
                place, mode = PLACES[name]
                _install(tree / place, data, mode)
        # It would run a program per interface to read iSCSI boot firmware, which guests do not have.
        (tree / "etc/udev/rules.d").mkdir(parents=True, exist_ok=True)
        (tree / "etc/udev/rules.d/70-iscsi-network-interface.rules").symlink_to("/dev/null")
        self._run(["chroot", str(tree), "systemctl", "--quiet", "enable", *ENABLED])
        shutil.rmtree(tree / "etc/iscsi/nodes", ignore_errors=True)
        (tree / "etc/iscsi/nodes").symlink_to("/run/iscsi/nodes")
        _install(tree / "etc/hosts", b"127.0.0.1 localhost\n", 0o644)
        (tree / "etc/resolv.conf").unlink(missing_ok=True)
        # A library of the fence agents has this file, which makes every start of Python import further modules.
        for hook in tree.glob("usr/lib/python3/dist-packages/*-nspkg.pth"):
            hook.unlink()

    def _trim(self, tree: Path) -> None:
        """Switch off every service and generator that drills do not need."""
        for old in (tree / "etc/systemd/system").glob("*.wants/*"):
            old.unlink()
        _mask(tree, entries(self._inputs.guest_files["masked-units.txt"].decode()))
        generators = tree / "etc/systemd/system-generators"
        generators.mkdir()
        for generator in (tree / "lib/systemd/system-generators").iterdir():
            (generators / generator.name).symlink_to("/dev/null")
        # The boot unit names the interfaces; udev has nothing to add.
        (tree / "etc/systemd/network/99-default.link").symlink_to("/dev/null")

    def _prune(self, base: Path, image: Path) -> None:
        """Remove what was superseded, except the newest few and the images below the disks of labs that exist."""
        try:
            records = [lab_record.read(lab) for lab in lab_record.recorded_labs()]
        except LabError:
            return  # a lab with a damaged record may use any of them
        in_use = {base.name, image.name, *(name for record in records if record for name in record.images.values())}
        for directory, newest in ((base.parent, 2), (image.parent, 3)):
            same = directory.glob(f"{self._inputs.kind}-*")
            for old in sorted(same, key=lambda path: path.stat().st_mtime, reverse=True)[newest:]:
                if old.name not in in_use:
                    shutil.rmtree(old)

    def _run(self, argv: Sequence[str]) -> None:
        """Run one step; its output goes to the build log, the end of which is shown from time to time."""
        environment = {**os.environ, "DEBIAN_FRONTEND": "noninteractive", "LC_ALL": "C.UTF-8"}
        with self._log.open("ab") as log:
            log.write(f"+ {' '.join(argv)}\n".encode())
            log.flush()
            process = subprocess.Popen(
                argv, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment, pass_fds=(self._lock,)
            )
            try:
                while process.returncode is None:
                    try:
                        process.wait(SHOW_EVERY_S)
                    except subprocess.TimeoutExpired:
                        self._say(f"... {self._last_lines(1)[:80]}")
            finally:
                process.kill()
                process.wait()
        if process.returncode != 0:
            raise LabError(
                f"building the image failed at `{argv[0]}` (status {process.returncode}); "
                f"all output: {self._log}\n{self._last_lines(8)}"
            )

    def _last_lines(self, count: int) -> str:
        return "\n".join(self._log.read_text(errors="replace").splitlines()[-count:])


def _mask(tree: Path, units: Sequence[str]) -> None:
    for unit in units:
        (tree / "etc/systemd/system" / unit).symlink_to("/dev/null")


def _install(path: Path, data: bytes, mode: int) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.unlink(missing_ok=True)
    path.write_bytes(data)
    path.chmod(mode)
