"""Chooses the settings with which a volume behaves like the old server, and names what still differs (pure)."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass

from fs.adoption.difference import AccessChange, Difference
from fs.adoption.old_exports import OldExports
from fs.adoption.survey import ServerSurvey
from fs.model import NFS_VERSIONS
from fs.mount.durability import mount_options
from fs.nfs.grace import TIME_S_MAX, TIME_S_MIN

_NFS_PORT, _THREADS_MAX, _USERS_SHOWN = 2049, 1024, 5
_SERVER_SECTIONS = ("nfsd", "mountd", "exportd", "exports", "lockd", "statd", "sm-notify", "nfsdcld", "svcgssd")
_JUDGED_ELSEWHERE = {
    "nfsd": ("threads", "port", "grace-time", "lease-time", "udp", "tcp", "rdma", "rdma-port", "scope", "vers"),
    "mountd": ("manage-gids",),
    "exportd": ("manage-gids",),
    "exports": ("rootdir",),
}
"""The beginnings of names in nfs.conf."""
_UNREMARKABLE = ("rw", "ro", "noquota", "quota", "attr2", "seclabel", "data=ordered", "errors=remount-ro")
_OF_GEOMETRY = ("stripe", "sunit", "swidth", "logbufs", "logbsize")
"""The kernel shows these mount options even if they were not set."""
_OF_ACCESS = ("noacl", "idmapped", "usrjquota", "grpjquota")


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerSettings:
    scope: str
    nfs_versions: tuple[str, ...]
    mount_options: tuple[str, ...]
    threads: int
    old_lease_s: int

    @classmethod
    def like(cls, survey: ServerSurvey, exports: OldExports, fstype: str) -> ServerSettings:
        """An option that only some bind mounts have is not carried over."""
        shared = frozenset.intersection(*(mount.options for mount in exports.mounts))
        return cls(
            scope=survey.scope,
            nfs_versions=tuple(each for each in survey.versions if each in NFS_VERSIONS),
            mount_options=tuple(sorted(option for option in shared if mount_options.has_effect(fstype, option))),
            threads=min(max(survey.threads, 1), _THREADS_MAX),
            old_lease_s=min(max(survey.lease_s, TIME_S_MIN), TIME_S_MAX),
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Cutover:
    """The old server, and the volume that replaces it. `groups_of` asks this node's name service."""

    survey: ServerSurvey
    exports: OldExports
    new: ServerSettings
    addresses: Collection[str]
    lease_s: int
    grace_s: int
    groups_of: Callable[[Collection[int]], Mapping[int, frozenset[int]]]

    def differences(self) -> list[Difference]:
        parts = self._network(), self._versions(), self._state(), self._groups(), self._mount_options(), self._conf()
        return [*self.exports.differences, *(each for part in parts for each in part)]

    def _network(self) -> Iterator[Difference]:
        survey = self.survey
        for address in sorted(survey.used_addresses - set(self.addresses)):
            what = f"clients are connected to {address}, which the volume does not take over"
            yield Difference(f"{what}: remount those that use this file system", AccessChange.ADDRESSES)
        for transport, port in sorted(survey.listeners - {("tcp", _NFS_PORT)}):
            what = f"NFS is no longer served on {transport} port {port}"
            if transport == "rdma" and not survey.has_rdma_device:
                yield Difference(f"{what}; no client uses it, because {survey.name} has no RDMA device")
            else:
                yield Difference(f"{what}: remount its clients with proto=tcp,port=2049", AccessChange.TRANSPORTS)

    def _versions(self) -> Iterator[Difference]:
        old, new = self.survey.versions, self.new.nfs_versions
        for version in sorted(set(old) ^ set(new)):
            if version not in NFS_VERSIONS:
                yield Difference(f"hactl has no NFSv{version}: remount its clients", AccessChange.TRANSPORTS)
            else:
                yield Difference(f"NFSv{version} is {'now' if version in new else 'no longer'} served")
        if "3" in new and "3" in old:
            yield Difference(
                "MOUNT, NSM and NLM get fixed ports, which firewalls must pass; see docs/manual/nfs-versions.md"
            )

    def _state(self) -> Iterator[Difference]:
        survey, new = self.survey, self.new
        if new.scope != survey.scope:
            what = f"the server scope changes from {survey.scope} to {new.scope}, so NFSv4 clients lose their locks"
            yield Difference(f"{what}: omit --scope", AccessChange.SCOPE)
        if new.old_lease_s < survey.lease_s:
            yield Difference(f"idle clients may lose locks, because --old-lease-s is below {survey.lease_s}")
        if self.lease_s != survey.lease_s:
            what = f"the NFS lease time changes from {survey.lease_s} s to {self.lease_s} s (--lease-s)"
            yield Difference(f"{what}; a client that is cut off for longer can lose its locks")
        if self.grace_s != survey.grace_s:
            yield Difference(f"the grace time changes from {survey.grace_s} s to {self.grace_s} s (--grace-s)")
        if new.threads != survey.threads:
            yield Difference(f"nfsd starts with {new.threads} threads instead of {survey.threads}")

    def _groups(self) -> Iterator[Difference]:
        kerberos = any(rule.kerberos for export in self.exports.imported.exports for rule in export.access)
        if not (self.survey.manages_gids or kerberos):
            return
        found = self.groups_of(self.survey.groups)
        if users := [str(user) for user, old in self.survey.groups.items() if found[user] != old]:
            shown = ", ".join(users[:_USERS_SHOWN]) + ", ..." * (len(users) > _USERS_SHOWN)
            what = f"the server looks up the groups of users, and this node finds other ones for UID {shown}"
            yield Difference(f"{what}: give all nodes the users and groups of {self.survey.name}", AccessChange.GROUPS)

    def _mount_options(self) -> Iterator[Difference]:
        kept = {*self.new.mount_options, *mount_options.DEFAULTS, *_UNREMARKABLE}
        if "relatime" in kept:
            kept.remove("noatime")
        for option in sorted({option for mount in self.exports.mounts for option in mount.options} - kept):
            what, name = f"the file system is no longer mounted with {option}", option.partition("=")[0]
            if name in _OF_ACCESS:
                yield Difference(f"{what}: check what depends on it", AccessChange.MOUNT_OPTIONS)
            elif name not in _OF_GEOMETRY:
                yield Difference(what)

    def _conf(self) -> Iterator[Difference]:
        for (section, name), value in self.survey.conf.items():
            if section in _SERVER_SECTIONS and not name.startswith(("debug", *_JUDGED_ELSEWHERE.get(section, ()))):
                yield Difference(f"{name}={value} in the section [{section}] of nfs.conf has no effect on the volume")
        for program, *options in self.survey.mountd:
            if others := [word for word in options if word not in ("-g", "--manage-gids", "-F", "--foreground")]:
                yield Difference(f"the options {' '.join(others)} of {program} have no effect on the volume")
