"""What joins several LUNs: which commands run in which order, and what is refused. Real ones:
tests/lab/test_sets.py."""

from dataclasses import replace
from pathlib import Path

import pytest

from fs.errors import FsError, NotPossible
from fs.mount import _assemble
from fs.mount._assemble import Assembly
from fs.stack import Stack, assembles_by_itself

PARTS = ("/dev/sdb2", "/dev/sdc2")
WITHOUT_SDC2 = """\
MD_DEVICE_dev_sdb2_ROLE=0
MD_DEVICE_dev_sdb2_DEV=/dev/sdb2
"""


def stack(kind: str) -> Stack:
    return Stack.of(kind, "my-vol", "12345678-9abc-4000-8000-0123456789ab", PARTS)


class Tools:
    """Stands in for the tools and the kernel: which commands ran, and whether the device is there."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, conf: str = "AUTO -all\n", used: str = "") -> None:
        self.ran: list[str] = []
        self.there = False
        self.fails = ""
        self.used = used
        self.group = ""
        """The volume group on the disks, if it has not the volume's name."""
        monkeypatch.setattr(_assemble, "run", self.run)
        monkeypatch.setattr(_assemble, "load_modules", lambda volume, names: None)
        monkeypatch.setattr(_assemble, "installed", lambda tool: True)
        monkeypatch.setattr(_assemble, "_mdadm_conf", lambda: conf)
        monkeypatch.setattr(_assemble, "device_number", lambda device: "254:0" if self.there else None)
        monkeypatch.setattr(_assemble, "mapped", lambda prefix: {f"{prefix}data": False} if self.there else {})
        monkeypatch.setattr(_assemble, "ensure_partition", lambda device: None)
        monkeypatch.setattr(_assemble, "is_free", lambda device: device != self.used)

    def run(self, volume: str, *command: str, **options: object) -> str:
        self.ran.append(" ".join(command[:2]))
        if self.fails and self.fails in command:
            raise FsError(volume, f"{self.fails} failed", "look")
        if "vgrename" in command:
            self.group = ""
        if "vgchange" in command and self.group:
            raise FsError(volume, "there is no such volume group", "look")
        if "vgchange" in command or "--assemble" in command:
            self.there = True
        if "remove" in command or "--stop" in command:
            self.there = False
        return WITHOUT_SDC2 if "--detail" in command else f"  {self.group}\n" if "vgs" in command else ""


def test_it_is_assembled_once_and_taken_apart(monkeypatch: pytest.MonkeyPatch) -> None:
    tools, assembly = Tools(monkeypatch), Assembly(stack("lvm"))
    assert "assembled" in assembly.assemble()
    assert assembly.assemble() == "was assembled"
    for _ in range(2):
        assembly.disassemble()
    assert tools.ran == ["lvm version", "lvm vgchange", "dmsetup remove"]


@pytest.mark.parametrize("step", [Assembly.assemble, Assembly.disassemble])
def test_a_link_that_outlived_its_logical_volume_is_not_trusted(monkeypatch, tmp_path, step):
    tools, assembly, link = Tools(monkeypatch), Assembly(stack("lvm")), tmp_path / "data"
    link.symlink_to("dm-of-another-volume")
    monkeypatch.setattr(Stack, "device", str(link))
    monkeypatch.setattr(_assemble, "device_number", lambda device: "254:3")
    monkeypatch.setattr(_assemble, "activate", lambda stack: setattr(tools, "there", not link.is_symlink()))
    assert not assembly.assembled()
    step(assembly)
    assert (link.is_symlink(), tools.there) == (False, step is Assembly.assemble)


@pytest.mark.parametrize("step", [Assembly.create, Assembly.assemble])
def test_an_array_is_awaited_if_mdadm_has_given_up_on_udev(monkeypatch, step):
    tools, assembly, polls = Tools(monkeypatch), Assembly(stack("md")), []
    monkeypatch.setattr(_assemble.time, "sleep", polls.append)
    monkeypatch.setattr(_assemble, "device_number", lambda device: "9:127" if len(polls) >= 3 else None)
    step(assembly)
    assert assembly.assembled() and tools.ran[0] in ("mdadm --create", "mdadm --assemble")


def test_members_that_somebody_else_uses_are_not_assembled(monkeypatch: pytest.MonkeyPatch) -> None:
    tools, assembly = Tools(monkeypatch, used="/dev/sdc2"), Assembly(stack("md"))
    with pytest.raises(FsError, match="/dev/sdc2 is in use"):
        assembly.assemble()
    assert not [command for command in tools.ran if "mdadm" in command]


def test_members_still_in_use_after_taking_apart_are_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    tools, assembly = Tools(monkeypatch), Assembly(stack("lvm"))
    assembly.assemble()
    tools.used = "/dev/sdb2"
    with pytest.raises(FsError, match="/dev/sdb2 is in use"):
        assembly.disassemble()


