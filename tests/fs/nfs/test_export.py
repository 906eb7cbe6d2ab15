"""The kernel's export questions and our answers."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from fs.nfs import export
from fs.nfs.access import Access
from fs.nfs.export import Export
from fs.nfs.tracking.dormancy import address_of

EXPORT = Export(
    path="/srv/v1/export",
    access=(Access.parse("10.77.1.0/24"), Access.parse("fd00:1::/64")),
)


def test_client_of_an_allowed_network_gets_the_domain() -> None:
    answer = export.answer("auth.unix.ip", b"nfsd 10.77.1.21\n", EXPORT)
    assert answer == b"nfsd 10.77.1.21 2147483647 client@10.77.1.21\n"


def test_client_of_another_network_gets_a_negative_answer() -> None:
    assert export.answer("auth.unix.ip", b"nfsd 10.99.0.1\n", EXPORT) == b"nfsd 10.99.0.1 2147483647\n"


def test_mapped_ipv4_address_counts_as_ipv4() -> None:
    assert EXPORT.admits("::ffff:10.77.1.21")
    assert not EXPORT.admits("::ffff:10.99.0.1")


def test_ipv6_client_is_admitted_by_its_network() -> None:
    assert EXPORT.admits("fd00:1::21")
    assert not EXPORT.admits("fd00:2::21")


@pytest.mark.parametrize("text", ["", "nonsense", "10.77.1", "10.77.1.21/24"])
def test_what_is_no_address_is_not_admitted(text: str) -> None:
    assert not EXPORT.admits(text)


@pytest.mark.parametrize(
    ("asked", "shown"), [("fd00:0001:0000:0000:0000:0000:0000:0021", "fd00:1::21"), ("::ffff:10.77.1.21", "10.77.1.21")]
)
def test_the_domain_has_the_address_as_nfsd_lists_it(asked: str, shown: str) -> None:
    domain = export.answer("auth.unix.ip", f"nfsd {asked}\n".encode(), EXPORT).split()[-1]
    assert address_of(domain) == shown


def test_exported_path_gets_its_flags_and_fsid() -> None:
    answer = export.answer("nfsd.export", b"client@10.77.1.21 /srv/v1/export\n", EXPORT)
    assert answer == b"client@10.77.1.21 /srv/v1/export 2147483647 9216 65534 65534 0\n"


def test_directory_below_the_export_is_not_an_export_of_its_own() -> None:
    answer = export.answer("nfsd.export", b"client@10.77.1.21 /srv/v1/export/sub\n", EXPORT)
    assert answer == b"client@10.77.1.21 /srv/v1/export/sub 2147483647\n"


def test_unknown_cache_is_an_error_and_not_a_wrong_answer() -> None:
    with pytest.raises(ValueError, match="unknown request"):
        export.answer("auth.unix.gid", b"1000\n", EXPORT)


def test_domain_is_made_before_the_export_that_needs_it() -> None:
    caches = [cache for cache, _ in export.opening_lines(EXPORT, ["10.77.1.21", "10.77.1.22"])]
    assert caches == ["auth.unix.ip", "auth.unix.ip", "nfsd.export", "nfsd.export"]


def test_remembered_peer_that_may_not_mount_any_more_is_not_let_in() -> None:
    lines = export.opening_lines(EXPORT, ["10.99.0.1", "10.77.1.21"])
    assert [line.split()[1] for cache, line in lines if cache == "auth.unix.ip"] == [b"10.77.1.21"]


@settings(deadline=None)
@given(st.text(st.characters(codec="utf-8", exclude_characters="\0"), min_size=1).map(lambda word: "/" + word))
def test_quoted_path_is_read_back_as_it_was(path: str) -> None:
    quoted = export.quote(path)
    assert not set(quoted) & set(" \n\t")
    assert export.split(quoted.encode()) == [path]


MIXED = Export(
    path="/srv/v1/export",
    access=tuple(map(Access.parse, ("10.77.0.0/16,root_squash", "10.77.1.0/24,ro,root_squash", "10.77.1.9/32"))),
)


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
    known = export.answer("auth.unix.ip", f"nfsd {client}\n".encode(), MIXED)
    assert known == f"nfsd {client} 2147483647 {domain}\n".encode()
    exported = export.answer("nfsd.export", f"{domain} /srv/v1/export\n".encode(), MIXED)
    assert exported == f"{domain} /srv/v1/export 2147483647 {flags} 65534 65534 0\n".encode()


def test_a_domain_that_nobody_has_gets_a_negative_answer() -> None:
    answer = export.answer("nfsd.export", b"client@10.99.0.1 /srv/v1/export\n", MIXED)
    assert answer == b"client@10.99.0.1 /srv/v1/export 2147483647\n"


def test_clients_that_need_kerberos_are_refused_without() -> None:
    exported = Export(path="/srv/v1/export", access=(Access.parse("10.77.1.0/24,sec=krb5p,sec=sys,root_squash"),))
    [_, (_, line)] = export.opening_lines(exported, ["10.77.1.21"])
    assert line.endswith(b" 9220 65534 65534 0 secinfo 2 390005 9220 1 9220\n")


def test_clients_that_need_tls_are_refused_without() -> None:
    exported = Export(path="/srv/v1/export", access=(Access.parse("10.77.1.0/24,xprtsec=tls,root_squash"),))
    [_, (_, line)] = export.opening_lines(exported, ["10.77.1.21"])
    assert line.endswith(b" 9220 65534 65534 0 xprtsec 2 2 4\n")
