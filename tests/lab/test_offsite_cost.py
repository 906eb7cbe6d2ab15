"""What a night costs. It boots no lab, but needs root and 7 GiB. `-s` shows the figures, and FILES scales it."""

from __future__ import annotations

import os
import subprocess
import time
from pathlib import Path
from random import Random

import pytest

from tests.lab.random_tree import overwrite
from tests.second_site import KINDS, Site, disk_at, own_mounts  # noqa: F401

pytestmark = [pytest.mark.lab, pytest.mark.long, pytest.mark.usefixtures("own_mounts")]
FILES, MEAN_BYTES = int(os.environ.get("FILES", "100000")), 16 << 10


def requested_bytes(process: int | str) -> int:
    """This includes the children that have ended, and reads from the cache and the network."""
    return int(Path(f"/proc/{process}/io").read_text().split()[1])


@pytest.mark.parametrize("kind", KINDS)
def test_a_night_with_1_percent_of_changes_reads_at_most_10_percent(kind, tmp_path, sshd, tools, monkeypatch):
    site, random = Site(kind, tmp_path, sshd, monkeypatch), Random(1)
    server = int(site.opened().shell.run("cut -d ' ' -f 4 /proc/$PPID/stat"))
    site.home.with_name("keeps-no-files").touch()
    size = 64 + FILES * MEAN_BYTES * 3 // 2 // 2**20, "-N", str(FILES * 2)
    with disk_at(site.files, *size) as first, disk_at(site.home, *size) as second:
        site.accept()
        paths = [site.files / f"{number // 10_000}/{number // 100}/file{number}" for number in range(FILES)]
        data_bytes = 0
        for path in paths:
            path.parent.mkdir(parents=True, exist_ok=True)
            data_bytes += path.write_bytes(random.randbytes(random.randrange(2 * MEAN_BYTES)))
        began = time.monotonic()
        site.run()
        print(f"\n{kind}: {FILES} files, {data_bytes >> 20} MiB; the first copy took {time.monotonic() - began:.1f} s")
        for number, path in enumerate(random.sample(paths, FILES // 100)):
            content = random.randbytes(path.stat().st_size)
            overwrite(path, content) if number % 2 else path.write_bytes(content)

        def counters() -> dict[str, int]:
            disks = {"first disk": first.read_bytes(), "second disk": second.read_bytes()}
            return disks | {"first programs": requested_bytes("self"), "second programs": requested_bytes(server)}

        with first.unmounted(), second.unmounted():
            pass
        before, began = counters(), time.monotonic()
        site.run()
        shares = {name: (count - before[name]) / data_bytes for name, count in counters().items()}
        print(f"the next took {time.monotonic() - began:.1f} s, and read", {k: f"{v:.1%}" for k, v in shares.items()})
        subprocess.run(["diff", "-rq", "--exclude=.hactl-*", site.files, site.previous()], check=True)
        # The starts of sshd and other programs read some MiB, which would distort the share of a smaller tree.
        assert all(0.01 < share <= 0.1 for name, share in shares.items() if "disk" in name or FILES >= 100_000)
