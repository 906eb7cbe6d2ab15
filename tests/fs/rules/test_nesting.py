"""A nested export is a mount, and so another file system to clients, only if it changes somebody's rights."""

import ipaddress

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from fs.nfs.exports.channel import ServedExports
from fs.rules.syntax import table_of

NET = "10.0.0.0/24"


@pytest.mark.parametrize(
    ("outer", "inner", "mount"),
    [
        (f"{NET}(rw)", f"{NET}(rw)", False),
        (f"{NET}(rw)", f"-fsid=7 {NET}(rw,sec=sys,no_dormancy) @staff(rw)", False),
        (f"{NET}(rw)", "10.0.0.0/25(rw) 10.0.0.128/25(rw)", False),
        (f"{NET}(rw)", "10.0.0.0/25(rw) 10.0.0.0/26(rw) 10.0.0.128/26(rw)", True),
        (f"{NET}(rw)", "10.0.0.1(rw)", True),
        (f"{NET}(rw) admin(rw)", f"{NET}(rw)", True),
        (f"{NET}(rw)", "10.0.0.1(rw,inherit)", False),
        (f"{NET}(rw) admin(rw,no_root_squash) *", f"* admin(rw,no_root_squash) {NET}(rw)", False),
        (f"{NET}(rw) 10.0.1.0/24(ro)", "10.0.0.1(rw) 10.0.2.0/24(rw,insecure) fd00::/8", True),
        (f"{NET}(rw)", f"{NET}(ro)", True),
        (f"{NET}(rw)", f"{NET}(rw,anonuid=7)", True),
        (f"{NET}(rw)", f"{NET}(rw,sec=krb5)", True),
        (f"{NET}(rw)", f"{NET}(rw,xprtsec=tls)", True),
        (f"{NET}(rw)", f"{NET}(rw) backup(ro)", True),
        (f"{NET}(rw) admin(rw,no_root_squash)", f"{NET}(rw)", True),
        ("@a(rw) @b(ro)", "@b(ro) @a(rw)", True),
        (f"{NET}(rw)", f"-dir=/other {NET}(rw)", True),
    ],
)
def test_only_fewer_clients_other_rights_or_another_directory_need_a_mount(outer, inner, mount):
    assert table_of((), [f"/a {outer}", f"/a/b {inner}"]).is_mount("/a/b") == mount


def test_the_innermost_enclosing_rule_counts():
    table = table_of([f"{NET},ro,root_squash"], [f"/a {NET}(rw)", "/a/b 10.0.0.0/16(rw)", "/a/c *(rw)", f"/d {NET}"])
    assert [node for node in table.nodes if table.is_mount(node)] == ["/", "/a"]
    assert table_of((), [f"/ {NET}(ro)", f"/a {NET}(rw,inherit)", f"/a/b {NET}(rw)"]).is_mount("/a/b")


def test_the_file_handles_of_an_export_do_not_depend_on_whether_it_is_a_mount():
    tables = [table_of([NET], [f"/a {NET}({rights})"]) for rights in ("rw,no_root_squash", "ro")]
    assert [table.is_mount("/a") for table in tables] == [False, True]
    assert {ServedExports(table=table, nodes={}, uuid=b"u" * 16).identity("/a") for table in tables} == {b"u" * 16}


ADDRESSES = [ipaddress.ip_address(f"10.0.{network}.{host}") for network in (0, 1) for host in (1, 2)]
FACTS = {"one": ["10.0.0.1"], "@staff 10.0.0.2": ["two"], "@staff 10.0.1.1": ["three"]}
CLIENTS = st.sampled_from([NET, "10.0.1.0/24", "10.0.0.0/16", "10.0.0.1", "10.0.0.1/32", "one", "@staff", "*"])
RULES = st.dictionaries(CLIENTS, st.sampled_from(["ro", "rw"]), min_size=1, max_size=3)


@settings(deadline=None, max_examples=500)
@given(RULES, RULES, RULES)
def test_a_client_that_walks_down_always_has_the_rights_of_its_innermost_rule(top, middle, bottom):
    rules = {"/a": top, "/a/b": middle, "/a/b/c": bottom}
    table = table_of((), [" ".join([path, *map("{0[0]}({0[1]})".format, rules[path].items())]) for path in rules])
    for address in ADDRESSES:
        held = None
        for export in table.exports:
            rule = export.rule_for(address, lambda subject: FACTS.get(subject, ()))
            held = rule if held is None or table.is_mount(export.path) else held
            assert (held and held.rights) == (rule and rule.rights)


def test_the_directories_that_lead_to_a_nested_mount_are_pinned():
    table = table_of(
        (), [f"/top -dir=/d {NET}", "/top/a/b/c -dir=/d/a/b/c one", f"/top/e/f -dir=/d/e/f {NET}", "/x/y *"]
    )
    assert table.pinned == ["/d/a", "/d/a/b"]
