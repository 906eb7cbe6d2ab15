"""The configuration of the kernel with NVMe. The long lab tests compile and boot it."""

import pytest

from fs.stack import KINDS
from hwlab.errors import PreconditionError
from hwlab.image.nvme_kernel import OPTIONS, ensure_nvme_kernel, options, refused, run_with_progress


def test_options_become_lines_of_a_kernel_configuration():
    assert options("# Storage\nMD NVME_TCP=m  # the host\n\nWLAN=n") == [
        "CONFIG_MD=y",
        "CONFIG_NVME_TCP=m",
        "CONFIG_WLAN=n",
    ]


def test_an_option_that_the_kernel_dropped_or_changed_is_named():
    configuration = "CONFIG_MD=y\nCONFIG_NFSD=m\n# CONFIG_NVME_TCP is not set\n"
    assert refused(options("MD NFSD NVME_TCP=m WLAN=n"), configuration) == ["CONFIG_NFSD=y", "CONFIG_NVME_TCP=m"]


def test_missing_compilers_are_named_before_anything_is_fetched(monkeypatch, tmp_path):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(PreconditionError, match="apt-get install bc bison flex gcc make"):
        ensure_nvme_kernel(print)


def test_the_kernel_has_the_modules_that_hactl_loads_for_a_stack():
    names = {"dm_mod": "BLK_DEV_DM", "raid1": "MD_RAID1"}
    needed = {f"CONFIG_{names.get(name, name.upper())}=m" for kind in KINDS.values() for name in kind.modules}
    assert needed <= set(options(OPTIONS.read_text()))


def test_a_long_compilation_shows_its_progress(monkeypatch, tmp_path):
    monkeypatch.setattr("hwlab.image.nvme_kernel.PROGRESS_S", 0.01)

    def log(line):
        if line.startswith("kernel: 2 of about"):
            (tmp_path / "seen").touch()

    run_with_progress(["timeout", "60", "sh", "-c", "touch a.o b.o; until [ -e seen ]; do :; done"], tmp_path, log)
    assert (tmp_path / "seen").exists()
