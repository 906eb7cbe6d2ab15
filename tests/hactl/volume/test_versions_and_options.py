"""NFS versions and mount options are checked before they reach a label."""

import pytest

from fencing.label import Label, decode, encode
from fs.model import DEFAULT_VERSIONS
from fs.mount.durability import mount_options
from fs.nfs._nfsd import versions_line
from fs.shared import _libc
from hactl.protocol.changes import ChangeSettings
from hactl.volume.settings import InvalidSetting, checked_settings, with_settings

LABEL = Label(
    cluster_name="c", volume="v1", fstype="ext4", lease_s=10, grace_s=10, cluster_uuid="c", volume_uuid="v", epoch=1,
    wwids=("naa.1",), seq=1, clients=("192.0.2.0/24",),
)  # fmt: skip


def changed(label=LABEL, **settings):
    return with_settings(label, checked_settings(ChangeSettings(volume="v1", **settings), (), lease_s=10, grace_s=10))


def test_the_label_keeps_the_settings_and_stores_their_defaults_as_nothing():
    label = changed(nfs_versions=("4.2", "3"), mount_options=("usrquota",))
    assert (label.nfs_versions, decode(encode(label))) == (("3", "4.2"), label)
    assert encode(changed(label, nfs_versions=("4.2", "4.1"), mount_options=())) == encode(LABEL)


@pytest.mark.parametrize(
    ("settings", "named"),
    [
        ({"nfs_versions": ("2",)}, "'2' is not an NFS version"),
        ({"nfs_versions": ()}, "is not an NFS version"),
        ({"nfs_versions": ("3",), "clients": ("192.0.2.0/24,sec=krb5p",)}, "Kerberos"),
        ({"mount_options": ("data=writeback",)}, "'data=writeback' is not supported"),
        ({"mount_options": ("pquota",)}, "not supported on ext4"),
        ({"mount_options": ("relatime", "noatime")}, "contradict"),
    ],
)
def test_a_wrong_setting_is_refused_by_name(settings, named):
    with pytest.raises(InvalidSetting, match=named):
        changed(**settings)


def test_kerberos_cannot_be_added_to_a_volume_with_nfsv3():
    with pytest.raises(InvalidSetting, match="Kerberos"):
        changed(changed(nfs_versions=("3",)), clients=("192.0.2.0/24,sec=krb5",))


def test_nfsd_is_told_about_every_version():
    assert versions_line(DEFAULT_VERSIONS) == "-2 -3 +4 -4.0 +4.1 +4.2"
    assert versions_line(("3", "4.0")) == "-2 +3 +4 +4.0 -4.1 -4.2"


def test_options_are_split_into_flags_file_system_options_and_features():
    assert mount_options.flags(()) == _libc.MS_NOATIME | _libc.MS_NOSUID | _libc.MS_NODEV
    assert not mount_options.flags(("relatime",)) & _libc.MS_NOATIME
    assert mount_options.of_file_system(("relatime", "prjquota")) == ("prjquota",)
    assert mount_options.features("ext4", ("prjquota", "discard")) == {"prjquota"}
    assert not mount_options.features("xfs", ("prjquota",))
