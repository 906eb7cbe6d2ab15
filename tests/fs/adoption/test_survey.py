"""What an adopted volume keeps of the old server, and which differences are named."""

import re
import subprocess
from dataclasses import replace

import pytest

from fs.adoption.difference import AccessChange
from fs.adoption.old_exports import OldExports
from fs.adoption.old_settings import Cutover, ServerSettings
from fs.adoption.survey import SCRIPT, ServerSurvey
from tests.fs.adoption.surveys import DATA, UUID, etab, mount, survey, tmpfs


def cutover(text, **chosen):
    found = ServerSurvey.parse(text)
    exports = OldExports(found, UUID)
    return Cutover(
        survey=found,
        exports=exports,
        new=replace(ServerSettings.like(found, exports, "ext4"), **chosen),
        addresses=["10.77.1.50"],
        lease_s=10,
        grace_s=10,
        groups_of=lambda users: {user: frozenset({1000: [1000, 2000]}.get(user, [])) for user in users},
    )


def exports(text):
    return {export.path: export for export in cutover(text).exports.imported.exports}


def directories(text):
    return {path: export.directory for path, export in exports(text).items()}


def changes(text, **chosen):
    return [difference.change for difference in cutover(text, **chosen).differences() if difference.change]


def named(text, **chosen):
    return "\n".join(difference.text for difference in cutover(text, **chosen).differences())


def test_the_script_is_valid_and_prints_every_section_that_is_read():
    subprocess.run(["sh", "-n"], input=SCRIPT, text=True, check=True)
    assert [name for name in re.findall(r"==> (\S+)", survey()) if f" {name}" not in SCRIPT] == []


def test_a_default_debian_server_is_carried_over_without_a_change_of_access():
    assert cutover(survey()).new == ServerSettings(
        scope="old", nfs_versions=("3", "4.0", "4.1", "4.2"), mount_options=("relatime",), threads=24, old_lease_s=45
    )
    assert cutover(survey()).exports.imported.entries == (
        "/srv/data/home -dir=/home 10.77.1.0/24(rw,root_squash,manage_gids,sec=sys)",
    )
    assert changes(survey()) == []
    assert "lease time changes from 45 s to 10 s" in named(survey())


@pytest.mark.parametrize(
    ("conf", "command", "managed"),
    [
        ("", "rpc.mountd", False),
        ("[mountd]\nmanage-gids = n", "rpc.mountd -d general", False),
        ("[mountd]\n# manage-gids = y", "rpc.mountd -dgeneral", False),
        ("[ MountD ]\nManage-Gids='Yes' # all groups", "rpc.mountd", True),
        ("[mountd]\nmanage-gids=1;", "", True),
        ("[environment]\nMG = on\n[mountd]\nmanage-gids = $MG", "rpc.mountd", True),
        ("[mountd]\nmanage-gids = n", "/usr/sbin/rpc.mountd --manage-gids", True),
        ("", "rpc.mountd -p 892 -Fg", True),
        ("[mountd]\nmanage-gids = y", "/usr/sbin/nfsv4.exportd", False),
        ("[exportd]\nmanage-gids = y", "/usr/sbin/nfsv4.exportd", True),
    ],
)
def test_manage_gids_follows_the_daemon_that_runs(conf, command, managed):
    [rule] = exports(survey(conf=conf, mountd=command))["/srv/data/home"].access
    assert ("manage_gids" in rule.options) is managed


@pytest.mark.parametrize(
    ("line", "versions"),
    [("-3 +4 -4.0 +4.1 +4.2", ("4.1", "4.2")), ("+3 -4 +4.1 +4.2", ("3",)), ("-3 +4 +4.0 +4.1 -4.2", ("4.0", "4.1"))],
)
def test_the_versions_are_those_of_the_kernel(line, versions):
    assert cutover(survey(versions=line)).new.nfs_versions == versions


def test_bind_mounts_below_a_root_export_their_own_directories():
    mounts = DATA, mount(31, "/export/users", "/home"), mount(32, "/export/my\\040pub", "/pub", options="ro,relatime")
    text = survey(etab("/export", more="crossmnt,fsid=0"), etab("/export/users"), mounts=mounts)
    assert directories(text) == {"/export": None, "/export/users": "/home", "/export/my pub": "/pub"}
    public = exports(text)["/export/my pub"]
    assert (public.fsid, public.access[0].spelled_out[0]) == ("", "ro")
    assert changes(text) == []


def test_the_rules_of_a_root_with_crossmnt_never_widen_those_of_an_export():
    lines = etab("/export", "10.77.1.9", more="crossmnt,fsid=0"), etab("/export/users", rights="ro")
    text = survey(*lines, mounts=[mount(31, "/export/users", "/home")])
    assert [rule.client for rule in exports(text)["/export/users"].access] == ["10.77.1.0/24"]
    assert changes(text) == [AccessChange.SUBMOUNTS]


def test_only_an_export_within_the_same_mount_inherits():
    lines = map(etab, ("/srv/data", "/srv/data/a", "/srv/data/b"))
    found = exports(survey(*lines, mounts=[DATA, mount(31, "/srv/data/b", "/c", parent=30)]))
    assert [(each.directory, each.inherit) for each in found.values()] == [("/", False), ("/a", True), ("/c", False)]


