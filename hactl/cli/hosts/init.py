"""`hactl init`: the configuration and the key of a new cluster. `hactl corosync-conf`: those of corosync."""

from __future__ import annotations

import json
import os
import re
import secrets
import shlex
import uuid
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

import click

from hactl.cli.changes import changing, unchanged
from hactl.cli.client import Exit, fail
from hactl.cli.hosts import over_ssh
from hactl.cli.hosts.units import ensure_units
from hactl.cli.options import config_option, milliseconds, warn
from hactl.config.files import node_table, write_file
from hactl.config.installation import WheelInstallation
from hactl.config.review import mistakes
from hactl.config.settings import Paths, read_cluster, read_text
from hactl.config.timing_profiles import PROFILES, timing_section
from hactl.errors import HaError
from hactl.volume.offline.disks import wwid_or_name
from nodewatch.config import keyring
from nodewatch.config.cluster import BUILTIN, COROSYNC, ENGINES, IPVLAN, LINK_KINDS, VOTERS, ConfigError, NodeConfig
from nodewatch.config.keyring import KEY_BYTES
from nodewatch.config.parser import parse_config
from nodewatch.engines import corosync

EVEN = (
    "Warning: {} nodes have no majority when half of them fail, and then stop serving. Add a quorum witness "
    "(--witness) or a node that only votes: docs/manual/two-nodes.md"
)
ADD_VOLUME = "check the hosts with `hactl doctor`, then create a volume with `hactl volume add`."
INVITE = "`hactl invite`, once for each additional node."
_token = milliseconds(corosync.TOKEN_MIN_MS, 60_000)
_directory = partial(
    click.option, "--dir", "directory", type=click.Path(path_type=Path), show_default=True, help="Output directory."
)


