"""The rules for `.snapshots`, and the quota of an export."""

from dataclasses import replace

import pytest

from fs.nfs.exports import views
from fs.nfs.exports.channel import ServedExports, export_reply, no_facts
from fs.rules import syntax
from fs.rules.access import FLAGS

TABLE = syntax.table_of((), ["/a 10.0.0.0/24(rw,no_root_squash)", "/a/in 10.0.0.1(rw)", "/b 10.0.1.1(rw)"])
NAME = "20261226T070000Z"


def served(table, has_shelf=lambda export: True):
    return ServedExports(
        table=table, nodes={f"/t{node}".rstrip("/"): node for node in table.nodes}, has_shelf=has_shelf
    )


def options_at(path, client, exports):
    reply = export_reply(f"client@{client}", f"/t{path}", exports, no_facts)
    if not reply.content:
        return None
    return {name for name, bit in FLAGS.items() if reply.content[0] & bit} if reply.admitted else "refused"


@pytest.mark.parametrize(
    ("client", "node", "options"),
    [
        ("10.0.0.1", "/a", {"ro"}),
        ("10.0.0.1", "/a/in", {"ro", "root_squash"}),
        ("10.0.0.2", "/a", {"ro"}),
    ],
)
def test_a_snapshot_has_the_rules_of_its_export_and_is_read_only(client, node, options):
    for path in (f"{node}/.snapshots", f"{node}/.snapshots/{NAME}", f"{node[:2]}/.snapshots/{NAME}{node[2:]}"):
        assert options_at(path, client, served(TABLE)) == options


@pytest.mark.parametrize(("client", "node"), [("10.0.0.1", "/b"), ("10.0.1.1", "/a/in"), ("10.0.0.2", "/a/in")])
def test_a_client_that_cannot_enter_the_directory_around_a_shelf_does_not_see_it(client, node):
    assert options_at(f"{node}/.snapshots", client, served(TABLE)) is None
    assert options_at(f"{node}/.snapshots/{NAME}", client, served(TABLE)) == "refused"
    assert options_at(f"{node[:2]}/.snapshots/{NAME}{node[2:]}", client, served(TABLE)) == "refused"


@pytest.mark.parametrize(("place", "options"), [("inside", {"ro", "root_squash"}), ("none", "refused")])
def test_inherit_shows_snapshots_to_the_clients_of_an_enclosing_export_that_shows_its_own(place, options):
    table = syntax.table_of((), [f"/a -snapshots={place} 10.0.0.0/24(rw)", "/a/in -inherit 10.0.0.1(rw)"])
    assert options_at("/a/in/.snapshots", "10.0.0.2", served(table)) == options


def test_a_separate_path_inside_another_export_refuses_the_clients_of_that_one():
    table = syntax.table_of(("10.0.0.0/24",), ["/a -snapshots=/old/a 10.0.0.1(rw)"])
    assert options_at("/old/a", "10.0.0.2", served(table)) == "refused"


def test_the_file_handles_of_snapshots_are_those_of_release_0_4_0():
    nodes = views.nodes_on_shelves(TABLE)
    found = views.by_identity(nodes, "") | views.by_identity(nodes, NAME)
    assert found["c1d73da02b67d2328ca328d2d140ecc4"] == served(TABLE).view_at("/t/a/.snapshots") == ("/a", "", "/a")
    assert (
        found["a81cbfd6cb4aaf32a00b3d77c0bf54ce"]
        == served(TABLE).view_at(f"/t/a/.snapshots/{NAME}/in")
        == ("/a", NAME, "/a/in")
    )
    assert len(found) == 3 + 4


def test_a_separate_path_admits_the_clients_of_its_export_and_no_others():
    table = syntax.table_of((), ["/a -snapshots=/old/a 10.0.0.1(rw,no_root_squash)", "/b -snapshots=none 10.0.0.2(rw)"])
    assert options_at("/old/a", "10.0.0.1", served(table)) == options_at(f"/old/a/{NAME}", "10.0.0.1", served(table))
    assert options_at("/old/a", "10.0.0.1", served(table)) == {"ro"} and options_at("/old", "10.0.0.1", served(table))
    for path, client in ("/old", 2), ("/old/a", 2), ("/a/.snapshots", 1), ("/b/.snapshots", 2), ("/old/b", 1):
        assert options_at(path, f"10.0.0.{client}", served(table)) is None


