"""A problem of real disks ends when an administrator runs its next step as `hactl status` prints it."""

import json
import re
from importlib import import_module

import pytest

from hactl.problems.kinds import CATALOGUE
from hwlab.cluster.faults import inject
from hwlab.cluster.setup import serve, status, wait_until
from tests.lab import runbooks
from tests.lab.labs import power_cycle, served_lab, server
from tests.lab.test_recovery import VIRTUAL, hactl
from tests.lab.test_sick_disks import servers, spoil, write_marked_file, write_topology
from tests.next_steps import commands_in, ends, is_reading, remedies_in

pytestmark = [pytest.mark.lab, pytest.mark.long, pytest.mark.independent]
SERVERS = ("n1", "n2")
SMALL = "/dev/mapper/small"


@pytest.fixture(scope="module")
def booted(tmp_path_factory):
    disks = [f"hosts.{node}.disks_mb = [64, 2048]" for node in SERVERS]
    with served_lab("steps", write_topology(tmp_path_factory.mktemp("lab"), "localdm", *disks, VIRTUAL)) as made:
        yield made


@pytest.fixture
def lab(booted):
    serve(booted, print)
    await_end(booted)
    return booted


def problems(lab):
    return status([lab.hosts["n3"]]).get("problem_details", [{"code": "no answer", "text": "", "step": ""}])


def shown(lab, code, words=""):
    """Waits for the problem, and returns it with the output of `hactl status`."""
    found = []

    def has_appeared():
        found[:] = (each for each in problems(lab) if each["code"] == code and words in each["text"] + each["step"])
        return found

    try:
        wait_until(has_appeared, f"the problem {code}", 120, every_s=2)
    finally:
        output = hactl(lab, "hactl status", "n3")
    assert found[0]["step"] in output or (found[0]["cause"] and found[0]["severity"] == "warning")
    return found[0], output


def follow(lab, problem, *, only="", **values):
    """Runs the remedies of its step, on the node that the step names. `values` replace the placeholders."""
    node = re.search(r"` on (n\d)", problem["step"])
    commands = [command for command in remedies_in(problem["step"]) if only in command]
    assert commands, problem
    for command in commands:
        filled = re.sub(r"\b[A-Z]{3,}\b", lambda word: values[word[0]], command)
        hactl(lab, f"echo y | {filled}", node[1] if node else "n3")


def await_end(lab):
    try:
        wait_until(lambda: not problems(lab), "a status without problems", 120, every_s=2)
    finally:
        print(problems(lab))


def set_size(lab, mib, *, nodes=SERVERS, offset_mib=0):
    """Creates or enlarges the device SMALL, which a reboot removes."""
    table = f"--table '0 {mib << 11} linear /dev/ubdc {offset_mib << 11}'"
    for name in nodes:
        enlarge = f"dmsetup load small {table} && dmsetup resume small"
        lab.hosts[name].sh(f"if [ -e {SMALL} ]; then {enlarge}; else dmsetup create small {table}; fi")


def add_v2(lab, mib, options="", offset_mib=0):
    """Returns its primary."""
    set_size(lab, mib, offset_mib=offset_mib)
    disks, network = f"n1:{SMALL} n2:{SMALL} --witness n3", "--address 10.77.1.52/24 --clients 10.77.1.0/24"
    hactl(lab, f"hactl volume add v2 {disks} {network} --format --force --reuse-name {options}")
    await_end(lab)
    return lab.hosts[v2(lab)["server"]]


def v2(lab):
    return next(volume for volume in status([lab.hosts["n3"]])["volumes"] if volume["name"] == "v2")


def remove_v2(lab):
    hactl(lab, "hactl volume stop v2 && hactl volume remove v2 --yes")
    for name in SERVERS:
        remove = "dmsetup remove small && echo gone"
        wait_until(lambda name=name, remove=remove: lab.hosts[name].sh(remove, check=False), "its disk", every_s=1)


def test_the_reading_commands_run(lab):
    import_module("hactl.daemon.parts")  # It loads every check, and with them all kinds.
    steps = (kind.step.format(volume="v1", node="n1") for kind in CATALOGUE.values())
    for command in sorted({command for step in steps for command in commands_in(step) if is_reading(command)}):
        done = server(lab).command.run(["sh", "-c", f"{command} 2>&1"], timeout_s=200, check=False)
        print(f"# {command}\n{done.text[-600:]}\nexit code {done.status}")
        is_finding = done.status == 5 and command == "hactl doctor"
        assert done.status == 0 or is_finding or runbooks.REFUSALS[command].words in done.text


@ends("node-unreachable")
def test_a_server_that_is_switched_on_is_one_problem_until_it_is_ready(lab):
    _, backup = servers(lab)
    backup.power.off()
    shown(lab, "single-copy")
    assert shown(lab, "node-unreachable")[0]["step"].startswith("switch it on")
    backup.power.on()
    seen = []

    def has_ended():
        seen.append(lab.hosts["n3"].sh("hactl status", timeout_s=60).partition("Wrong:")[2])
        return not seen[-1]

    wait_until(has_ended, "the server to be ready", 240)
    print(*dict.fromkeys(seen))
    assert [text for text in seen if len(re.findall(r"^  \S", text, re.MULTILINE)) > 1] == []


