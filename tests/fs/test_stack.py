import pytest

from fs.stack import Stack, assembles_by_itself, copied, group_members, lvm_version, needs_absent, rejoinable

UUID = "12345678-9abc-4000-8000-0123456789ab"
PARTS = ("/dev/sdb2", "/dev/sdc2")


def stack(kind: str, parts: tuple[str, ...] = PARTS) -> Stack:
    return Stack.of(kind, "my-vol", UUID, parts)


def test_one_lun_needs_nothing() -> None:
    alone = stack("", PARTS[:1])
    assert alone.device == "/dev/sdb2"
    assert alone.create() == alone.assemble() == alone.grow() == alone.disassemble() == ()


@pytest.mark.parametrize(
    ("kind", "parts"), [("", PARTS), ("md", PARTS[:1]), ("lvm-stripe", PARTS[:1]), ("raid7", PARTS)]
)
def test_what_cannot_be_joined_so_is_refused(kind: str, parts: tuple[str, ...]) -> None:
    with pytest.raises(ValueError, match="my-vol"):
        stack(kind, parts)


@pytest.mark.parametrize("kind", ["lvm", "lvm-stripe"])
def test_lvm_is_told_its_members_and_owner_by_every_command(kind: str) -> None:
    made = stack(kind)
    growing = [*made.grow(), made.list_volumes(), made.extend(50), made.keep_free(20, before=10)]
    copying = [made.make_snapshot("s", 9), made.remove_snapshots(["s"]), made.remove_unfinished("s")]
    commands = [*made.create(), *made.assemble(), *growing, *copying]
    for command in commands:
        assert command[command.index("--devices") + 1] == "/dev/sdb2,/dev/sdc2"
        assert f'local/system_id="hactl-{UUID}"' in command[command.index("--config") + 1]
    made = next(command for command in commands if "vgcreate" in command)
    assert made[made.index("--systemid") + 1] == f"hactl-{UUID}"
    assert made[made.index("--setautoactivation") + 1] == "n"
    assert ("--stripes" in commands[2]) == (kind == "lvm-stripe")


def test_names_have_no_dash_that_device_mapper_would_double() -> None:
    assert stack("lvm").device == "/dev/mapper/hactl_my_vol_12345678-data"
    assert stack("md").device == "/dev/md/hactl_my_vol_12345678"


def test_taking_apart_names_no_member() -> None:
    for kind in ("lvm", "md"):
        assert not set(PARTS) & {word for command in stack(kind).disassemble(["data"]) for word in command}


def test_the_volume_goes_before_its_snapshots_and_what_they_are_on_goes_last() -> None:
    """Written to without them, it would make them wrong."""
    prefix = f"{stack('lvm').name}-"
    mapped = [f"{prefix}{each}" for each in ("2-cow", "data-real", "1", "data", "1-cow", "2")]
    [command] = stack("lvm").disassemble(mapped)
    names = [name.removeprefix(prefix) for name in command if name in mapped]
    assert names == ["data", "1", "2", "1-cow", "2-cow", "data-real"]


def test_a_mirror_is_never_forced_to_start_with_fewer_members() -> None:
    (command,) = stack("md").assemble()
    assert command[-2:] == PARTS and not {"--run", "--force", "--scan"} & set(command)
    assert f"{UUID.replace('-', '')[:8]}:9abc4000:80000123:456789ab" in command


@pytest.mark.parametrize(
    ("conf", "itself"),
    [
        ("", True),
        ("AUTO -all\n", False),
        ("# AUTO -all\n", True),
        ("auto   -ALL # ours\nAUTO +all", False),
        ("AUTO +1.x -all", True),
        ("AUTO +all\nAUTO -all", True),
        ("MAILADDR root\nARRAY <ignore> UUID=1\nAUTO -all", False),
    ],
)
def test_whether_udev_would_assemble_an_array(conf: str, itself: bool) -> None:
    assert assembles_by_itself(conf) is itself


def test_what_lvm_and_device_mapper_say_of_a_copy() -> None:
    assert group_members("  /dev/sdb2 96468992\n  /dev/sdc2 0\n\n") == {"/dev/sdb2": 96468992, "/dev/sdc2": 0}
    assert copied("0 196608 mirror 2 7:3 7:2 46/48 1 AA 1 core") == (46, 48)


def test_the_version_of_lvm_is_read_from_its_own_words() -> None:
    assert lvm_version("  LVM version:     2.03.16(2) (2022-05-18)\n  Library version: 1.02.185") == (2, 3, 16)
    assert lvm_version("garbage") == ()


DETAIL = """\
MD_LEVEL=raid1
MD_DEVICES=2
MD_DEVICE_dev_sdb2_ROLE=0
MD_DEVICE_dev_sdb2_DEV=/dev/sdb2
"""


def test_a_member_that_a_mirror_runs_without_is_found() -> None:
    assert rejoinable(DETAIL, PARTS) == ("/dev/sdc2",)
    both = DETAIL + "MD_DEVICE_dev_sdc2_ROLE=1\nMD_DEVICE_dev_sdc2_DEV=/dev/sdc2\n"
    assert rejoinable(both, PARTS) == ()
    spare = DETAIL + "MD_DEVICE_dev_sdc2_ROLE=spare\nMD_DEVICE_dev_sdc2_DEV=/dev/sdc2\n"
    assert rejoinable(spare, PARTS) == ("/dev/sdc2",)


@pytest.mark.parametrize(
    ("segments", "metadata", "needed"),
    [
        ("  data pvmove0(0)\n  [pvmove0] /dev/sdb2(0),[unknown](0)\n", "extents_moved = 0", False),
        ("  data pvmove0(0)\n  [pvmove0] /dev/sdb2(0),[unknown](0)\n", "extents_moved = 12", True),
        ("  data pvmove0(0)\n  [pvmove0] [unknown](0),/dev/sdb2(0)\n", "extents_moved = 0", True),
        ("  data /dev/sdb2(0)\n  data [unknown](0)\n", "", True),
    ],
)
def test_an_absent_lun_is_needed_unless_it_is_only_the_target_of_a_copy(
    segments: str, metadata: str, needed: bool
) -> None:
    assert needs_absent(segments, metadata) is needed
