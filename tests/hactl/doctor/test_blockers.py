"""What `doctor` and `--plan` say about a volume that cannot be unmounted."""

import pytest

from fs.health import _blockers
from fs.kernel import mountinfo
from hactl.cli.hosts import blockers
from hactl.doctor.rules import Weight, findings
from hactl.errors import RequestRefused

HOST = "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n2 1 8:18 / /srv/v1 rw - ext4 /dev/sdb2 rw\n"
CONTAINER = """\
10 9 0:40 / / rw - overlay overlay rw
11 10 8:1 /srv /host rw - ext4 /dev/sda1 rw
12 11 8:18 / /host/v1 rw - ext4 /dev/sdb2 rw
13 12 8:18 /db /host/v1/db rw - ext4 /dev/sdb2 rw
14 10 8:18 /export /data rw - ext4 /dev/sdb2 rw
"""


def test_only_a_mount_on_another_directory_survives_in_a_container() -> None:
    host = mountinfo.parse(HOST)
    found = mountinfo.foreign_blockers(mountinfo.parse(CONTAINER), "8:18", mountinfo.covered(host, host[1]))
    assert [each.path for each in found] == ["/data"]


def test_a_service_with_its_own_copy_of_the_export_tree_is_no_blocker(tmp_path, monkeypatch) -> None:
    """systemd-udevd has a mount namespace of its own, which receives the mounts below /run."""
    tree = (
        "3 1 0:22 / /run rw - tmpfs tmpfs rw\n4 3 8:18 /export /run/hactl/nfs/v1/exports/1-a rw - ext4 /dev/sdb2 rw\n"
    )
    for pid, program, mounts in (("self", "", ""), ("7", "systemd-udevd", HOST + tree), ("8", "app", CONTAINER)):
        (tmp_path / pid / "ns").mkdir(parents=True)
        for name, text in {"comm": program, "mountinfo": mounts, "cgroup": "", "maps": "", "ns/mnt": ""}.items():
            (tmp_path / pid / name).write_text(text)
    monkeypatch.setattr(_blockers, "PROC", tmp_path)
    monkeypatch.setattr(_blockers._device, "users_of", lambda *_, **__: {})
    host = mountinfo.parse(HOST + tree)
    assert [*_blockers._processes(host, host[1], [tmp_path / "7", tmp_path / "8"])] == [
        "app[8] (has it mounted on /data in its own mount namespace)"
    ]


def test_the_threads_of_the_kernel_are_not_searched(tmp_path, monkeypatch) -> None:
    for pid in ("2", "10", "9"):
        (tmp_path / pid).mkdir()
        (tmp_path / pid / "cgroup").write_text("0::/system.slice/app.service\n")
    for pid in ("10", "9"):
        (tmp_path / pid / "exe").symlink_to("/opt/app (deleted)")
    monkeypatch.setattr(_blockers, "PROC", tmp_path)
    found = _blockers._units_by_process()
    assert [process.name for process, units in found.items() if "app.service" in units] == ["9", "10"]


def test_bind_mounts_and_mounts_below_the_volume_block_it() -> None:
    more = "3 1 8:18 /a /opt rw - ext4 /dev/sdb2 rw\n4 2 0:9 / /srv/v1/t rw - tmpfs none rw\n"
    host = mountinfo.parse(HOST + more)
    assert [each.path for each in mountinfo.local_blockers(host, host[1])] == ["/opt", "/srv/v1/t"]


def test_doctor_names_the_users_as_plain_text_and_reports_a_missing_answer() -> None:
    busy, unknown = findings({}, {}, [], {"n1": {"v1": ("sh\x1b[7]",), "v2": ()}, "n2": "refused"})
    assert (busy.weight, busy.nodes, unknown.weight, unknown.nodes) == (Weight.WARNING, ("n1",), Weight.NOTE, ("n2",))
    assert busy.says.endswith(r"sh\x1b[7]") and "hactl-volume@v1.target" in busy.to_do


def test_a_plan_warns_only_about_its_own_volume(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(blockers, "trial", lambda *_: {"v1": ["the mount on /opt"], "v2": []})
    assert "the mount on /opt" in (blockers.move_warning("v1", "n1") or "")
    assert blockers.move_warning("v2", "n1") is None


def test_a_plan_says_so_if_the_primary_cannot_be_asked(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise RequestRefused("this preflight is not running on n1")

    monkeypatch.setattr(blockers, "trial", refuse)
    assert "could not be checked" in (blockers.move_warning("v1", "n1") or "")


def test_a_plan_names_the_clients_that_have_deleted_files_open(monkeypatch: pytest.MonkeyPatch) -> None:
    found = {"v1": {"192.0.2.7": ["a\x1b", "b", "c", "d"], "2001:db8::7": ["e"]}, "v2": {}}
    monkeypatch.setattr(blockers, "trial", lambda *arguments: found[arguments[4]["volume"]])
    warning = blockers.deleted_files_warning("v1", "n1") or ""
    assert warning.endswith(r"192.0.2.7 (a\x1b, b, c and 1 more), 2001:db8::7 (e)")
    assert blockers.deleted_files_warning("v2", "n1") is None
