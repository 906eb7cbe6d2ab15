"""MOUNT looks a path up with the caller's squashed identity. tests/lab/test_nfs3.py adds nfsd and real clients."""

import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from fs.nfs.v3._lookup import walk
from fs.nfs.v3.wire.rpc import XdrReader, numbers, opaque, text
from fs.rules.access import Access, Credential
from fs.shared import _libc

ROOT, ANNA, NOBODY = Credential(0, 0, (0, 4)), Credential(1000, 1000, (50,)), Credential(65534, 65534)
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can take another identity")


@pytest.fixture
def find(tmp_path):
    tmp_path.chmod(0o755)
    for name, mode, group in (("secret", 0o700, 0), ("team", 0o750, 50)):
        (tmp_path / name / "sub").mkdir(parents=True)
        (tmp_path / name).chmod(mode)
        os.chown(tmp_path / name, 0, group)
    (tmp_path / "team/link").symlink_to("../secret")
    (tmp_path / "absolute").symlink_to("/etc")
    (tmp_path / "team/file").touch()
    os.mkfifo(tmp_path / "fifo")
    top = os.open(tmp_path, os.O_PATH)

    def find(path, user):
        with ThreadPoolExecutor(1) as thread:
            found = thread.submit(walk, top, tuple(path.split("/")), user).result()
        if isinstance(found, str):
            return found
        same = os.path.samestat(os.stat(found.name, dir_fd=found.directory), (tmp_path / path).stat())
        os.close(found.directory)
        return same

    yield find
    os.close(top)


@needs_root
def test_a_directory_is_found_only_by_a_user_who_may_search_the_way_to_it(find):
    groups = os.getgroups()
    for path, user in (("secret/sub", ANNA), ("secret/sub", NOBODY), ("team/sub", NOBODY), ("secret/none", NOBODY)):
        with pytest.raises(PermissionError):
            find(path, user)
    assert find("secret/sub", ROOT) is find("team/sub", ANNA) is find("secret", NOBODY) is True
    assert os.getgroups() == groups


@needs_root
def test_a_symbolic_link_is_replaced_and_not_followed(find):
    assert (find("team/link/sub", ANNA), find("absolute/ssl", ROOT)) == ("team/../secret/sub", "/etc/ssl")


@needs_root
def test_a_single_file_is_found_like_a_directory(find):
    assert find("team/file", ANNA) is True
    with pytest.raises(PermissionError):
        find("team/file", NOBODY)


@needs_root
def test_an_unknown_architecture_costs_only_the_supplementary_groups(find, monkeypatch):
    monkeypatch.setattr(_libc, "_SETGROUPS", {})
    monkeypatch.setattr(os, "getgroups", list)
    assert find("team/sub", Credential(1000, 50)) is True
    with pytest.raises(PermissionError):
        find("team/sub", ANNA)
    monkeypatch.setattr(os, "getgroups", lambda: [50])
    with pytest.raises(PermissionError, match="groups of hactld"):
        find("team/sub", NOBODY)


@needs_root
@pytest.mark.parametrize(
    ("path", "error"), [("none", FileNotFoundError), ("fifo", NotADirectoryError), ("team/file/x", PermissionError)]
)
def test_the_cause_of_a_failure_is_reported(find, path, error):
    with pytest.raises(error):
        find(path, ANNA)


@needs_root
def test_an_identity_that_the_kernel_ignores_does_not_leave_the_thread_root(find):
    with pytest.raises(PermissionError, match="identity"):
        find("secret/sub", Credential(2**32 - 1, 1000))


@pytest.mark.parametrize(
    ("rule", "claimed", "served"),
    [
        ("*", ROOT, ROOT),
        ("*", None, NOBODY),
        ("*", Credential(2**32 - 1, 2**32 - 1), NOBODY),
        ("*,root_squash", ROOT, Credential(65534, 65534, (65534, 4))),
        ("*,root_squash", ANNA, ANNA),
        ("*,all_squash,anonuid=7,anongid=8", ANNA, Credential(7, 8)),
    ],
)
def test_a_caller_is_squashed_as_by_nfsd(rule, claimed, served):
    assert Access.parse(rule).squashed(claimed) == served


def test_only_auth_sys_names_a_user():
    body = opaque(numbers(7) + text("c1") + numbers(1000, 1000, 1, 50))
    assert [XdrReader(numbers(flavor) + body).credential() for flavor in (1, 0, 6)] == [ANNA, None, None]
    assert XdrReader(numbers(1) + opaque(numbers(7))).credential() is None
