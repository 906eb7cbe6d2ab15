"""Files in the format of exports(5), their meaning, and the label's entries."""

import contextlib
import ipaddress

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from fs.rules import syntax
from fs.rules.syntax import fields_of, import_file, table_of
from fs.rules.table import ExportTable

FILE = r"""
# A comment \
/srv/data          10.0.0.0/255.255.255.0(rw,sync,no_subtree_check) backup.example(no_root_squash)  # another
/srv/data/home/    -rw,wdelay,hide @staff *.example(ro) \
                   fd00::/64(insecure)
"/srv/data/a b"    10.0.0.7(all_squash,anonuid=150,anongid=100,fsid=0x7,sec=krb5:sys,xprtsec=mtls)
/srv/data/a\040b   10.0.0.8(fsid=7,rw)
/var/other         *(async)
"""
ENTRIES = (
    "/srv/data -dir=/ 10.0.0.0/24(rw,root_squash) backup.example(ro,no_root_squash)",
    "/srv/data/home -dir=/home,inherit @staff(rw,root_squash) *.example(ro,root_squash) "
    "fd00::/64(rw,root_squash,insecure)",
    r"/srv/data/a\040b -dir=/a\040b,fsid=7,inherit "
    "10.0.0.7(ro,root_squash,xprtsec=mtls,anonuid=150,anongid=100,all_squash,sec=krb5:sys) 10.0.0.8(rw,root_squash)",
)


@pytest.mark.parametrize(
    "data",
    [FILE.encode(), FILE.replace("\n", "\r\n").encode("utf-8-sig"), FILE.encode("utf-16"), b"# \xe4\n" + FILE.encode()],
    ids=["unix", "windows", "utf-16", "latin-1"],
)
def test_the_file_of_a_plain_server_becomes_label_entries(data: bytes) -> None:
    found = import_file(syntax.decoded(data), "/srv/data/")
    assert (found.entries, found.skipped) == (ENTRIES, ("/var/other",))


def test_what_is_printed_has_the_same_meaning() -> None:
    exports = import_file(FILE, "/srv/data").exports
    assert table_of((), ENTRIES).exports == exports == import_file("\n".join(ENTRIES)).exports


def test_an_import_without_the_mount_point_keeps_the_directories_of_present_exports() -> None:
    present = table_of((), ENTRIES[1:]).exports
    found = import_file("/srv/data/home *\n/srv/data/home/a *\n/srv/data/new *\n/else *", present=present)
    assert [each.directory for each in found.exports] == ["/home", "/home/a", "/new", "/else"]


def test_an_nfsv4_root_above_the_mount_point_only_leads_to_the_exports() -> None:
    found = import_file("/export *(fsid=0)\n/export/data *(rw)", "/export/data")
    assert found.entries == ("/export -pseudo,fsid=0 *(ro,root_squash)", "/export/data -dir=/ *(rw,root_squash)")
    assert table_of((), found.entries).root == "/export"


@pytest.mark.parametrize(
    ("line", "named"),
    [
        *((f"/a *({option})", option) for option in ("subtree_check", "security_label", "wr")),
        *((f"/a *({option})", option) for option in ("sec=none", "xprtsec=ssl", "anonuid=x", "anongid=-1", "fsid=x")),
        ("/a *(refer=/b@c)", "refer"),
        ("/a *(sec=krb5,rw,sec=sys,ro)", "sec="),
        ("/a a(fsid=1) b", "have 'fsid=1' and none"),
        ("/a a(fsid=1) b(fsid=2)", "have 'fsid=1' and 'fsid=2'"),
        ("/a a (rw,fsid=2)", "a blank separates"),
        ("/a a(rw) a(ro)", "twice"),
        ("/a a(rw, sync)", "blanks"),
        ("/a 10.0.0.0/24,ro", "CLIENT"),
        ("/a 10.0.0.*", "wildcards"),
        ("/a 10.0.0.0/33", "10.0.0.0/33"),
        ("/a gss/krb5", "sec="),
        ("/a \x1b[2J", r"\x1b"),
        ('"/a *', "quotation"),
        ("a *", "absolute"),
        ("/a/../b *", "'..'"),
        ("/a *(dir=/../..)", "'..'"),
        (r"/a\012b *", "printable"),
        (f"/{'a' * 256} *", "too long"),
    ],
)
def test_what_is_wrong_or_cannot_be_honoured_is_refused_by_name(line: str, named: str) -> None:
    with pytest.raises(ValueError, match="line 2: ") as refusal:
        import_file(f"/fine *\n{line}")
    assert named in str(refusal.value)


@pytest.mark.parametrize("text", ["/a *(fsid=1)\n/b *(fsid=1)", "/a *\n/b *(dir=/a)"])
def test_two_exports_must_not_have_the_same_file_handles(text: str) -> None:
    with pytest.raises(ValueError, match="/a and /b both have"):
        import_file(text)


@pytest.mark.parametrize(
    ("text", "warning"),
    [
        ("/a host (rw)", "a blank separates a client from its options"),
        ("/a (rw)", "every host may use /a"),
        ("/my share 10.0.0.1(rw)", "'share' is read as a client of /my"),
        ("/a 10.0.0.10-20(rw)", "instead of a range"),
        ("/a 10.0.0.1 -rw", "'-rw' has no effect"),
        ("/a *(insecure)\n/b *(insecure)", "delay a failover"),
        ("/a", "every host may use /a"),
        ("/a 10.0.0.0/8 10.1.0.0/16(rw)", "10.1.0.0/16 never applies"),
        ("/a *(fsid=0)\n/b *", "cannot reach /b"),
        ("/a *(rw)\n/a/b *(ro)", "clients of /a keep its rules"),
    ],
)
def test_what_is_probably_a_mistake_gets_a_warning(text: str, warning: str) -> None:
    [found] = import_file(text, "/").warnings
    assert warning in found