@click.command()
@click.argument("cluster", metavar="NAME")
@click.argument("hosts", nargs=-1)
@click.option("--ssh", is_flag=True, help="Set up HOSTS over ssh as root and start the cluster.")
@click.option(
    "--package", type=click.Path(exists=True, dir_okay=False, path_type=Path), help="Install this .deb first."
)
@click.option("--node", "nodes", multiple=True, metavar="NAME=NUMBER,ADDRESS[,ADDRESS...]", help="A node; repeatable.")
@click.option("--witness", "witness", multiple=True, metavar="WWID", help="Quorum witness LUN; give 1, 3 or 5.")
@click.option("--metrics-port", type=click.IntRange(1, 65535), help="Serve /metrics on this port of each node.")
@click.option("--engine", type=click.Choice(ENGINES), default=BUILTIN, show_default=True, help="Heartbeat engine.")
@click.option(
    "--token", type=_token, default=corosync.TOKEN_MS, show_default=True, help="Corosync token timeout in ms."
)
@click.option(
    "--floating-ip-link",
    type=click.Choice(LINK_KINDS),
    default=IPVLAN,
    show_default=True,
    help="ipvlan uses the host's MAC address; macvlan adds one.",
)
@click.option(
    "--timing",
    type=click.Choice(list(PROFILES)),
    help="physical fails over soonest, virtual tolerates pauses of 2 s, and slow suits emulated CPUs. Default: virtual "
    "if a host is a virtual machine, otherwise physical.",
)
@_directory(default=Path("/etc/hactl"))
@changing
def init(
    cluster: str,
    hosts: tuple[str, ...],
    ssh: bool,
    package: Path | None,
    nodes: tuple[str, ...],
    witness: tuple[str, ...],
    metrics_port: int | None,
    engine: str,
    token: int,
    floating_ip_link: str,
    timing: str | None,
    directory: Path,
) -> None:
    """Create a cluster.

    With --ssh, the command sets up and starts all HOSTS. With --node, it only writes hactl.toml and cluster.key, which
    you then copy to every node. With neither, this host becomes the first node, and you add others with `hactl invite`.

    NUMBER (1 to 4095) becomes part of the node's reservation keys, so never reuse it for another node. Each ADDRESS is
    a heartbeat link on a separate network. List the links in the same order for every node.

    \b
    Examples:
      hactl init demo --ssh n1 n2 n3
      hactl init demo --node n1=1,192.0.2.11 --node n2=2,192.0.2.12 --witness WWID
    """
    if ssh != bool(hosts) or (ssh and nodes) or (package and not ssh):
        fail("name the hosts with --ssh, or each node with --node", Exit.USAGE)
    if engine == COROSYNC and not nodes:
        fail("--engine corosync requires --node; see docs/recipes/corosync.md", Exit.USAGE)
    if engine == COROSYNC and timing:
        fail("with --engine corosync, --token chooses the timing; see docs/recipes/corosync.md", Exit.USAGE)
    witness = tuple(map(wwid_or_name, witness))
    remotes = [over_ssh.Remote(host) for host in hosts or [os.uname().nodename]]
    config, key = directory / "hactl.toml", directory / "cluster.key"
    text = f"""\
# hactl: one file for the whole cluster, the same on every node.
[cluster]
name = {json.dumps(cluster)}
uuid = "{uuid.uuid4()}"
key_file = {json.dumps(str(key))}
floating_ip_link = "{floating_ip_link}"
# Increased by `hactl node add | remove | replace` and `hactl key rotate`.
version = 1
"""
    if engine == COROSYNC:
        text += f"""\
engine = "{COROSYNC}"

[timing]
# Longer than corosync needs to form a new membership: `hactl timing`, docs/recipes/corosync.md.
lease_ms = {corosync.recommended_timing(token).lease_ms}
"""
    by_itself = not nodes
    members = [_node(each) for each in nodes]
    if _is_created(config, cluster, members, witness, remotes if by_itself else []):
        if by_itself and _initialize_witness(remotes[0], witness):
            return
        unchanged(f"cluster {cluster} already exists")
    if by_itself and os.uname().nodename in [remote.target for remote in remotes]:
        ensure_units()
    if by_itself:
        found = enumerate(over_ssh.look_at(remotes, package), start=1)
        members = [NodeConfig(name=each.name, number=number, address=each.address) for number, each in found]
    text += timing_section(timing or _suitable_timing(remotes, engine))
    if engine == BUILTIN and not witness:
        members[VOTERS:] = [replace(each, voter=False) for each in members[VOTERS:]]
    text += "".join(f"\n[[node]]\n{node_table(each).as_string().rstrip()}\n" for each in members)
    if metrics_port is not None:
        text += f'\n[metrics]\n# An empty host means the node\'s own address.\nlisten = ":{metrics_port}"\n'
    if witness:
        text += f"\n[witness]\nwwids = [{', '.join(map(json.dumps, witness))}]\n"
    try:
        for mistake in mistakes(parse_config(text)):
            fail(f"{mistake}. Nothing was written", Exit.USAGE)
    except ConfigError as wrong:
        fail(f"{wrong.field}: {wrong.problem}; {wrong.action}", Exit.USAGE)
    if sum(each.voter for each in members) % 2 == 0 and not witness:
        click.echo(EVEN.format(len(members)), err=True)
    secret = secrets.token_bytes(KEY_BYTES).hex() + "\n"
    if by_itself:
        try:
            over_ssh.start(remotes, {key: secret, config: text})
            over_ssh.wait_until_complete(remotes[0])
        except HaError as wrong:
            fail(str(wrong), Exit.UNKNOWN)
        _initialize_witness(remotes[0], witness)
        click.echo(f"Next: {ADD_VOLUME if ssh else INVITE}")
        return
    for path in (config, key):
        if path.exists():
            fail(f"{path} already exists, so this node is in a cluster. Nothing was written", Exit.USAGE)
    if config == Paths.config:
        ensure_units()
    write_file(key, secret, mode=0o600)
    write_file(config, text)
    click.echo(f"Wrote {config} and {key}. Copy both to every node (the key is secret, mode 0600), then on each:")
    if WheelInstallation.find():
        click.echo("  hactl install-units")
    if engine == COROSYNC:
        click.echo("  hactl corosync-conf && systemctl enable corosync && systemctl restart corosync")
    click.echo("  systemctl enable --now hactl-nodewatch hactld")
    if witness:
        _advise_witness_add("Then", witness)


def _suitable_timing(hosts: list[over_ssh.Remote], engine: str) -> str:
    """All nodes share one timing, so one virtual machine among them decides."""
    virtual = []
    for host in hosts:
        with suppress(HaError):  # The program fails on a physical host.
            host.run("systemd-detect-virt --vm --quiet")
            virtual.append(host.target)
    if not virtual:
        return "physical"
    found = f"Note: {', '.join(virtual)} {'is a virtual machine' if len(virtual) == 1 else 'are virtual machines'}"
    if engine == COROSYNC:
        click.echo(f"{found}. The token timeout must exceed a hypervisor's pauses: docs/recipes/corosync.md", err=True)
        return "physical"
    click.echo(f"{found}, so the timing is `virtual`, which tolerates pauses of 2 s.", err=True)
    return "virtual"


