"""Lookups with the real C library, on a host of the test's own (`isolated_host.py`)."""

import ctypes
import json
import subprocess
import sys
from pathlib import Path

import pytest

from fs.names.subjects import LookupResult

UNSHARE = ["unshare", "--map-root-user", "--net", "--mount", "--uts"]
NAME, NAMES, MEMBER = "c1.test", "* 192.0.2.21", "@staff 192.0.2.21"
HOSTS = {"c1.test": "192.0.2.21", "21.2.0.192.in-addr.arpa": "c1.test", "six.test": "2001:db8::6"}
ANNA = "anna:*:2001:2001::/:/bin/sh"
USERS = {"2001.uid.ns.test": ANNA, "anna.passwd.ns.test": ANNA}
FILES = {
    "hosts": "192.0.2.30 local.test\n",
    "netgroup": "staff (c1,,)\n",
    "passwd": "bert:x:2002:2002::/:/bin/sh\n",
    "group": "authors:x:3000:anna,bert\n",
    "hesiod.conf": "lhs=.ns\nrhs=.test\n",
}


def sources(hosts="files dns", users="files"):
    return {"nsswitch.conf": f"hosts: {hosts} # nis\npasswd: {users}\ngroup: {users}\nnetgroup: files\n"}


def require(library):
    try:
        ctypes.CDLL(library)
    except OSError:
        pytest.skip(f"{library} is not installed")


@pytest.fixture
def look_up():
    if subprocess.run([*UNSHARE, "ip", "link"], capture_output=True, check=False).returncode:
        pytest.skip("this user cannot create namespaces")
    command = [*UNSHARE, sys.executable, "-m", "tests.fs.names.isolated_host"]
    top = Path(__file__).parents[3]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=top) as host:

        def ask(*subjects, files=None, **state):
            print(json.dumps({"subjects": subjects, "files": files or {}, "state": state}), file=host.stdin, flush=True)
            return [LookupResult(tuple(fact), failure) for fact, failure in json.loads(host.stdout.readline()).values()]

        ask(files=FILES | sources(), records=HOSTS | USERS)
        yield ask


def answers(*facts):
    return [LookupResult(tuple(fact.split())) for fact in facts]


@pytest.mark.parametrize("order", ["dns files", "files dns", "absent [NOTFOUND=return] dns [UNAVAIL=continue] files"])
def test_an_outage_of_dns_differs_from_a_deleted_name(look_up, order):
    subjects = NAME, NAMES, MEMBER, "six.test"
    assert look_up(*subjects, files=sources(order)) == answers("192.0.2.21", "c1.test", "c1", "2001:db8::6")
    assert look_up(*subjects, records={}) == answers("", "", "", "")
    for outage in ("servfail", "refusing", "silent", "closed"):
        asked = subjects[:2] if outage == "silent" else subjects
        results = look_up(*asked, server=outage, records=HOSTS)
        assert all(result.failure for result in results), (outage, results)


@pytest.mark.parametrize(("order", "trusted"), [("dns files", False), ("files dns", True)])
def test_the_hosts_file_stands_in_for_dns(look_up, order, trusted):
    [result] = look_up("local.test", files=sources(order), server="closed")
    assert (result.fact, not result.failure) == (("192.0.2.30",), trusted)


def test_a_name_counts_only_if_it_leads_back_to_the_address(look_up):
    assert look_up(NAMES, MEMBER, records=HOSTS | {"c1.test": "192.0.2.22"}) == answers("", "")


def test_an_emptied_netgroup_is_an_answer_and_a_missing_one_is_not(look_up):
    emptied, missing = look_up(MEMBER, "@other 192.0.2.21", files={"netgroup": "staff (c2,,)\n"})
    assert emptied == LookupResult() and missing.failure


@pytest.mark.parametrize("order", ["hesiod files", "files hesiod"])
def test_an_outage_of_the_user_database_differs_from_a_deleted_user(look_up, order):
    require("libnss_hesiod.so.2")
    subjects = "groups 2001", "groups 2002", "groups 4000000001"
    assert look_up(*subjects, files=sources(users=order)) == answers("2001 3000", "2002 3000", "")
    assert all(result.failure for result in look_up(*subjects, server="closed"))


def test_names_are_mapped_in_the_configured_domain(look_up):
    require("libnfsidmap.so.1")
    files = {"idmapd.conf": "[General]\nDomain = lab\n"}
    known = look_up("uid bert@lab", "gid authors@LAB", "user 2002", "group 3000", files=files, server="closed")
    assert known == answers("2002", "3000", "bert@lab", "authors@lab")
    assert look_up("uid bert@other", "uid bert", "uid eve@lab", "gid eve@lab", "user 7") == answers(*[""] * 5)


def test_a_default_domain_that_was_chosen_during_an_outage_is_not_kept(look_up):
    require("libnfsidmap.so.1")
    records = {"n1.test": "192.0.2.1"}
    files = {"idmapd.conf": "[General]\n", "resolv.conf": "nameserver 127.0.0.1\nsearch test\n"}
    for _ in range(2):
        [result] = look_up("user 2002", files=files, server="servfail", records=records)
        assert result.fact == ("bert@localdomain",) and "sets no Domain" in result.failure
    assert look_up("user 2002", "uid bert@test", server="up") == answers("bert@test", "2002")