def test_a_mirror_that_ran_without_a_member_takes_it_back_or_says_so(monkeypatch: pytest.MonkeyPatch) -> None:
    tools, assembly = Tools(monkeypatch), Assembly(stack("md"))
    assert "/dev/sdc2 added again" in assembly.assemble()
    assembly.disassemble()
    tools.fails = "--re-add"
    assert "DEGRADED: without /dev/sdc2" in assembly.assemble()


def test_a_node_on_which_udev_would_assemble_mirrors_is_not_ready(monkeypatch: pytest.MonkeyPatch) -> None:
    Tools(monkeypatch, conf="")
    with pytest.raises(NotPossible, match="AUTO -all"):
        Assembly(stack("md")).prepare()


def test_a_missing_tool_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    Tools(monkeypatch)
    monkeypatch.setattr(_assemble, "installed", lambda tool: False)
    for kind in ("lvm", "md"):
        with pytest.raises(NotPossible, match="is not installed"):
            Assembly(stack(kind)).prepare()


def test_all_files_of_mdadm_count(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "one.conf").write_text("MAILADDR root\n")
    (tmp_path / "two.conf").write_text("AUTO -all\n")
    monkeypatch.setattr(_assemble, "_MDADM_CONF", (f"{tmp_path}/*.conf", f"{tmp_path}/absent"))
    assert not assembles_by_itself(_assemble._mdadm_conf())


def test_a_volume_group_gets_the_new_name_of_its_volume(monkeypatch: pytest.MonkeyPatch) -> None:
    tools, assembly = Tools(monkeypatch), Assembly(stack("lvm"))
    tools.group = "hactl_former_12345678"
    assembly.assemble()
    assert tools.ran == ["lvm version", "lvm vgchange", "lvm vgs", "lvm vgrename", "lvm vgchange"]