def _is_created(
    config: Path, name: str, members: list[NodeConfig], witness: tuple[str, ...], remotes: list[over_ssh.Remote]
) -> bool:
    """Returns whether an earlier run made this cluster. It may have gained nodes since."""
    try:
        known = read_cluster(config)
    except HaError:
        return False
    if (known.name, set(known.witness)) != (name, set(witness)) or not Path(known.key_file).exists():
        return False
    listed = {(node.name, node.number, node.addresses) for node in known.nodes}
    if not {(node.name, node.number, node.addresses) for node in members} <= listed:
        return False
    if not all(found.configured and known.node(found.name) for found in map(over_ssh.Remote.look, remotes)):
        return False
    if remotes:
        over_ssh.wait_until_complete(remotes[0])
    return True


def _initialize_witness(host: over_ssh.Remote, wwids: tuple[str, ...]) -> bool:
    """Returns whether a LUN was formatted. The command refuses a LUN that is not empty."""
    formatted, refused = False, []
    for wwid in wwids:
        try:
            result = json.loads(host.run(f"PATH=$PATH:/usr/local/bin hactl witness add --json -- {shlex.quote(wwid)}"))
        except HaError as error:
            warn(f"the quorum witness is not initialized: {error}")
            refused.append(wwid)
            continue
        if result["changed"]:
            click.echo(f"  initialized the quorum witness on {wwid}")
            formatted = True
    if refused:
        _advise_witness_add("Now", tuple(refused))
    return formatted


def _advise_witness_add(when: str, wwids: tuple[str, ...]) -> None:
    click.echo(f"{when} initialize the quorum witness, on one node only. It has no vote until you run:")
    for wwid in wwids:
        click.echo(f"  hactl witness add {wwid}")


def _node(text: str) -> NodeConfig:
    """`text`: NAME=NUMBER,ADDRESS[,ADDRESS...]"""
    name, _, rest = text.partition("=")
    number, *addresses = rest.split(",")
    if not (name and addresses and all(addresses) and re.fullmatch(r"[0-9]{1,9}", number)):
        raise click.BadParameter(f"{text!r}: expected NAME=NUMBER,ADDRESS, as in n1=1,192.0.2.11")
    return NodeConfig(name=name, number=int(number), address=addresses[0], further=tuple(addresses[1:]))


@click.command("corosync-conf")
@config_option
@_directory(default=Path("/etc/corosync"))
@click.option("--token", type=_token, help="Token timeout in ms. Default: the longest that the node lease allows.")
@click.option("--force", is_flag=True, help="Replace a corosync.conf that hactl did not write.")
@changing
def corosync_conf(config: Path, directory: Path, token: int | None, force: bool) -> None:
    """Write corosync.conf and the corosync key from hactl.toml.

    Run this command on every node.
    """
    try:
        cluster = parse_config(read_text(config))
        key = keyring.choose(keyring.parse(Path(cluster.key_file).read_text()), cluster.keys)[0]
    except (OSError, ConfigError, keyring.BadKeys) as wrong:
        fail(f"{config}: {wrong}", Exit.USAGE)
    path, key_file = directory / "corosync.conf", directory / "authkey"
    if not force and path.exists() and not corosync.replaceable(path.read_text(errors="replace")):
        fail(f"{path} was not written by hactl; --force replaces it. Nothing was written", Exit.USAGE)
    token = token or corosync.bridged_token(cluster.timing)
    broken = corosync.violations(cluster.timing, corosync.recommended(token))
    if broken and cluster.engine == COROSYNC:
        fail(f"{broken[0]}. Nothing was written", Exit.USAGE)
    secret = corosync.auth_key(key, cluster.uuid)
    text = corosync.render_conf(cluster.name, cluster.nodes, str(key_file), token)
    if key_file.exists() and path.exists() and (key_file.read_bytes(), path.read_bytes()) == (secret, text.encode()):
        unchanged(f"{path} and {key_file} are up to date")
    write_file(key_file, secret, mode=0o400)
    write_file(path, text)
    click.echo(f"Wrote {path} and {key_file}.")
    if cluster.engine != COROSYNC:
        click.echo(f'{config} lacks `engine = "corosync"` in [cluster]: hactl-nodewatch will not use corosync.')
