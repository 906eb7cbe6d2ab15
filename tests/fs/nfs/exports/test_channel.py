"""The kernel's export questions and our answers."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from fs.kernel.words import quote, split
from fs.nfs.exports import channel
from fs.nfs.exports.channel import ServedExports
from fs.nfs.tracking.dormancy import address_of
from fs.rules.syntax import table_of


def plain(*clients: str) -> ServedExports:
    return ServedExports(table=table_of(clients, ()), nodes={"/srv/v1/export": "/"})


def reply(cache: str, question: bytes, served: ServedExports) -> bytes:
    return channel.answer(cache, question, served).line()


def admits(address: str) -> bool:
    return channel.host_reply(address, EXPORT.table, channel.no_facts).admitted


EXPORT = plain("10.77.1.0/24", "fd00:1::/64")


def test_client_of_an_allowed_network_gets_the_domain() -> None:
    answer = reply("auth.unix.ip", b"nfsd 10.77.1.21\n", EXPORT)
    assert answer == b"nfsd 10.77.1.21 2147483647 client@10.77.1.21\n"


def test_client_of_another_network_gets_a_negative_answer() -> None:
    assert reply("auth.unix.ip", b"nfsd 10.99.0.1\n", EXPORT) == b"nfsd 10.99.0.1 2147483647\n"


def test_mapped_ipv4_address_counts_as_ipv4() -> None:
    assert admits("::ffff:10.77.1.21")
    assert not admits("::ffff:10.99.0.1")


def test_ipv6_client_is_admitted_by_its_network() -> None:
    assert admits("fd00:1::21")
    assert not admits("fd00:2::21")


@pytest.mark.parametrize("text", ["", "nonsense", "10.77.1", "10.77.1.21/24"])
def test_what_is_no_address_is_not_admitted(text: str) -> None:
    assert not admits(text)


@pytest.mark.parametrize(
    ("asked", "shown"), [("fd00:0001:0000:0000:0000:0000:0000:0021", "fd00:1::21"), ("::ffff:10.77.1.21", "10.77.1.21")]
)
def test_the_domain_has_the_address_as_nfsd_lists_it(asked: str, shown: str) -> None:
    domain = reply("auth.unix.ip", f"nfsd {asked}\n".encode(), EXPORT).split()[-1]
    assert address_of(domain) == shown


def test_exported_path_gets_its_flags_and_fsid() -> None:
    answer = reply("nfsd.export", b"client@10.77.1.21 /srv/v1/export\n", EXPORT)
    assert answer == b"client@10.77.1.21 /srv/v1/export 2147483647 9216 65534 65534 0\n"


def test_directory_below_the_export_is_not_an_export_of_its_own() -> None:
    answer = reply("nfsd.export", b"client@10.77.1.21 /srv/v1/export/sub\n", EXPORT)
    assert answer == b"client@10.77.1.21 /srv/v1/export/sub 2147483647\n"


def test_unknown_cache_is_an_error_and_not_a_wrong_answer() -> None:
    with pytest.raises(ValueError, match="unknown request"):
        reply("auth.unix.gid", b"1000\n", EXPORT)


def test_domain_is_made_before_the_export_that_needs_it() -> None:
    caches = [cache for cache, _ in channel.opening_lines(EXPORT, ["10.77.1.21", "10.77.1.22"])]
    assert caches == ["auth.unix.ip", "auth.unix.ip", "nfsd.export", "nfsd.export"]


def test_remembered_peer_that_may_not_mount_any_more_is_not_let_in() -> None:
    lines = channel.opening_lines(EXPORT, ["10.99.0.1", "10.77.1.21"])
    assert [line.split()[1] for cache, line in lines if cache == "auth.unix.ip"] == [b"10.77.1.21"]


@settings(deadline=None)
@given(st.text(st.characters(exclude_categories=["Cs"], exclude_characters="\0"), min_size=1).map("/".__add__))
def test_quoted_path_is_read_back_as_it_was(path: str) -> None:
    quoted = quote(path)
    assert not set(quoted) & set(" \n\t")
    assert split(quoted.encode()) == [path]


MIXED = plain("10.77.0.0/16,root_squash", "10.77.1.0/24,ro,root_squash", "10.77.1.9/32")


@pytest.mark.parametrize(
    ("client", "flags"),
    [
        ("10.77.5.1", 0x2404),
        ("10.77.1.21", 0x2405),
        ("10.77.1.9", 0x2400),
    ],
)
def test_a_client_has_the_rights_of_the_smallest_network_that_it_is_in(client: str, flags: int) -> None:
    domain = f"client@{client}"
    known = reply("auth.unix.ip", f"nfsd {client}\n".encode(), MIXED)
    assert known == f"nfsd {client} 2147483647 {domain}\n".encode()
    exported = reply("nfsd.export", f"{domain} /srv/v1/export\n".encode(), MIXED)
    assert exported == f"{domain} /srv/v1/export 2147483647 {flags} 65534 65534 0\n".encode()


def test_a_domain_that_nobody_has_gets_a_negative_answer() -> None:
    answer = reply("nfsd.export", b"client@10.99.0.1 /srv/v1/export\n", MIXED)
    assert answer == b"client@10.99.0.1 /srv/v1/export 2147483647\n"


def test_clients_that_need_kerberos_are_refused_without() -> None:
    exported = plain("10.77.1.0/24,sec=krb5p,sec=sys,root_squash")
    [_, (_, line)] = channel.opening_lines(exported, ["10.77.1.21"])
    assert line.endswith(b" 9220 65534 65534 0 secinfo 2 390005 9220 1 9220\n")


def test_clients_that_need_tls_are_refused_without() -> None:
    exported = plain("10.77.1.0/24,xprtsec=tls,root_squash")
    [_, (_, line)] = channel.opening_lines(exported, ["10.77.1.21"])
    assert line.endswith(b" 9220 65534 65534 0 xprtsec 2 2 4\n")


UUID = bytes(range(16))


def tree(*entries: str) -> ServedExports:
    table = table_of((), entries)
    return ServedExports(table=table, nodes={f"/t{node}": node for node in table.nodes}, uuid=UUID)


def words(served: ServedExports, client: str, node: str) -> list[str]:
    """What follows the expiry time."""
    return split(reply("nfsd.export", f"client@{client} /t{node}\n".encode(), served))[3:]


SITE = tree(
    "/srv/home 10.0.0.1(rw,all_squash,insecure,anonuid=7,anongid=-2)",
    "/srv/projects 10.0.0.2(rw,no_root_squash,fsid=7)",
    "/srv/projects/a/b 10.0.0.3(fsid=00112233-4455-6677-8899-aabbccddeeff,sec=krb5)",
)
V4ROOT = 0x10000


def test_an_export_is_named_by_its_fsid_or_else_by_the_uuid_of_the_file_system() -> None:
    assert words(SITE, "10.0.0.1", "/srv/home") == [str(0x40E), "7", "-2", "0", "uuid", f"\\x{UUID.hex()}"]
    assert words(SITE, "10.0.0.2", "/srv/projects") == [str(0x2400), "65534", "65534", "7"]
    assert words(SITE, "10.0.0.3", "/srv/projects/a/b")[4:6] == ["uuid", "\\x00112233445566778899aabbccddeeff"]


def test_a_client_only_passes_the_directories_that_lead_to_its_exports() -> None:
    passed = {node for node in SITE.table.nodes if (found := words(SITE, "10.0.0.3", node)) and int(found[0]) & V4ROOT}
    assert passed == {"/", "/srv", "/srv/projects", "/srv/projects/a"}
    assert words(SITE, "10.0.0.3", "/srv/home") == words(SITE, "10.0.0.1", "/srv/projects") == []
    assert words(SITE, "10.0.0.3", "/srv/projects")[3] == "7"
    assert "390003" in words(SITE, "10.0.0.3", "/")


def test_the_file_handles_of_directories_that_lead_to_exports_never_change() -> None:
    assert SITE.identity("/") == 0
    assert channel.handle_key(SITE.identity("/srv")) == "6 \\xf8a70a3f1c457ff3f02cb50ead3dd26e"


def test_another_export_can_be_the_root_of_nfsv4() -> None:
    served = tree("/export *(fsid=root)", "/export/home *(rw)")
    assert (served.table.root, served.identity("/export")) == ("/export", 0)
    assert served.identity("/") != 0


NOHIDE, READ_ONLY = 0x200, 0x1


def flags(served, client, node):
    return int(found[0]) & (NOHIDE | READ_ONLY | V4ROOT) if (found := words(served, client, node)) else None


def test_an_nfs3_client_enters_a_nested_export_that_has_a_rule_for_it():
    served = tree("/a 10.0.0.0/24(rw)", "/a/b 10.0.0.1(ro)", "/a/c 10.0.0.1(ro,inherit)", "/d 10.0.0.1(ro)")
    assert [flags(served, "10.0.0.1", node) for node in ("/a", "/a/b", "/d")] == [0, NOHIDE | READ_ONLY, READ_ONLY]
    assert flags(served, "10.0.0.1", "/a/c") == READ_ONLY


def is_refusal(found):
    return found[-4:-1] == ["secinfo", "1", "7"]


def test_a_client_of_the_enclosing_export_gets_an_entry_that_it_cannot_use_and_others_get_none():
    served = tree("/a 10.0.0.0/24(rw)", "/a/b 10.0.0.1(rw)", "/a/c 10.0.1.1(rw)", "/a/d 10.0.0.1(rw,dir=/other)")
    assert all(is_refusal(words(served, "10.0.0.2", node)) for node in ("/a/b", "/a/c", "/a/d"))
    assert flags(served, "10.0.0.2", "/a/b") == NOHIDE | READ_ONLY | V4ROOT
    assert words(served, "10.0.1.1", "/a/b") == []


def test_a_client_only_passes_a_nested_export_on_its_way_to_a_deeper_one():
    entries = "/a 10.0.0.1(rw)", "/a/b/c 10.0.0.1(ro) 10.0.0.3(ro)"
    for served in tree(*entries, "/a/b b.example(ro)"), tree(*entries, "/a/b 10.0.0.2(rw,dir=/secret)"):
        for client in ("10.0.0.1", "10.0.0.3"):
            assert flags(served, client, "/a/b") == NOHIDE | READ_ONLY | V4ROOT
            assert not is_refusal(words(served, client, "/a/b"))