def test_a_mount_that_another_one_covers_does_not_count():
    text = survey(mounts=[tmpfs(29, "/srv/data/home"), tmpfs(28, "/srv/data"), mount(30, "/srv/data", parent=28)])
    assert (directories(text), changes(text)) == ({"/srv/data/home": "/home"}, [])


def test_paths_are_below_the_root_directory():
    assert directories(survey(etab("/data/home"), rootdir="/srv/")) == {"/data/home": "/home"}


def test_an_export_that_waits_for_its_mount_does_not_expose_the_directory_below():
    text = survey(etab("/srv/data", more="mountpoint"), etab("/srv/data/usb", "*", more="mountpoint"))
    assert directories(text) == {"/srv/data": "/"}


BELOW = DATA, tmpfs(40, "/srv/data/home/tmp", parent=30)


@pytest.mark.parametrize(
    ("text", "change", "words"),
    [
        (survey(etab("/srv/data"), etab("/home")), AccessChange.EXPORTS, "/home is left out"),
        (survey(etab("/srv/data"), etab("/srv/data/f"), paths="/srv/data/f ->"), AccessChange.EXPORTS, "not a dir"),
        (survey(etab("/srv/data/home", more="crossmnt"), mounts=BELOW), AccessChange.SUBMOUNTS, "lose the tmpfs"),
        (survey(mounts=BELOW), None, "nothing is mounted on /srv/data/home/tmp"),
        (survey(paths="/home/ -> /srv/data/home/"), AccessChange.LINKS, "no longer mount /home,"),
        (survey(paths="/srv/data/new -> /srv/data/new/"), None, "is not exported now"),
        (survey(portlist="tcp 2049\nudp 2049"), AccessChange.TRANSPORTS, "udp port 2049"),
        (survey(portlist="tcp 3049"), AccessChange.TRANSPORTS, "tcp port 3049"),
        (survey(portlist="rdma 20049", rdma="mlx5_0"), AccessChange.TRANSPORTS, "rdma port 20049"),
        (survey(portlist="rdma 20049"), None, "has no RDMA device"),
        (survey(versions="+2 +3 -4"), AccessChange.TRANSPORTS, "no NFSv2"),
        (survey(connections="[::ffff:10.77.1.50]:2049\n[fd00::5]:2049"), AccessChange.ADDRESSES, "to fd00::5,"),
        (survey(groups="1000 1000 2000\n1001 1001 2000"), AccessChange.GROUPS, "for UID 1001:"),
        (survey(groups="1001 1001 2000", conf="[lockd]\nport = 32803"), None, "port=32803 in the section [lockd]"),
        (survey(mountd="rpc.mountd -g --port 892"), None, "--port 892 of rpc.mountd"),
        (survey(mounts=[mount(30, "/srv/data", own="rw,noacl")]), AccessChange.MOUNT_OPTIONS, "with noacl"),
        (survey(mounts=[mount(30, "/srv/data", own="rw,stripe=4,nobarrier")]), None, "with nobarrier"),
    ],
    ids=lambda value: str(value)[:40].strip(),
)
def test_a_difference_is_named_and_needs_consent_if_it_changes_access(text, change, words):
    assert changes(text) == [change] * bool(change)
    assert words in named(text)


def test_settings_that_contradict_the_old_server_are_named():
    assert changes(survey(conf="[nfsd]\nscope = cluster"), scope="old") == [AccessChange.SCOPE]
    text = named(survey(), nfs_versions=("4.1", "4.2"), threads=8, old_lease_s=10, mount_options=())
    for words in ("NFSv3 is no longer", "NFSv4.0 is no longer", "8 threads instead of 24", "below 45", "with relatime"):
        assert words in text


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("", "not the complete output"),
        (survey()[:-20], "not the complete output"),
        (survey() * 2, "appears twice"),
        (survey(threads="many"), r"line \d+ does not fit the section 'threads'"),
        (survey(mounts=["30 - ext4"]), "does not fit the section 'mountinfo'"),
        (survey(conf="[mountd]\ninclude = /etc/more"), "contents of the old server's file /etc/more"),
        (survey(uuids="8:16"), "has not mounted the file system"),
        (survey(etab("/home")), "exports no directory"),
        (survey(etab("/home", more="refer=/a@b"), etab("/srv/data", more="subtree_check")), "^line 4: [^\n]*subtree"),
    ],
    ids=lambda value: value[:30].strip(),
)
def test_an_unusable_survey_is_refused_with_the_cause(text, error):
    with pytest.raises(ValueError, match=error):
        cutover(text)


@pytest.mark.parametrize(
    "saved",
    [
        lambda text: f"Welcome to old\n{text}Connection closed.\n",
        lambda text: "\ufeff" + text.lstrip().replace("\n", " \r\n"),
        lambda text: text.expandtabs().replace("exports <==\n", "exports <==\n# /home *(rw)\n"),
    ],
)
def test_a_terminal_or_an_editor_does_not_change_the_meaning(saved):
    text = survey(paths="/srv/data/home -> /srv/data/home/\n/gone -> ")
    assert (exports(saved(text)), named(saved(text))) == (exports(text), named(text))
