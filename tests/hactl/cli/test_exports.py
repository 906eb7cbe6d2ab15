"""`hactl export` against a label that follows its requests."""

from __future__ import annotations

import json
from dataclasses import asdict, replace
from typing import Any

import pytest

from fencing.label import Label, encode
from fs.rules import effects, syntax
from hactl.backup.restore.problems import RESTORE_UNFINISHED
from hactl.cli.volume import exports
from hactl.protocol.changes import ChangeSettings
from hactl.volume.settings import with_settings
from tests.hactl.cli.examples import STATE, run

CLIENTS = ("10.0.0.0/8,ro,root_squash", "10.1.0.0/16")


class Primary:
    def __init__(self, daemon: dict[str, Any]) -> None:
        self.daemon = daemon
        self.meanwhile: tuple[str, ...] = ()
        """Exports that another command stores just before the next request arrives."""
        names = {"cluster_name": "c", "cluster_uuid": "c", "volume": "v1", "volume_uuid": "v", "wwids": ("w",)}
        self.show(Label(**names, fstype="ext4", lease_s=10, grace_s=10, epoch=1, seq=1, clients=CLIENTS))

    def show(self, label: Label) -> None:
        self.label = label
        volume = {**STATE["volumes"][0], "clients": list(label.clients), "exports": list(label.exports)}
        nodes = STATE["nodes"]
        self.daemon["status"] = {"ok": True, "result": {**STATE, "nodes": nodes, "volumes": [volume]}}

    def set_volume(self, server: str, change: ChangeSettings) -> None:
        self.show(replace(self.label, exports=self.label.exports + self.meanwhile))
        self.meanwhile = ()
        self.show(with_settings(self.label, change))


@pytest.fixture
def primary(daemon: dict[str, Any], monkeypatch: pytest.MonkeyPatch) -> Primary:
    made = Primary(daemon)
    monkeypatch.setattr(exports, "set_volume", made.set_volume)
    return made


def export(*words: str) -> str:
    result = run("export", *words)
    assert result.exit_code == 0, result.output
    return result.output


def test_each_spelling_of_a_client_keeps_its_own_default(primary: Primary) -> None:
    export("add", "v1", "/a/", "10.0.0.1", "--clients", "10.0.0.2", "--dir", "b", "--fsid", "7")
    assert primary.label.exports == ("/a -dir=/b,fsid=7 10.0.0.1(ro,root_squash) 10.0.0.2/32(rw,root_squash)",)
    assert primary.label.clients == CLIENTS
    export("set", "v1", "/a", "host(rw)", "*")
    export("remove", "v1", "/a", "*")
    assert primary.label.exports == ("/a -dir=/b,fsid=7 host(rw,root_squash)",)
    export("remove", "v1", "/a")
    assert primary.label.exports == ()


def test_what_is_listed_and_shown_can_be_given_back(primary: Primary, tmp_path) -> None:
    export("add", "v1", "/a b", "@staff(rw,no_root_squash,anonuid=7)", "--dir", "/c,d")
    before = primary.label
    (tmp_path / "file").write_text(export("list", "v1"))
    export("remove", "v1", "/a b")
    export("import", "v1", str(tmp_path / "file"), "--replace")
    assert primary.label == before
    shown = next(line for line in run("volume", "show", "v1").output.splitlines() if line.startswith("clients"))
    export("set", "v1", "/", *(f"--clients={each}" for each in shown.split(maxsplit=1)[1].split("; ")))
    assert primary.label == before
    [_, row] = json.loads(export("list", "--json"))
    assert (row["path"], row["directory"], row["clients"][0]["client"]) == ("/a b", "/c,d", "@staff")


def test_an_import_removes_a_quota_only_on_request(primary: Primary, tmp_path) -> None:
    lines = ("/a -dir=/a,quota=1G *(ro,root_squash)", "/b -dir=/b,quota=2G *(ro,root_squash)")
    primary.show(replace(primary.label, exports=lines, mount_options=("prjquota",)))
    (tmp_path / "file").write_text("/a *")
    export("import", "v1", str(tmp_path / "file"))
    assert primary.label.exports == lines
    export("import", "v1", str(tmp_path / "file"), "--replace-quotas")
    assert primary.label.exports == ("/a -dir=/a *(ro,root_squash)", lines[1])


def test_no_export_lets_clients_into_a_half_restored_volume(primary: Primary) -> None:
    problem = RESTORE_UNFINISHED("it is closed", "repeat it", volume="v1")
    primary.daemon["status"]["result"]["problem_details"] = [asdict(problem)]
    refused = run("export", "add", "v1", "/a", "*")
    assert (refused.exit_code, primary.label.exports) == (1, ()) and "unfinished; repeat it" in refused.output


def test_of_two_commands_at_the_same_time_neither_is_lost(primary: Primary) -> None:
    primary.meanwhile = ("/other -dir=/other *(ro,root_squash)",)
    export("add", "v1", "/a", "*")
    assert [entry.split()[0] for entry in primary.label.exports] == ["/other", "/a"]


def test_a_full_label_is_refused_while_a_failover_still_fits(primary: Primary) -> None:
    for number in range(100):
        result = run("export", "add", "v1", f"/{number}", *(f"host{each}.example" for each in range(25)))
        if result.exit_code:
            break
    assert result.exit_code == 1 and "is full" in result.output and len(primary.label.exports) == number > 10
    assert encode(replace(primary.label, owner="n" * 255, epoch=2**31, seq=2**63))