@pytest.mark.parametrize("option", ["async", "crossmnt", "nohide", "no_acl", "pnfs"])
def test_a_harmless_option_gets_one_warning_and_changes_nothing(option):
    text = "/a -{0} a.example(rw) b.example\n/b *(rw,{0})"
    found = import_file(text.format(option))
    [warning] = found.warnings
    assert f"{option!r} is ignored" in warning and found.exports == import_file(text.format("sync")).exports


def test_all_errors_are_reported_at_once():
    with pytest.raises(ValueError, match="line 1: ") as refusal:
        import_file('/a *(wr,subtree_check) 10.0.0.*\n"/b *\n/fine *\n/long\n\t\t*(rw)\nc *')
    named = ["1: unknown option 'wr'", "1: the option 'subtree_check'", "1: '10.0.0.*'", "2: a quotation", "5: clients"]
    lines = str(refusal.value).splitlines()
    assert [line[5 : 5 + len(start)] for line, start in zip(lines, [*named, "6: 'c'"], strict=True)][:5] == named


def test_the_work_grows_with_the_number_of_exports_and_not_with_its_square(monkeypatch):
    calls = []
    monkeypatch.setattr(syntax, "within", lambda path, top, within=syntax.within: calls.append(1) or within(path, top))
    import_file("".join(f"/data/u{number} *\n" for number in range(200)), "/data")
    assert len(calls) < 200 * 10


FACTS = {"one.example": ["10.1.0.1"], "* 10.9.0.1": ["a.b.example"], "@group 10.9.0.1": ["a"], "@group 10.9.0.2": ["b"]}


@pytest.mark.parametrize(
    ("address", "client"),
    [
        ("10.1.0.1", "one.example"),
        ("10.1.0.2", "10.1.0.2"),
        ("10.1.0.3", "10.1.0.0/16"),
        ("10.9.0.1", "*.example"),
        ("10.9.0.2", "@group"),
        ("10.9.0.3", "*"),
    ],
)
def test_rules_have_the_precedence_of_exportfs(address: str, client: str) -> None:
    [export] = import_file("/a * @group *.example 10.1.0.0/16 10.1.0.0/24 one.example 10.1.0.2").exports
    rule = export.rule_for(ipaddress.ip_address(address), lambda subject: FACTS.get(subject, ()))
    assert rule is not None and rule.client == client


def test_the_clients_of_a_volume_are_printed_in_the_order_that_keeps_their_meaning() -> None:
    clients = ("10.0.0.0/8,ro,root_squash", "10.1.0.0/16")
    line = syntax.line_of(table_of(clients, ()).exports[0])
    assert line == "/ -dir=/,fsid=0 10.1.0.0/16(rw,no_root_squash) 10.0.0.0/8(ro,root_squash)"
    again = ExportTable(import_file(line).exports)
    assert fields_of(again, clients) == (clients, ())
    assert fields_of(again) == (clients[::-1], ())


@pytest.mark.parametrize("rules", ["10.0.0.0/8 10.1.0.0/16(rw)", "host", "10.0.0.0/8(sec=sys:krb5)"])
def test_a_root_that_would_mean_something_else_among_the_clients_stays_an_entry(rules: str) -> None:
    found = import_file(f"/ -fsid=0 {rules}")
    assert fields_of(ExportTable(found.exports)) == ((), found.entries)


PIECES = ["/a", "/", "ä", " ", "\n", "\\", "\\040", "\\054", "\\", '"', "#", "(", ")", ",", "-", "*", "@g", "10.0.0.1"]
PIECES += ["/8", "::", "rw", "dir=", "fsid=", "0", "inherit", "pseudo", "sec=sys", "[", "\n/b "]


@settings(deadline=None, max_examples=400)
@given(st.lists(st.sampled_from(PIECES), max_size=12))
def test_any_text_is_refused_or_can_be_stored_and_read_back(pieces: list[str]) -> None:
    found = None
    with contextlib.suppress(ValueError):
        found = import_file("/" + "".join(pieces))
    assert found is None or table_of((), found.entries).exports == found.exports


@pytest.mark.parametrize(
    ("spelling", "plain"),
    [
        ("a(sec=unix:krb5)", "a(sec=sys:krb5)"),
        ("a(anonuid=+7,anongid=007)", "a(anonuid=7,anongid=7)"),
        ("a(reexport=none,replicas=/x@b+c,rw)", "a(rw)"),
        ("a(squash_uids=0-15,20,25-50,rw,squash_gids=5)", "a(rw)"),
        ("-subtree_check a(no_subtree_check)", "a"),
        ('"a(rw, no_root_squash)"', "a(rw,no_root_squash)"),
    ],
)
def test_a_harmless_spelling_that_exportfs_accepts_is_accepted(spelling, plain):
    assert import_file(f"/x {spelling}").entries == import_file(f"/x {plain}").entries


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_concatenated_files_mean_the_same_as_one(encoding):
    parts = ["# first\r\n/x a(rw)\r\n", "# second\n/x a(rw) b\n", "/y c\r\n\x1a"]
    joined = syntax.decoded(b"".join(part.encode(encoding) for part in parts))
    assert import_file(joined).entries == import_file("/x a(rw) b\n/y c").entries


def test_a_directory_that_looks_like_an_ignored_option_keeps_its_name():
    assert table_of((), ["/x -dir=/replicas=3 a"]).at("/x").directory == "/replicas=3"