def test_the_directory_below_a_shelf_that_is_not_mounted_is_not_exported():
    table = syntax.table_of(("10.0.1.0/24",), ["/a -snapshots=/old 10.0.0.1(rw)"])
    assert options_at("/old", "10.0.0.1", served(table, lambda export: export != "/a")) is None


def test_only_the_mount_points_that_no_export_needs_are_abandoned():
    earlier = syntax.table_of(("10.0.0.0/24",), ["/a -snapshots=/old/a *", "/b -snapshots=/old/b *"])
    lines = ["/a -snapshots=none *", "/b -snapshots=/old/b *", "/again -dir=/b,fsid=3 *"]
    assert views.abandoned_places(syntax.table_of(("10.0.0.0/24",), lines), [earlier]) == {"/a/.snapshots", "/old/a"}


@pytest.mark.parametrize(("path", "place"), [("/", "none"), ("/a", "none"), ("/a", "/o,l d(#)"), ("/a", "inside")])
def test_the_place_of_snapshots_survives_the_label_and_an_import_that_does_not_name_it(path, place):
    first = syntax.table_of((), [f"{path} -fsid=0 10.0.0.0/24(rw)"]).exports[0]
    table = syntax.with_exports(syntax.table_of((), ()), [replace(first, snapshots=syntax.checked_snapshots(place))])
    fields = syntax.fields_of(table)
    assert syntax.table_of(*fields).at(path).snapshots == place
    assert syntax.import_file(f"{path} *(ro)", present=table.exports).exports[0].snapshots == place
    assert syntax.import_file(f"{path} *(snapshots=inside)", present=table.exports).exports[0].snapshots == "inside"


@pytest.mark.parametrize(
    ("lines", "error"),
    [
        (["/a -snapshots=off *"], "no place for snapshots"),
        (["/a -snapshots= *"], "no place for snapshots"),
        (["/a -snapshots=/x/../y *"], "without '..'"),
        (["/ -snapshots=/old *"], "inside that export"),
        (["/a -snapshots=/a *"], "inside that export"),
        (["/a -snapshots=/ *"], "at or below"),
        (["/a -snapshots=/b *", "/b/c *"], "at or below"),
        (["/a -snapshots=/old *", "/b -snapshots=/old *"], "at or below"),
        (["/a -snapshots=/old *", "/b -snapshots=/old/b *"], "at or below"),
        (["/a -snapshots=/b/.snapshots/a *", "/b *"], "reserved"),
        (["/ -pseudo,fsid=0,snapshots=none *"], "has no directory"),
    ],
)
def test_a_wrong_place_for_snapshots_is_refused(lines, error):
    with pytest.raises(ValueError, match=error):
        syntax.table_of((), lines)


@pytest.mark.parametrize(("text", "mib"), [("500M", 500), ("1.5t", 3 << 19), (" 20 GiB", 20 << 10), ("none", 0)])
def test_a_quota_survives_the_label_and_an_import_that_does_not_name_it(text, mib):
    assert syntax.checked_quota(text) == mib << 20
    table = syntax.table_of((), [f"/ -fsid=0,quota={text.replace(' ', '')} 10.0.0.0/24(rw)"])
    fields = syntax.fields_of(table)
    assert syntax.table_of(*fields).at("/").quota == mib << 20
    assert syntax.import_file("/ *(ro)", present=table.exports).exports[0].quota == mib << 20


@pytest.mark.parametrize("text", ["", "500", "-1G", "0.1M", "1,5G", "999999999999T", "1e3G"])
def test_a_wrong_quota_is_refused(text):
    with pytest.raises(ValueError, match="is not a size"):
        syntax.checked_quota(text)


@pytest.mark.parametrize(("options", "warned"), [("quota=1G", 0), ("quota=1G,no_root_squash", 1)])
def test_a_quota_that_root_can_exceed_causes_a_warning(options, warned):
    assert sum("exceed the quota" in line for line in syntax.import_file(f"/a h(rw,{options})").warnings) == warned