@pytest.mark.parametrize(
    ("words", "code", "named"),
    [
        ("add v1 /a *(subtree_check)", 2, "subtree_check"),
        ("add v1 /a *(async) --plan", 0, "'async' is ignored"),
        ("add v1 /a *(wr) host(ro,x)", 2, "'x'"),
        ("add v1 /a", 2, "at least one client"),
        ("add v1 /a host (rw)", 2, "every host"),
        ("add v1 /a * --dir ../a", 2, "'..'"),
        ("add v1 /a * --fsid root", 2, "fsid=0"),
        ("add v1 /.snapshots *", 2, "reserved"),
        ("add v1 /a/.snapshots/b * --dir b", 2, "reserved"),
        ("add v1 /a * --dir .snapshots", 2, "reserved"),
        ("set v1 / --dir /.snapshots/x", 2, "reserved"),
        ("add v1 /a *(anonuid=-7)", 2, "from 0 to"),
        ("add v1 /a --clients 10.0.0.1,anongid=-2147483648", 2, "from 0 to"),
        ("add v1 / *", 1, "already exported"),
        ("add v9 /a *", 2, "v9"),
        ("set v1 /a *", 1, "not exported"),
        ("set v1 /", 2, "no change"),
        ("remove v1 / 10.9.0.0/16", 0, "no client"),
        ("import v1 /dev/null --replace", 2, "no export"),
        ("import v1 /no/such/file", 2, "cannot read"),
        ("add v1 /a * --plan", 0, "add /a"),
    ],
)
def test_a_refusal_or_a_plan_changes_nothing(primary: Primary, words: str, code: int, named: str) -> None:
    before, result = primary.label, run("export", *words.split())
    assert (result.exit_code, primary.label) == (code, before) and named in result.output


def test_clients_must_mount_again_when_a_nested_export_stops_sharing_the_enclosing_one(primary: Primary) -> None:
    same = "10.1.0.0/16(rw,no_root_squash)", "10.0.0.0/8(ro)"
    assert "warning" not in export("add", "v1", "/a", *same)
    assert "again" not in export("set", "v1", "/a", *same, "fd00::/8(ro)")
    assert "clients must mount /a again" in export("set", "v1", "/a", "10.1.2.0/24(ro)")
    assert "again" not in export("set", "v1", "/a", "10.1.2.0/24(rw)")


def test_a_change_says_who_loses_access_and_who_gains_it(primary: Primary) -> None:
    export("set", "v1", "/", "10.1.0.0/16(rw)")
    said = export("add", "v1", "/db", "10.1.0.9(rw)", "10.2.0.9(rw)")
    assert "lose access to /db: 10.1.0.0/16 (except 10.1.0.9)\n" in said and "clients must mount /db again" in said
    assert "lose access to /db: 10.2.0.9\n" in export("remove", "v1", "/db", "10.2.0.9")
    assert "lose access to /: 10.1.0.0/16\n" in export("remove", "v1", "/", "--plan")
    before, refused = primary.label, run("export", "remove", "v1", "/db", "10.1.0.9")
    assert (refused.exit_code, primary.label) == (1, before) and "would be open to 10.1.0.0/16" in refused.output
    said = export("remove", "v1", "/db")
    assert "gain access to /db" in said and "lose" not in said


def test_an_export_whose_files_are_open_at_another_path_is_named_until_that_is_closed(primary: Primary) -> None:
    assert "at /data/db" in export("add", "v1", "/db", "10.1.0.9(rw)", "--dir", "/data/db")
    export("add", "v1", "/data/db", "10.1.0.9(rw)", "--fsid", "7")
    assert not [*effects.other_ways(syntax.table_of(primary.label.clients, primary.label.exports))]


def test_unsquashed_root_beside_other_exports_causes_a_warning(primary: Primary) -> None:
    assert "volume of its own" not in export("set", "v1", "/", "10.1.0.0/16(rw)")
    for rule in "10.1.0.9(rw,no_root_squash)", "10.1.0.9(rw,all_squash,anonuid=0)":
        assert "volume of its own" in export("add", "v1", "/images", rule, "--plan")


def test_a_label_that_exports_a_reserved_name_can_still_be_changed(primary: Primary, tmp_path) -> None:
    primary.show(replace(primary.label, exports=("/.snapshots -dir=/.snapshots *(ro,root_squash)",)))
    export("add", "v1", "/a", "*")
    export("remove", "v1", "/.snapshots")
    (tmp_path / "file").write_text("/.snapshots *")
    assert "reserved" in run("export", "import", "v1", str(tmp_path / "file")).output


def test_the_place_of_snapshots_stays_until_it_is_changed(primary: Primary) -> None:
    assert "has no snapshots to show" in export("add", "v1", "/a", "*", "--snapshots", "/old/")
    export("set", "v1", "/a", "host")
    assert [row["snapshots"] for row in json.loads(export("list", "--json"))] == ["inside", "/old"]
    assert run("export", "set", "v1", "/a", "--snapshots", "off").exit_code == 2
    export("set", "v1", "/a", "--snapshots", "inside")
    assert [row["snapshots"] for row in json.loads(export("list", "--json"))] == ["inside", "inside"]
