"""Rights of clients, as administrators write them and as labels have them."""

import pytest

from fs.rules.access import Access, as_chosen, chosen


@pytest.mark.parametrize(
    ("written", "label", "flags"),
    [
        ("10.0.0.0/8", "10.0.0.0/8,root_squash", 0x4),
        ("10.0.0.0/8,ro", "10.0.0.0/8,ro,root_squash", 0x5),
        ("10.0.0.9,no_root_squash", "10.0.0.9/32", 0),
        ("fd00::/8,no_root_squash,ro", "fd00::/8,ro", 0x1),
        ("10.0.0.0/8,sec=krb5p", "10.0.0.0/8,sec=krb5p,root_squash", 0x4),
        ("10.0.0.0/8,xprtsec=tls", "10.0.0.0/8,xprtsec=tls,root_squash", 0x4),
        ("10.0.0.0/8,manage_gids", "10.0.0.0/8,manage_gids,root_squash", 0x4),
        ("10.0.0.0/8,async_holes", "10.0.0.0/8,async_holes,root_squash", 0x4),
        ("10.0.0.0/8,rw,sync,root_squash,no_subtree_check,anonuid=65534", "10.0.0.0/8,root_squash", 0x4),
        ("10.0.0.0/255.0.0.0,insecure", "10.0.0.0/8,insecure,root_squash", 0x6),
        ("*.Example.com,all_squash,anonuid=7", "*.example.com,anonuid=7,all_squash,root_squash", 0xC),
        ("::/0,sec=sys:krb5,ro,xprtsec=mtls:tls", "::/0,ro,sec=krb5,sec=sys,xprtsec=tls,root_squash", 0x5),
    ],
)
def test_root_is_nobody_unless_somebody_chose_otherwise(written: str, label: str, flags: int) -> None:
    assert chosen(written) == label == chosen(as_chosen(label))
    assert Access.parse(label).flags == flags


@pytest.mark.parametrize(
    ("written", "flavors", "kerberos"),
    [
        ("10.0.0.0/8", (), False),
        ("10.0.0.0/8,sec=sys", (1,), False),
        ("10.0.0.0/8,sec=krb5i", (390004,), True),
        ("10.0.0.0/8,sec=sys,sec=krb5p", (390005, 1), True),
    ],
)
def test_the_best_of_several_kinds_of_security_is_offered_first(
    written: str, flavors: tuple[int, ...], kerberos: bool
) -> None:
    access = Access.parse(chosen(written))
    assert (access.flavors, access.kerberos) == (flavors, kerberos)


def test_a_label_from_before_there_were_options_keeps_its_meaning() -> None:
    assert Access.parse("10.0.0.0/8").flags == 0


@pytest.mark.parametrize(
    "text", ["10.0.0.0/8,ro,rw", "10.0.0.0/8,fsid=1", "10.0.0.1/8", "10.0.0.300", "", "ro", "10.0.0.0/8,sec=krb6"]
)
def test_what_is_wrong_is_refused(text: str) -> None:
    with pytest.raises(ValueError):
        chosen(text)


def test_clients_behind_nat_rule_out_dormancy() -> None:
    allowed = [Access.parse(chosen(f"10.0.0.0/8,{each}")).allows_dormancy for each in ("ro", "insecure", "no_dormancy")]
    assert allowed == [True, False, False]