def test_a_volume_group_that_cannot_be_activated_under_its_own_name_is_an_error(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    tools, assembly = Tools(monkeypatch), Assembly(stack("lvm"))
    tools.fails = "vgchange"
    tools.group = assembly.stack.name
    with pytest.raises(FsError, match="vgchange failed"):
        assembly.assemble()
    assert "lvm vgrename" not in tools.ran


class Group(Tools):
    """An LVM volume group that moves a tenth of a member's data between two questions."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, used: dict[str, int]) -> None:
        super().__init__(monkeypatch)
        self.bytes = used
        self.done = -1
        monkeypatch.setattr(_assemble, "device_number", lambda device: "254:1" if self.done >= 0 else None)

    def run(self, volume: str, *command: str, **options: object) -> str:
        self.ran.append(command[1])
        match command[1], command[-1]:
            case "pvs", _:
                return "".join(f"  {member} {count}\n" for member, count in self.bytes.items())
            case "vgextend", member:
                self.bytes[member] = 0
            case "vgreduce", member:
                assert self.bytes.pop(member) == 0
            case "pvmove", _ if self.done < 0:
                self.done = 0
            case "pvmove", _:
                self.bytes, self.done = {"/dev/sdb2": 5, "/dev/sdc2": 0, "/dev/sdd2": 5}, -1
            case "status", _:
                self.done += 5
                return f"0 1 mirror 2 7:3 7:2 {self.done}/10 1 AA 1 core"
        return ""


def test_data_move_to_another_lun_step_by_step(monkeypatch: pytest.MonkeyPatch) -> None:
    """LVM's own process may end in the middle, with the node or without: what is left is done then."""
    tools = Group(monkeypatch, {"/dev/sdb2": 5, "/dev/sdc2": 5})
    parts = (*PARTS, "/dev/sdd2")
    moving = replace(stack("lvm"), members=parts, joining=parts[2:], leaving=parts[1:2])
    said = [Assembly(moving).settle() for _ in range(4)]
    assert said == ["started copying", "50 % copied", "100 % copied", ""]
    assert tools.bytes == {"/dev/sdb2": 5, "/dev/sdd2": 5}
    assert tools.ran.count("vgextend") == 1 and tools.ran[-1] == "vgreduce"
    assert Assembly(moving).settle() == ""


def test_a_mirror_copies_to_another_lun_before_it_gives_one_up(monkeypatch: pytest.MonkeyPatch) -> None:
    tools = Tools(monkeypatch)
    parts = (*PARTS, "/dev/sdd2")
    moving = Assembly(replace(stack("md"), members=parts, joining=parts[2:], leaving=parts[1:2]))
    states = [
        {"sdb2": "in_sync", "sdc2": "in_sync"},
        {"sdb2": "in_sync", "sdc2": "in_sync", "sdd2": "spare"},
        {"sdb2": "in_sync", "sdc2": "in_sync,want_replacement", "sdd2": "spare,replacement"},
        {"sdb2": "in_sync", "sdc2": "faulty", "sdd2": "in_sync"},
        {"sdb2": "in_sync", "sdd2": "in_sync"},
    ]
    monkeypatch.setattr(_assemble, "_progress", lambda device: "40 % copied")
    said = []
    for state in states:
        seen = {name: set(words.split(",")) for name, words in state.items()}
        monkeypatch.setattr(_assemble, "_states", lambda device, seen=seen: seen)
        tools.ran.append("")
        said.append(moving.settle())
    assert said == ["started copying", "started copying", "40 % copied", "", ""]
    assert len([command for command in tools.ran if command]) == 3, "one to add, one to replace, one to remove"


THREE = (*PARTS, "/dev/sdd2")


def test_the_end_of_a_copy_shows_no_regions(monkeypatch: pytest.MonkeyPatch) -> None:
    tools = Group(monkeypatch, dict.fromkeys(THREE, 5))
    tools.done = 0
    monkeypatch.setattr(_assemble, "run", lambda *c: "0 2088960 error\n" if "status" in c else tools.run(*c))
    moving = replace(stack("lvm"), members=THREE, joining=THREE[2:], leaving=THREE[1:2])
    assert Assembly(moving).settle() == "100 % copied"


@pytest.mark.parametrize(("source", "aborted"), [("/dev/sdc2", True), ("/dev/sdd2", False)])
def test_a_cancelled_change_stops_only_the_copy_to_the_new_lun(
    monkeypatch: pytest.MonkeyPatch, source: str, aborted: bool
) -> None:
    tools = Group(monkeypatch, dict.fromkeys(THREE, 5))
    tools.done, segments = 0, f"  data pvmove0(0)\n  [pvmove0] {source}(0),/dev/sdb2(9)\n"
    monkeypatch.setattr(_assemble, "run", lambda *c: segments if "lvs" in c else tools.run(*c))
    Assembly(replace(stack("lvm"), members=THREE, leaving=THREE[2:])).settle()
    assert ("pvmove" in tools.ran) is aborted


def test_an_added_lun_cannot_leave_once_the_volume_is_on_it(monkeypatch: pytest.MonkeyPatch) -> None:
    tools = Group(monkeypatch, dict.fromkeys(PARTS, 5))
    growing = Assembly(replace(stack("lvm"), members=THREE, joining=THREE[2:]))
    assert growing.withdrawable() == THREE[2:]
    tools.bytes[THREE[2]] = 5
    with pytest.raises(NotPossible, match="cannot shrink"):
        growing.withdrawable()


def md(monkeypatch: pytest.MonkeyPatch, **states: str) -> list[str]:
    """An array of two slots with these members. Returns the list of what is done to it."""
    done: list[str] = []
    monkeypatch.setattr(_assemble, "_states", lambda device: {n: set(words.split()) for n, words in states.items()})
    monkeypatch.setattr(_assemble, "mirror", lambda device: (2, 0))
    monkeypatch.setattr(_assemble, "run", lambda *command: done.append(" ".join(command[4:])))
    monkeypatch.setattr(_assemble, "_set_state", lambda array, member, word: done.append(f"{word} {member}"))
    return done


@pytest.mark.parametrize(
    ("old", "new", "steps"),
    [
        ("in_sync", "", ""),
        ("in_sync want_replacement", "spare replacement", "--fail N"),
        ("in_sync want_replacement", "faulty", "--remove N, -want_replacement O"),
        ("faulty", "in_sync", "--remove O, --add O"),
        ("spare", "in_sync", "--replace N"),
        ("in_sync", "faulty", "--remove N"),
    ],
)
def test_a_cancelled_mirror_gives_up_the_new_lun_only_when_the_old_one_is_complete(
    monkeypatch: pytest.MonkeyPatch, old: str, new: str, steps: str
) -> None:
    done = md(monkeypatch, sdb2="in_sync", sdc2=old, sdd2=new)
    left = Assembly(replace(stack("md"), members=THREE, leaving=THREE[2:])).settle()
    assert ", ".join(done).replace(THREE[1], "O").replace(THREE[2], "N") == steps
    assert bool(left) is (new not in ("", "faulty"))


def test_a_second_lun_for_one_slot_is_named_and_can_leave(monkeypatch: pytest.MonkeyPatch) -> None:
    md(monkeypatch, sdb2="in_sync", sdc2="in_sync", sdd2="spare")
    stuck = Assembly(replace(stack("md"), members=THREE, joining=THREE[1:]))
    with pytest.raises(FsError, match="cancel-change"):
        stuck.settle()
    assert stuck.withdrawable() == THREE[2:]


def test_activation_may_take_as_long_as_the_members_are_read(monkeypatch: pytest.MonkeyPatch) -> None:
    tools, given = Tools(monkeypatch), {}
    monkeypatch.setattr(_assemble, "io_done", len)

    def run(volume: str, *command: str, **options: object) -> str:
        given[command[1]] = options
        return tools.run(volume, *command)

    monkeypatch.setattr(_assemble, "run", run)
    Assembly(stack("lvm")).assemble()
    assert given["vgchange"]["progress"]() == len(PARTS)
    assert "hactl volume snapshot remove my-vol" in given["vgchange"]["next_action"]
