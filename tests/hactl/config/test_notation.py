"""Disks, durations, sizes and files as people write them."""

import time
from pathlib import Path

import pytest

from hactl.config.notation import as_wwid, duration_s, matching_wwids, size_bytes
from hactl.config.settings import read_cluster
from hactl.errors import ConfigFileError
from nodewatch.config.cluster import ConfigError
from nodewatch.config.options import parse_window
from nodewatch.config.parser import parse_config
from tests.hactl.cli.examples import run
from tests.hactl.config.examples import TEXT

INPUTS = Path(__file__).with_name("inputs")
HEX = "60014055fa1c0de0f01a2b3c4d5e6f70"
UUID = "uuid.5fa1c0de-0000-4000-8000-000000000001"
SEEN = [f"naa.{HEX}", "naa.60014055fa1c0de0f01a2b3c4d5e6f71", "eui.0025385b71b07e2f", UUID, "t10.ATA disk"]
FORMS = ("naa.{}", "3{}", "0x{}", "wwn-0x{}", "scsi-3{}", "dm-uuid-mpath-3{}", "{}", "{} ", "/dev/disk/by-id/wwn-0x{}")


@pytest.mark.parametrize("text", [*(form.format(HEX) for form in FORMS), bytes.fromhex(HEX).hex(":")])
def test_every_spelling_of_a_wwid_names_the_same_disk(text):
    for spelled in (text, text.upper()):
        assert as_wwid(spelled) == SEEN[0] and matching_wwids(spelled, SEEN) == SEEN[:1]


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("nvme-eui.0025385b71b07e2f", [SEEN[2]]),
        ("20025385B71B07E2F", [SEEN[2]]),
        (f"nvme-{UUID}", [UUID]),
        ("t10.ATA disk", [SEEN[4]]),
        (HEX[8:].upper(), SEEN[:1]),
        (HEX[-8:], []),
        (HEX[:-2], []),
        ("sdb", []),
    ],
)
def test_other_identifiers_match_only_their_own_disk(text, found):
    assert matching_wwids(text, SEEN) == found


def test_durations_and_sizes_have_their_usual_forms():
    assert [duration_s(text) for text in ("90s", "1h30m", "1.5H", "2 min", "500ms")] == [90, 5400, 5400, 120, 0.5]
    assert [size_bytes(text) for text in ("64MiB", "64M", "2GB", "200 MB/s")] == [64 << 20, 64 << 20, 2e9, 2e8]


@pytest.mark.parametrize("text", ["", "s", "5 apples", "²s", "1h30", "-5s", "9" * 400 + "s"])
def test_anything_else_is_no_duration(text):
    with pytest.raises(ValueError, match="is not a duration"):
        duration_s(text)


def test_a_window_may_have_ranges_and_any_case():
    assert parse_window("fri-MON, wed 3:00-4:30").days == {4, 5, 6, 0, 2}


@pytest.mark.parametrize(
    ("name", "code", "cause"),
    [
        ("bom", 5, "cluster key"),
        ("utf16", 5, "cluster key"),
        ("name-is-address", 5, "cluster key"),
        ("latin1", 2, "is not valid UTF-8; save the file as UTF-8"),
        ("nested", 2, "nested more than 32 deep"),
        ("quoted-number", 2, "without quotes"),
        ("witness-multipath-form", 5, f"use naa.{HEX}"),
        ("zone-typo", 5, "'Europe/Berln' is not known"),
    ],
)
def test_a_file_loads_or_gets_its_cause(name, code, cause, tmp_path):
    """A file that loads lacks only its key."""
    data = (INPUTS / f"{name}.toml").read_bytes()
    for encoding in ("utf-8", "utf-16-le"):
        data = data.replace("/etc/hactl".encode(encoding), "/nonexistent".encode(encoding))
    (tmp_path / "hactl.toml").write_bytes(data)
    result = run("config", "check", str(tmp_path / "hactl.toml"))
    assert (result.exit_code, cause in result.output) == (code, True), result.output
    assert code != 2 or f"{tmp_path}/hactl.toml: {'' if name == 'nested' else 'line '}" in result.output


def test_windows_line_ends_mean_the_same(tmp_path):
    (tmp_path / "c").write_bytes(TEXT.replace("\n", "\r\n").encode("utf-8-sig"))
    assert read_cluster(tmp_path / "c") == parse_config(TEXT)


@pytest.mark.parametrize("text", ["a." * 400_000 + "a=1", "a=" + "{a=" * 300_000, "a=" + "9" * 5000], ids=len)
def test_an_extreme_file_is_refused_without_a_traceback(text, tmp_path):
    (tmp_path / "c").write_text(text)
    began = time.process_time()
    with pytest.raises(ConfigFileError):
        read_cluster(tmp_path / "c")
    assert time.process_time() - began < 20, "tomllib alone needs minutes for the dotted key"


def test_an_endless_file_is_not_read_to_its_end():
    with pytest.raises(ConfigFileError, match="larger than 1 MiB"):
        read_cluster(Path("/dev/zero"))


def test_a_host_finds_its_node_in_another_case_or_without_the_domain():
    cluster = parse_config(TEXT.replace('this = "n1"\n', "").replace('"n2"', '"n2.example.org"'))
    assert (cluster.me("N1").name, cluster.me("n2").name) == ("n1", "n2.example.org")
    with pytest.raises(ConfigError):
        cluster.me("n2.example.com")