@ends("daemon-down", "volume-unknown")
def test_no_removal_is_proposed_or_possible_while_a_primary_without_hactld_has_the_only_copy(lab):
    primary, backup = servers(lab)
    backup.power.off()
    _, output = shown(lab, "node-unreachable")
    wait_until(lambda: "single-copy" in str(problems(lab)), "the single copy", every_s=1)
    assert [each["code"] for each in problems(lab) if not each["cause"]] == ["node-unreachable"]
    primary.sh("systemctl stop hactld")
    lab.hosts["n3"].sh("systemctl restart hactl-nodewatch hactld", timeout_s=90)  # It forgets the last reports.
    wait_until(lambda: status([lab.hosts["n3"]]).get("missing_volumes"), "n3 to miss the volume", every_s=1)
    problem, output = shown(lab, "daemon-down")
    assert "volume v1: its state is unknown" in output and not re.search("remove|recover", output)
    assert "Nothing was changed" in hactl(lab, "! hactl volume remove v1 --yes", "n3")
    assert f"on {primary.name}" in problem["step"]
    follow(lab, problem)
    wait_until(lambda: not {"daemon-down", "volume-unknown"} & {each["code"] for each in problems(lab)}, "hactld")
    lab.hosts["c1"].sh("echo kept >/mnt/v1/kept && sync /mnt/v1/kept", timeout_s=120)


@ends("volume-unusable", "fsfreeze")
def test_a_frozen_file_system_is_thawed(lab):
    server(lab).sh("fsfreeze --freeze /srv/v1")
    follow(lab, shown(lab, "volume-unusable", "frozen")[0])
    await_end(lab)


@ends("file-system-errors")
def test_a_damaged_file_system_is_repaired(lab):
    device = "$(basename $(realpath $(findmnt -no SOURCE /srv/v1)))"
    server(lab).sh(f"echo damaged >/sys/fs/ext4/{device}/trigger_fs_error")
    follow(lab, shown(lab, "file-system-errors")[0])
    await_end(lab)


@ends("blocks-unreadable")
def test_unreadable_blocks_are_given_up(lab):
    primary, backup = servers(lab)
    inject("fail-disk", backup)
    spoil(primary, write_marked_file(primary), heals=True)
    inject("mend-disk", backup)
    primary.sh(f"hactl volume retry-leg v1 {backup.name}", timeout_s=90)
    follow(lab, shown(lab, "blocks-unreadable", "/export/marked")[0])
    await_end(lab)


@ends("volume-almost-full", "volume-full")
def test_a_full_volume_grows(lab):
    primary = add_v2(lab, 256)
    for code, left_mib, mib in (("volume-almost-full", 8, 384), ("volume-full", 1, 512)):
        primary.sh(f"fallocate -l $(($(df -m --output=avail /srv/v2 | tail -n 1) - {left_mib}))M /srv/v2/{code}")
        problem, _ = shown(lab, code)
        set_size(lab, mib)
        follow(lab, problem)
        await_end(lab)
    remove_v2(lab)


@ends("snapshot-space-low", "snapshots-evicted")
def test_a_volume_grows_to_keep_its_snapshots(lab):
    """The warning about a removal lasts for a day, so the clock of the node that shows it is put forward."""
    primary, n3 = add_v2(lab, 256, "--snapshots"), lab.hosts["n3"]
    hactl(lab, "hactl volume snapshot schedule v2 none && hactl volume snapshot protect v2 --days 0")

    def overwrite(mib):
        hactl(lab, "hactl volume snapshot create v2")
        primary.sh(f"dd if=/dev/zero of=/srv/v2/export/image bs=1M count={mib} conv=notrunc,fsync", timeout_s=120)

    for mib in (120, 120, 120):
        overwrite(mib)
    problem, _ = shown(lab, "snapshots-evicted")
    set_size(lab, 1024)
    follow(lab, problem, only="grow")
    evicted_unix_s = v2(lab)["snapshots"]["evicted_unix_s"]
    for mib in (120, 120):
        overwrite(mib)
    assert v2(lab)["snapshots"]["evicted_unix_s"] == evicted_unix_s
    n3.sh("date -s '25 hours'")
    await_end(lab)
    n3.sh("date -s '25 hours ago'")
    remove_v2(lab)


@ends("mirror-degraded", "volume replace-lun", "volume-down", "volume remove", "disk remove")
def test_a_lost_disk_is_replaced_and_a_volume_without_disks_is_forgotten(lab):
    add_v2(lab, 64, offset_mib=1280)  # At the start of /dev/ubdc, the leg would be found there by its label.
    power_cycle(lab.hosts["n2"])
    problem, _ = shown(lab, "mirror-degraded", "is missing")
    set_size(lab, 64, nodes=["n2"], offset_mib=1536)
    follow(lab, problem, DEVICE=SMALL)
    await_end(lab)
    [witness] = (disk["wwid"] for disk in v2(lab)["disks"] if disk["state"] == "witness")
    assert lab.hosts["n3"].sh('find /var/lib/hactl -name "$1*" -size +1M -delete -print && sync', witness)
    for name in (*SERVERS, "n3"):
        lab.hosts[name].power.off()
    lab.up(print)
    wait_until(lambda: {each.get("volume") for each in problems(lab)} - {None} == {"v2"}, "the disks of v1", 120, 2)
    follow(lab, shown(lab, "volume-down", "volume remove v2")[0])
    wait_until(lambda: not any(each.get("volume", "?") for each in problems(lab)), "its end", 120, every_s=2)
    for disk in json.loads(hactl(lab, "hactl disk list --json", "n3")):
        if disk["volume"] is None:
            follow(lab, shown(lab, "disk-unusable", f"disk remove {disk['wwid']}")[0])
    await_end(lab)
